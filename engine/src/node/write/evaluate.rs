//! Runs one step of a write on some of this core's shards, and loads the pages that it lacks.

use std::collections::BTreeMap;

use futures::future::try_join_all;

use crate::env::Env;
use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::mvcc::PageId;
use crate::node::counts;
use crate::node::shard::Shard;
use crate::node::shards::Shards;
use crate::node::shared::watchers::Interest;
use crate::node::txn::effort::{Attempts, Stop};
use crate::node::txn::evaluate::{Evaluation, HEAD, Verdict};
use crate::node::txn::job::{Evaluated, Halt, Job, Work};
use crate::node::txn::program::FlatOp;

pub(super) struct Evaluator<'a, E: Env> {
    shards: &'a Shards<E>,
    ids: &'a [ShardId],
    /// Of the shards that have lacked pages.
    attempts: BTreeMap<ShardId, Attempts>,
    missing: Vec<(ShardId, Vec<PageId>)>,
}

impl<'a, E: Env> Evaluator<'a, E> {
    pub fn new(shards: &'a Shards<E>, ids: &'a [ShardId]) -> Self {
        Self {
            shards,
            ids,
            attempts: BTreeMap::new(),
            missing: Vec::new(),
        }
    }

    /// After [`Halt::Missing`], call [`Evaluator::load`] and try again.
    pub fn run(&mut self, job: &Job) -> Result<Vec<Evaluated>, Halt> {
        let (mut all, mut heavy) = (Vec::with_capacity(self.ids.len()), None);
        for id in self.ids {
            let mut fresh = Attempts::default();
            let attempts = self.attempts.get_mut(id).unwrap_or(&mut fresh);
            match evaluate(self.shards.own(*id), job, attempts) {
                Ok(evaluated) => all.push(evaluated),
                Err(Stop::Missing(pages)) => {
                    self.attempts.entry(*id).or_insert(fresh);
                    self.missing.push((*id, pages));
                }
                Err(Stop::Heavy(cost)) => heavy = Some(cost + heavy.unwrap_or_default()),
                Err(Stop::Behind) => return Err(Halt::Behind(*id)),
                Err(Stop::Refused(_, error)) => return Err(error.into()),
            }
        }
        match heavy {
            Some(cost) => Err(Halt::Heavy(cost)),
            None if self.missing.is_empty() => Ok(all),
            None => Err(Halt::Missing),
        }
    }

    pub async fn load(&mut self) -> Result<(), Error> {
        let missing = std::mem::take(&mut self.missing);
        let loads = missing
            .iter()
            .map(|(id, pages)| self.shards.own(*id).load(pages));
        let loaded = try_join_all(loads).await;
        let loaded = loaded.inspect_err(|error| tracing::error!(%error, "failed to read page"))?;
        for ((id, _), pinned) in missing.iter().zip(loaded) {
            self.attempts.entry(*id).or_default().hold(pinned);
        }
        Ok(())
    }
}

fn evaluate<E: Env>(
    shard: &Shard<E>,
    job: &Job,
    attempts: &mut Attempts,
) -> Result<Evaluated, Stop> {
    let (context, store, terms) = (&shard.context, shard.store.borrow(), job.terms);
    let previous = context.watchers.interest_of_any() == Interest::Previous;
    let evaluation = || Evaluation::new(&store, shard.id, context.shards, previous, terms.budget);
    let verdicts = match job.program().0 {
        [] => Vec::new(),
        compares => evaluation().compare(compares, attempts)?,
    };
    if verdicts.contains(&Verdict::Fails) {
        return Ok(Evaluated {
            verdicts,
            plan: None,
        });
    }
    let plan = match &job.work {
        Work::Plan(_, ops) => admit_deletes(shard, ops).and_then(|()| {
            evaluation()
                .deferring_values(terms.defers_values)
                .plan(ops, &job.owners)
        }),
        Work::Values(pairs) => evaluation().values(pairs),
        Work::Revoke(lease) => evaluation().plan_revoke(*lease),
    };
    let plan = match plan.and_then(|plan| shard.admit_plan(plan, terms.yields)) {
        Ok(plan) => {
            counts::add(&context.counts.values_read, plan.values_read());
            Some(Ok(plan))
        }
        Err(Stop::Refused(op, error)) => Some(Err((op, error))),
        Err(stop) if verdicts.is_empty() => return Err(stop),
        Err(_) => None,
    };
    Ok(Evaluated { verdicts, plan })
}

/// Refuses deletes that could exhaust the memory, before their plan does.
fn admit_deletes<E: Env>(shard: &Shard<E>, ops: &[FlatOp]) -> Result<(), Stop> {
    let (context, index, mut keys) = (&shard.context, &shard.store.borrow().index, 0);
    for (number, op) in ops.iter().enumerate() {
        let FlatOp::Delete(delete) = op else { continue };
        if !matches!(delete.range, KeyRange::One(_)) {
            keys = index
                .stats()
                .live_keys
                .min(keys + index.count(&delete.range, HEAD));
        }
        // The other shards have about as many.
        let all = keys.saturating_sub(1) * u64::from(context.shards);
        let admitted = context
            .index_memory
            .admit_deletes(all, index.mean_key_bytes());
        admitted.map_err(|error| Stop::Refused(number, error))?;
    }
    Ok(())
}
