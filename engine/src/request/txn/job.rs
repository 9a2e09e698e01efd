//! The steps in which shards evaluate a write, and how an attempt can end short of a result.

use std::sync::Arc;

use bytes::Bytes;

use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::limits::TXN_OPS_DEFAULT;
use crate::request::cost::ReadCost;
use crate::request::txn::plan::TxnPlan;
use crate::request::txn::program::{Chosen, FlatOp, ShardPlan};

/// What each shard of a write does in one step. None changes anything.
#[derive(Debug)]
pub struct Job {
    pub work: Work,
    pub limits: WriteLimits,
}

#[derive(Debug)]
pub enum Work {
    /// Plans the `chosen` operations. If that choice `is_guess`, evaluates the compares first.
    Plan {
        txn: Arc<TxnPlan>,
        chosen: Chosen,
        is_guess: bool,
    },
    /// Reads values by key and mod revision. Sorted by shard.
    Values(Vec<(ShardId, Bytes, i64)>),
    /// Plans the deletion of a lease's keys.
    Revoke(i64),
    /// Only waits for the write's claims.
    Claim,
}

impl Work {
    /// `failed` has the compares that do not hold. Until they are known, it guesses that all do.
    pub fn of_txn(txn: Arc<TxnPlan>, failed: Option<&[usize]>) -> Self {
        let (mut chosen, is_guess) = (Chosen::new(), failed.is_none());
        txn.root.choose(failed.unwrap_or_default(), &mut chosen);
        Self::Plan {
            txn,
            chosen,
            is_guess,
        }
    }

    /// The operations that it plans, with their numbers.
    pub fn ops(&self) -> impl Iterator<Item = (usize, &FlatOp)> + Clone {
        let (chosen, ops) = match self {
            Self::Plan { txn, chosen, .. } => (&chosen[..], &txn.ops[..]),
            Self::Values(_) | Self::Revoke(_) | Self::Claim => Default::default(),
        };
        chosen.iter().map(move |number| (*number, &ops[*number]))
    }

    /// The range deletes that can be prepared by themselves: they return no pairs, and neither
    /// affect another operation nor depend on one.
    pub fn separable_deletes(&self) -> Vec<(usize, KeyRange)> {
        // The search is quadratic.
        if self.ops().count() > TXN_OPS_DEFAULT {
            return Vec::new();
        }
        let is_independent = |own: usize, range: &KeyRange| {
            let overlaps =
                |other: &KeyRange| range.contains(other.start()) || other.contains(range.start());
            self.ops().all(|(number, op)| match op {
                FlatOp::Put(put) => !range.contains(&put.key),
                FlatOp::Range(read) => number < own || !overlaps(&read.range),
                FlatOp::Delete(delete) => number == own || !overlaps(&delete.range),
            })
        };
        let deletes = self
            .ops()
            .filter_map(|(number, op)| Some((number, op.bare_range_delete()?.clone())));
        deletes
            .filter(|(number, range)| is_independent(*number, range))
            .collect()
    }
}

/// What holds for all steps of a write.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteLimits {
    /// Memory for the response.
    pub budget: ReadCost,
    /// Memory for each shard.
    pub shard_budget: ReadCost,
    /// Memory that is reserved for its deletes.
    pub reserved: u64,
    /// Whether it waits while a shard applies backpressure. Revokes and range deletes free space,
    /// and do not.
    pub yields: bool,
    /// Several shards take part, so none knows which of its pairs a limited range returns.
    pub defers_values: bool,
    pub deletes: Deletes,
    /// Its revision gets a part in log 0, behind a change of the accounts.
    pub follows_accounts: bool,
    /// The write has taken effect, and is evaluated at this revision for its response alone.
    pub replays_at: Option<i64>,
}

/// What the shards do with [`Work::separable_deletes`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Deletes {
    #[default]
    Plan,
    /// They halt if a core has this many keys to delete.
    PlanBelow(u32),
    /// They leave them to the core that runs the write.
    Skip,
}

/// One shard's result of a [`Job`].
#[derive(Debug)]
pub struct Evaluated {
    pub verdicts: Vec<Verdict>,
    /// The plan, or the index and error of the rejected operation. `None` if it could be in vain
    /// and is not at hand.
    pub plan: Option<Result<ShardPlan, (usize, Error)>>,
}

/// A compare's result on one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The shard has no key in the range.
    Absent,
    /// All of the shard's keys in the range satisfy the compare.
    Holds,
    /// At least one key fails the compare.
    Fails,
}

/// Why an attempt at a write has ended without changing anything.
#[derive(Debug)]
pub enum Halt {
    /// It needs a permit for at least this cost.
    Heavy(ReadCost),
    /// This shard applies backpressure.
    Behind(ShardId),
    /// It needs [`Deletes::Skip`].
    LargeDelete,
    /// Keys that concern it have appeared where it did not look.
    StaleShardSet,
    /// Pages have to be loaded, or earlier writes staged. The evaluating core waits for that.
    Missing,
    Failed(Error),
}

impl From<Error> for Halt {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}
