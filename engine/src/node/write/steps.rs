//! A transaction from its compares to its response, wherever its shards evaluate it.

use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use crate::env::Env;
use crate::error::{Error, check_response_size};
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::node::context::CoreContext;
use crate::node::cost::ReadCost;
use crate::node::message::{Reply, Responder, RunTxn, Written};
use crate::node::request::TxnReply;
use crate::node::txn::evaluate::conclude;
use crate::node::txn::job::{Evaluated, Halt, Job, Work};
use crate::node::txn::program::{self, Branch, FlatOp, Plan};
use crate::node::txn::unread;
use crate::node::write::commit::{Mandate, Parts};

/// How often other cores may take the revision first, before a write gives up on its few shards.
const TAKE_TRIES: usize = 16;

/// A transaction that its shards have evaluated.
pub(super) struct Prepared<'a> {
    txn: &'a RunTxn,
    branch: Branch,
    job: Arc<Job>,
    plans: Vec<Plan>,
}

/// The response, and whether anything has changed.
pub(super) type Committed = (Box<TxnReply>, bool);

impl<'a> Prepared<'a> {
    /// Takes one step if all compares hold, another if not, and one for deferred values.
    pub async fn new(
        context: &CoreContext,
        txn: &'a RunTxn,
        mut step: impl AsyncFnMut(&Arc<Job>) -> Result<Vec<Evaluated>, Halt>,
    ) -> Result<Self, Halt> {
        let job_of = |work| Arc::new(Job::new(work, txn.terms, context.shards));
        let (mut branch, ops) = program::decide(&txn.request, std::iter::repeat(true));
        let mut job = job_of(Work::Plan(program::compares(&txn.request), ops));
        let mut found = step(&job).await?;
        let compares = job.program().0.iter().enumerate();
        let verdicts =
            compares.map(|(at, it)| conclude(it, found.iter().map(|it| it.verdicts[at])));
        if verdicts.clone().any(|holds| !holds) || found.iter().any(|it| it.plan.is_none()) {
            let ops;
            (branch, ops) = program::decide(&txn.request, verdicts);
            job = job_of(Work::Plan(Vec::new(), ops));
            found = match job.program().1 {
                [] => Vec::new(),
                _ => step(&job).await?,
            };
        }
        let ops = job.program().1;
        let mut plans = plans_of(context, ops, found)?;
        check_cost(plans.iter(), txn.terms.budget)?;
        let wanted = unread::choose(ops, &mut plans);
        if !wanted.is_empty() {
            let values = plans_of(context, ops, step(&job_of(Work::Values(wanted))).await?)?;
            check_cost(plans.iter().chain(&values), txn.terms.budget)?;
            unread::fill(&mut plans, values);
        }
        Ok(Self {
            txn,
            branch,
            job,
            plans,
        })
    }

    /// The keys that it creates.
    pub fn created(&self) -> impl Iterator<Item = (ShardId, Bytes)> {
        self.plans.iter().flat_map(|plan| {
            let changes = plan.changes.iter().map(|planned| &planned.change);
            let created = changes.filter(|it| it.put.as_ref().is_some_and(|put| put.version == 1));
            created.map(|change| (plan.shard, change.key.clone()))
        })
    }

    /// Takes a revision if anything changes. The caller has to get the parts staged.
    pub fn commit(mut self, context: &CoreContext, mandate: Mandate) -> Result<Committed, Halt> {
        mandate.check(context)?;
        let (order, txn) = (&context.order, self.txn);
        let firsts = self.plans.iter().filter_map(|plan| plan.changes.first());
        let first_change = firsts.map(|planned| planned.op).min();
        let spans = spans_to_recheck(context, txn);
        // A key is listed before its revision is taken, so this sees all up to `last`.
        let checked_last = || {
            let (last, masks) = (
                order.last(),
                spans.iter().map(|it| context.directories.holders(it)),
            );
            let mut holders = masks.flat_map(|mask| mask.among(context.shards));
            holders
                .all(|shard| txn.shards.binary_search(&shard).is_ok())
                .then_some(last)
        };
        let revision = match first_change {
            None => checked_last(),
            Some(_) if spans.is_empty() => Some(Parts::of(context, &mut self.plans)?.send(context)),
            Some(_) => Parts::of(context, &mut self.plans)?.send_with(context, |parts| {
                let mut tries = (0..TAKE_TRIES).map_while(|_| checked_last());
                tries.find_map(|last| order.take_after(last, parts))
            }),
        };
        let (revision, ops) = (revision.ok_or(Halt::Outrun)?, self.job.program().1);
        let parts = program::group_parts(ops.len(), self.plans.into_iter().flat_map(|it| it.parts));
        let reply = program::assemble(&self.branch, ops, parts, first_change, revision);
        Ok((Box::new(reply), first_change.is_some()))
    }
}

/// The ranges in which a shard that takes no part could gain a key.
fn spans_to_recheck(context: &CoreContext, txn: &RunTxn) -> Vec<KeyRange> {
    let mut spans = Vec::new();
    if txn.shards.len() < usize::from(context.shards) {
        txn.request
            .each_range(&mut |range| spans.extend(range.end().map(|_| range.clone())));
    }
    spans
}

/// The shards' plans for `ops`. As in etcd, the error of the first failing operation wins.
pub(super) fn plans_of(
    context: &CoreContext,
    ops: &[FlatOp],
    found: Vec<Evaluated>,
) -> Result<Vec<Plan>, Error> {
    let order = &context.order;
    let mut refusal = program::check_revisions(ops, order.last(), order.oldest_readable());
    let mut plans = Vec::with_capacity(found.len());
    for evaluated in found {
        match evaluated.plan.expect("the branch is known") {
            Ok(plan) => plans.push(plan),
            Err(other) => refusal = refusal.into_iter().chain([other]).min_by_key(|it| it.0),
        }
    }
    refusal.map_or(Ok(plans), |(_, error)| Err(error))
}

fn check_cost<'a>(plans: impl Iterator<Item = &'a Plan>, budget: ReadCost) -> Result<(), Halt> {
    let cost: ReadCost = plans.map(|plan| plan.response_cost).sum();
    check_response_size(cost.bytes())?;
    match cost > budget {
        true => Err(Halt::Heavy(cost)),
        false => Ok(()),
    }
}

/// Responds as rule 4 allows. Call it in the turn of the commit.
pub(super) fn respond<E: Env>(
    context: &Rc<CoreContext>,
    responder: Responder,
    ended: Result<Committed, Halt>,
) {
    match ended {
        Ok((reply, true)) => {
            context.respond_at(reply.revision, responder, Written::Ok(reply).erase())
        }
        Ok((reply, false)) => {
            context.respond_unchanged::<E>(reply.revision, responder, Written::Ok(reply).erase())
        }
        Err(halt) => context.respond(responder, Ok(Written::Err(halt).erase())),
    }
}
