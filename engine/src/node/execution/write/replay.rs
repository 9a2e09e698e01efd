//! Makes the response of a write that has taken effect, by evaluating it again on the state before
//! its revision (protocol.md, rule 15). That state is settled, so no claim is needed.

use std::rc::Rc;
use std::sync::Arc;

use futures::future::try_join_all;

use crate::env::activity::Activity;
use crate::env::turn::{self, pace};
use crate::error::Error;
use crate::ids::CoreId;
use crate::limits::STEP_KEYS;
use crate::mvcc::index::Counter;
use crate::node::cores::message::{RunTxn, Written};
use crate::node::execution::shards::Shards;
use crate::node::execution::write::evaluate::Evaluator;
use crate::node::execution::write::steps::Prepared;
use crate::node::shard::Shard;
use crate::request::route::ShardList;
use crate::request::txn::job::{Deletes, Evaluated, Halt, Job, Work};
use crate::request::txn::program::{self, ShardPlan};
use crate::request::txn::range_reply::Part;

/// `base` is the revision before that of the write.
pub(crate) async fn run(shards: &Shards, txn: &RunTxn, base: i64) -> Written {
    let step = async |job: &Arc<Job>| step(shards, txn, job).await;
    let Prepared {
        failed, mut plans, ..
    } = Prepared::new(&shards.context, txn, step).await?;
    let counted = count_skipped_deletes(shards, txn, &failed, base).await?;
    let firsts = plans.iter().filter_map(|plan| plan.changes.first());
    let first_delete = counted.parts.first().map(|(op, _)| *op);
    let first_change = firsts.map(|planned| planned.op).chain(first_delete).min();
    plans.push(counted);
    // Only now is it certain that no sweep has removed what the shards have read.
    if base < shards.context.order.oldest_readable() {
        return Err(Error::Compacted.into());
    }
    if first_change.is_none() {
        return Err(Error::Internal("a logged write changes nothing".to_owned()).into());
    }
    let flat = (&txn.plan.root, &txn.plan.ops[..]);
    let reply = program::assemble(flat, &failed, plans, first_change, base + 1);
    Ok(Box::new(reply))
}

async fn step(shards: &Shards, txn: &RunTxn, job: &Arc<Job>) -> Result<Vec<Evaluated>, Halt> {
    let ask = async |(_, ids): (CoreId, ShardList)| {
        let (core, job) = (shards.core_of(ids[0]), job.clone());
        let work = async move |there: Rc<Shards>| Ok(evaluate(&there, &ids, &job).await);
        core.call(work).await?
    };
    let found = try_join_all(shards.by_core(&txn.shards).into_iter().map(ask)).await?;
    Ok(found.into_iter().flatten().collect())
}

async fn evaluate(shards: &Shards, ids: &ShardList, job: &Job) -> Result<Vec<Evaluated>, Halt> {
    let mut evaluator = Evaluator::new(shards, ids, true);
    loop {
        match evaluator.run(job) {
            Err(Halt::Missing) => evaluator.load().await?,
            found => return found,
        }
    }
}

/// The results of the deletes that were too large to plan, without those that deleted nothing.
async fn count_skipped_deletes(
    shards: &Shards,
    txn: &RunTxn,
    failed: &[usize],
    base: i64,
) -> Result<ShardPlan, Error> {
    let mut results = ShardPlan::default();
    if txn.limits.deletes != Deletes::Skip {
        return Ok(results);
    }
    for (op, range) in Work::of_txn(txn.plan.clone(), Some(failed)).separable_deletes() {
        let count = async move |shard: Rc<Shard>| {
            let mut counter = Counter::new(range, base);
            loop {
                if let Some(count) = counter.step(&shard.store.borrow().index, STEP_KEYS)? {
                    return Ok(count);
                }
                pace().await;
            }
        };
        let counts = turn::scope(Activity::LargeWrite, shards.every().call(count)).await?;
        let (prev, deleted) = (Vec::new(), counts.iter().sum::<u64>() as i64);
        if deleted > 0 {
            results.parts.push((op, Part::Delete { prev, deleted }));
        }
    }
    Ok(results)
}
