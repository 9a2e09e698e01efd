//! The steps in which shards evaluate a write, and how an attempt can end short of a result.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::node::cost::ReadCost;
use crate::node::request::Compare;
use crate::node::route::shard_of;
use crate::node::txn::evaluate::Verdict;
use crate::node::txn::program::{FlatOp, Plan};

/// What each shard of a write does in one step. None changes anything.
#[derive(Debug)]
pub struct Job {
    pub work: Work,
    pub terms: Terms,
    /// The shard of each operation on one key, so that not every shard hashes every key.
    pub owners: Owners,
}

pub type Owners = SmallVec<[Option<ShardId>; 4]>;

fn owners(ops: &[FlatOp], shards: u16) -> Owners {
    let one = |range: &KeyRange| {
        matches!(range, KeyRange::One(_)).then(|| shard_of(range.start(), shards))
    };
    let owner = |op: &FlatOp| match op {
        FlatOp::Put(put) => Some(shard_of(&put.key, shards)),
        FlatOp::Range(read) => one(&read.range),
        FlatOp::Delete(delete) => one(&delete.range),
    };
    ops.iter().map(owner).collect()
}

#[derive(Debug)]
pub enum Work {
    /// Evaluates the compares, and plans the operations that run if they all hold.
    Plan(Vec<Compare>, Vec<FlatOp>),
    /// Reads values by key and mod revision. Sorted by shard.
    Values(Vec<(ShardId, Bytes, i64)>),
    /// Plans the deletion of a lease's keys.
    Revoke(i64),
}

/// What holds for all steps of a write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Terms {
    /// Memory for each shard, and for the response.
    pub budget: ReadCost,
    /// Whether it waits while a shard applies backpressure. Revokes and range deletes free space,
    /// and do not.
    pub yields: bool,
    /// Several shards take part, so none knows which of its pairs a limited range returns.
    pub defers_values: bool,
}

/// One shard's result of a [`Job`].
#[derive(Debug)]
pub struct Evaluated {
    pub verdicts: Vec<Verdict>,
    /// The plan, or the index and error of the rejected operation. `None` if it could be in vain
    /// and is not at hand.
    pub plan: Option<Result<Plan, (usize, Error)>>,
}

/// Why an attempt at a write has ended without changing anything.
#[derive(Debug)]
pub enum Halt {
    /// It needs a permit for at least this cost.
    Heavy(ReadCost),
    /// This shard applies backpressure.
    Behind(ShardId),
    /// Keys that concern it have appeared where it did not look.
    Outrun,
    /// Pages have to be loaded, which the evaluating core does by itself.
    Missing,
    Failed(Error),
}

impl From<Error> for Halt {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl Job {
    pub fn new(work: Work, terms: Terms, shards: u16) -> Self {
        let mut job = Self {
            work,
            terms,
            owners: Owners::new(),
        };
        job.owners = owners(job.program().1, shards);
        job
    }

    /// The compares and operations of a [`Work::Plan`].
    pub fn program(&self) -> (&[Compare], &[FlatOp]) {
        match &self.work {
            Work::Plan(compares, ops) => (compares, ops),
            Work::Values(_) | Work::Revoke(_) => (&[], &[]),
        }
    }
}
