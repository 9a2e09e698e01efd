//! A core's side of the writes that span cores: it keeps their claims, evaluates their steps, and
//! stages their parts.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use bytes::Bytes;

use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::node::cores::context::claims::Claim;
use crate::node::cores::message::EvaluateStep;
use crate::node::execution::shards::Shards;
use crate::node::execution::write::commit::stage_sent;
use crate::node::execution::write::evaluate::Evaluator;
use crate::request::footprint::{Access, Resource};
use crate::request::route::shard_of;
use crate::request::txn::job::{Evaluated, Halt, Work};

pub(crate) struct Participant {
    pub shards: Rc<Shards>,
    /// By write.
    held: RefCell<BTreeMap<i64, Held>>,
    /// The number of the last write that this core began.
    last_number: Cell<i64>,
}

struct Held {
    claim: Claim,
    /// The keys that the write may create, which are in the directories before it has a revision.
    listed: Vec<(ShardId, Bytes)>,
}

impl Participant {
    pub fn new(shards: &Rc<Shards>) -> Self {
        Self {
            shards: shards.clone(),
            held: RefCell::default(),
            last_number: Cell::new(shards.context.core.0.into()),
        }
    }

    /// A number that no other write of the node has.
    pub(super) fn next_number(&self) -> i64 {
        self.last_number
            .update(|last| last + i64::from(self.shards.context.cores));
        self.last_number.get()
    }

    /// See [`EvaluateStep`].
    pub async fn evaluate(&self, step: &EvaluateStep) -> Result<Vec<Evaluated>, Halt> {
        self.take_claims(step.write);
        let granted = self
            .held
            .borrow()
            .get(&step.write)
            .map(|it| it.claim.granted());
        granted.ok_or(Error::Stopped)?.await?;
        let mut evaluator = Evaluator::new(&self.shards, &step.shards, true);
        // Under the claim, what it has loaded stays current. A canceled write loads no more.
        while self.held.borrow().contains_key(&step.write) {
            match evaluator.run(&step.job) {
                Err(Halt::Missing) => evaluator.load().await?,
                Err(halt) => return Err(halt),
                Ok(found) => {
                    debug_assert!(
                        self.covers(step, &found),
                        "a write changes what it has claimed"
                    );
                    return Ok(found);
                }
            }
        }
        Err(Error::Stopped.into())
    }

    /// A revoke may find more keys than it has claimed, and then begins again.
    fn covers(&self, step: &EvaluateStep, found: &[Evaluated]) -> bool {
        let claim = &self.held.borrow()[&step.write].claim;
        let plans = found.iter().flat_map(|it| &it.plan).flatten();
        let mut changes = plans.flat_map(|plan| &plan.changes);
        matches!(step.job.work, Work::Revoke(_))
            || changes.all(|it| claim.may_write(&it.change.key))
    }

    /// Stages the parts of `write`, if it has any here, and lets those behind it go on.
    pub fn release(&self, write: i64) {
        self.take_claims(write);
        stage_sent(&self.shards);
        let held = self.held.borrow_mut().remove(&write);
        for (shard, key) in &held.expect("a write is released once").listed {
            self.shards.own(*shard).store.borrow_mut().index.unlist(key);
        }
    }

    /// Enters the claims in their order, through that of `last`. Each later one has a turn of its
    /// own.
    fn take_claims(&self, last: i64) {
        let context = &self.shards.context;
        if self.held.borrow().contains_key(&last) {
            return;
        }
        for (write, footprint) in context.writes.claims.take_through(context.core, last) {
            let mut listed = Vec::new();
            for claimed in &footprint.0 {
                if let (Resource::Keys(KeyRange::One(key)), Access::Write) = claimed {
                    let shard = shard_of(key, context.shards);
                    self.shards.own(shard).store.borrow_mut().index.list(key);
                    listed.push((shard, key.clone()));
                }
            }
            let claim = context.claims.claim(footprint);
            let former = self.held.borrow_mut().insert(write, Held { claim, listed });
            assert!(former.is_none(), "a write has one claim on a core");
        }
    }
}
