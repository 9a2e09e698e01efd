//! A transaction from its compares to its response, wherever its shards evaluate it.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::{Error, check_response_size};
use crate::ids::{ShardId, ShardMask};
use crate::limits::PAGE_BYTES;
use crate::node::cores::context::CoreContext;
use crate::node::cores::message::{Reply, Responder, RunTxn, Written};
use crate::node::execution::shards::Shards;
use crate::node::execution::write::commit::{Parts, Preconditions};
use crate::node::execution::write::large_delete::LargeDelete;
use crate::node::shard::evaluate;
use crate::node::shard::selection::Selection;
use crate::request::TxnReply;
use crate::request::cost::ReadCost;
use crate::request::txn::job::{Evaluated, Halt, Job, Work};
use crate::request::txn::program::{self, ShardPlan};
use crate::request::txn::range_reply::Part;
use crate::request::txn::unread;

/// How often other cores may take the revision first, before a write gives up on its few shards.
const TAKE_TRIES: usize = 16;

/// A transaction that its shards have evaluated.
pub(super) struct Prepared {
    /// The numbers of the compares that do not hold.
    pub failed: Vec<usize>,
    pub plans: Vec<ShardPlan>,
    large: Vec<LargeDelete>,
}

/// The response, and whether anything has changed.
pub(super) type Committed = (Box<TxnReply>, bool);

impl Prepared {
    /// Takes one step if all compares hold, another if not, and one for deferred values.
    pub async fn new(
        context: &CoreContext,
        txn: &RunTxn,
        mut step: impl AsyncFnMut(&Arc<Job>) -> Result<Vec<Evaluated>, Halt>,
    ) -> Result<Self, Halt> {
        let (plan, limits) = (&txn.plan, txn.limits);
        let job_of = |work| Arc::new(Job { work, limits });
        let mut job = job_of(Work::of_txn(plan.clone(), None));
        let mut found = step(&job).await?;
        let holds = |at: usize| {
            evaluate::conclude(&plan.compares[at], found.iter().map(|it| it.verdicts[at]))
        };
        let failed = Vec::from_iter((0..plan.compares.len()).filter(|at| !holds(*at)));
        if !failed.is_empty() || found.iter().any(|it| it.plan.is_none()) {
            job = job_of(Work::of_txn(plan.clone(), Some(&failed)));
            found = match job.work.ops().next() {
                None => Vec::new(),
                Some(_) => step(&job).await?,
            };
        }
        let mut plans = match plans_of(context, &job.work, found) {
            // A grant takes no claim, so one core may have missed a lease that was granted before
            // the keys that another has seen. By now all claims are held.
            Err(Error::LeaseNotFound) if txn.shards.len() > 1 => {
                job = job_of(Work::of_txn(plan.clone(), Some(&failed)));
                plans_of(context, &job.work, step(&job).await?)?
            }
            plans => plans?,
        };
        check_cost(context, plans.iter(), limits.budget)?;
        let wanted = unread::choose(&plan.ops, &mut plans);
        if !wanted.is_empty() {
            let values = plans_of(
                context,
                &job.work,
                step(&job_of(Work::Values(wanted))).await?,
            )?;
            check_cost(context, plans.iter().chain(&values), limits.budget)?;
            unread::fill(&mut plans, values);
        }
        Ok(Self {
            failed,
            plans,
            large: Vec::new(),
        })
    }

    /// Adds the deletes that the shards have skipped. The caller holds the write's claims.
    pub async fn with_large_deletes(mut self, shards: &Shards, txn: &RunTxn) -> Result<Self, Halt> {
        let mut results = ShardPlan::default();
        for (op, range) in Work::of_txn(txn.plan.clone(), Some(&self.failed)).separable_deletes() {
            let planned = self
                .plans
                .iter()
                .map(|plan| plan.changes.partition_point(|it| it.op < op) as u32);
            let first_sub = planned.chain(self.large.iter().map(|it| it.keys)).sum();
            let delete = LargeDelete::prepare(
                shards,
                &txn.shards,
                Selection::Range(range),
                (op, first_sub),
                &mut |_| (),
            )
            .await?;
            // Only the end of the epoch takes a claimed entry away.
            let delete = delete.ok_or(Error::NoLeader)?;
            if delete.keys > 0 {
                results.parts.push((
                    op,
                    Part::Delete {
                        prev: Vec::new(),
                        deleted: delete.keys.into(),
                    },
                ));
                self.large.push(delete);
            }
        }
        self.plans.push(results);
        Ok(self)
    }

    /// The keys that it creates.
    pub fn created(&self) -> impl Iterator<Item = (ShardId, Bytes)> {
        self.plans.iter().flat_map(|plan| {
            let changes = plan.changes.iter().map(|planned| &planned.change);
            let created = changes.filter(|it| it.put.as_ref().is_some_and(|put| put.version == 1));
            created.map(|change| (plan.shard, change.key.clone()))
        })
    }

    fn commit(mut self, context: &CoreContext, txn: &RunTxn) -> Result<Committed, Halt> {
        let firsts = self.plans.iter().filter_map(|plan| plan.changes.first());
        let first_change = firsts
            .map(|planned| planned.op)
            .chain(self.large.first().map(|it| it.op))
            .min();
        let id = txn.warrant.id();
        let revision = match first_change {
            None => checked_last(context, txn),
            Some(_) if txn.limits.follows_accounts => {
                assert_eq!(txn.shards.len(), usize::from(context.shards));
                let mut parts = Parts::of(context, &mut self.plans, self.large, id)?;
                parts.include_log_0(context);
                let revision = parts.send(context);
                context.auth.set_ordered(txn.warrant.stamp);
                Some(revision)
            }
            Some(_) if !may_have_stale_shards(context, txn) => {
                Some(Parts::of(context, &mut self.plans, self.large, id)?.send(context))
            }
            Some(_) => {
                Parts::of(context, &mut self.plans, self.large, id)?.send_with(context, |parts| {
                    let mut tries = (0..TAKE_TRIES).map_while(|_| checked_last(context, txn));
                    tries.find_map(|last| context.order.take_after(last, parts))
                })
            }
        };
        let (revision, flat) = (
            revision.ok_or(Halt::StaleShardSet)?,
            (&txn.plan.root, &txn.plan.ops[..]),
        );
        let reply = program::assemble(flat, &self.failed, self.plans, first_change, revision);
        Ok((Box::new(reply), first_change.is_some()))
    }
}

/// Ends an attempt, and takes a revision if anything changes. A refusal stands only if a response
/// would. The caller still has its claims, and has to get the parts staged.
pub(super) fn conclude(
    context: &CoreContext,
    txn: &RunTxn,
    preconditions: Preconditions,
    prepared: Result<Prepared, Halt>,
) -> Result<Committed, Halt> {
    preconditions.check(context)?;
    match prepared.and_then(|it| it.commit(context, txn)) {
        Err(Halt::Failed(_)) if checked_last(context, txn).is_none() => Err(Halt::StaleShardSet),
        ended => ended,
    }
}

/// Whether a shard that takes no part could gain a key in one of its ranges.
fn may_have_stale_shards(context: &CoreContext, txn: &RunTxn) -> bool {
    txn.plan.span_count > 0 && txn.shards.len() < usize::from(context.shards)
}

/// The last revision, unless such a shard has gained one. A key is listed before its revision is
/// taken, so this sees all up to that revision.
fn checked_last(context: &CoreContext, txn: &RunTxn) -> Option<i64> {
    let last = context.order.last();
    let was_stale = may_have_stale_shards(context, txn) && {
        let masks = txn.plan.spans().map(|it| context.directories.holders(it));
        let mut holders = ShardMask::from_iter(masks).among(context.shards);
        holders.any(|shard| txn.shards.binary_search(&shard).is_err())
    };
    (!was_stale).then_some(last)
}

/// The shards' plans for `work`. As in etcd, the error of the first failing operation wins.
pub(super) fn plans_of(
    context: &CoreContext,
    work: &Work,
    found: Vec<Evaluated>,
) -> Result<Vec<ShardPlan>, Error> {
    let order = &context.order;
    let mut refusal = program::check_revisions(work.ops(), order.last(), order.oldest_readable());
    let mut plans = Vec::with_capacity(found.len());
    for evaluated in found {
        match evaluated.plan.expect("the branch is known") {
            Ok(plan) => plans.push(plan),
            Err(other) => refusal = refusal.into_iter().chain([other]).min_by_key(|it| it.0),
        }
    }
    refusal.map_or(Ok(plans), |(_, error)| Err(error))
}

fn check_cost<'a>(
    context: &CoreContext,
    plans: impl Iterator<Item = &'a ShardPlan>,
    budget: ReadCost,
) -> Result<(), Halt> {
    let cost: ReadCost = plans.map(|plan| plan.response_cost).sum();
    check_response_size(cost.bytes())?;
    match cost > budget {
        true => Err(Halt::Heavy(cost)),
        false if cost.bytes() > PAGE_BYTES as u64 && cost.bytes() > context.memory.room() => {
            Err(context.memory.refuse(Error::NoMemoryForValues).into())
        }
        false => Ok(()),
    }
}

/// Responds as rule 4 allows. Call it in the turn of the commit.
pub(super) fn respond(shards: &Shards, responder: Responder, ended: Result<Committed, Halt>) {
    let (context, confirmation) = (&shards.context, &shards.confirmation);
    match ended {
        Ok((reply, true)) => {
            context
                .settler
                .respond_at(reply.revision, responder, Written::Ok(reply).erase())
        }
        Ok((reply, false)) => {
            confirmation.respond_unchanged(reply.revision, responder, Written::Ok(reply).erase())
        }
        Err(halt) => context
            .mailbox
            .respond(responder, Ok(Written::Err(halt).erase())),
    }
}
