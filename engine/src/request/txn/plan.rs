//! The plan of a transaction. One pass over the request checks it as etcd does, flattens it, adds
//! up its size and cost, and finds the shards of its keys. All attempts and cores share the result.

use smallvec::SmallVec;

use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::request::footprint::{Access, Footprint};
use crate::request::route::{ShardList, shard_of};
use crate::request::txn::duplicates;
pub use crate::request::txn::program::FlatOp;
use crate::request::txn::program::{Block, Branch};
use crate::request::{Compare, CompareTarget, Op, PutRequest, RangeRequest, TxnRequest, check};

/// A valid transaction. Its lists cover both branches at all levels, in the request's order.
#[derive(Debug, Default)]
pub struct TxnPlan {
    pub compares: Vec<Compare>,
    pub ops: Vec<FlatOp>,
    /// As in etcd, a nested transaction counts as a write.
    pub may_write: bool,
    pub(crate) root: Block,
    /// For each of `compares` and `ops` that is on one key, its shard.
    pub(crate) compare_owners: Owners,
    pub(crate) op_owners: Owners,
    /// All of those shards.
    pub(crate) key_shards: ShardList,
    /// How many of `compares` and `ops` are on more than one key.
    pub(crate) span_count: usize,
    /// Whether it has to confirm the leader before it reads.
    pub is_linearizable: bool,
    /// About the memory that it holds.
    pub(crate) bytes: usize,
    /// What it counts toward the quota: as in etcd, the puts of its dearer branch.
    pub(crate) quota_bytes: u64,
}

type Owners = SmallVec<Option<ShardId>, 4>;

/// A transaction that fails etcd's checks.
#[derive(Debug)]
pub struct Invalid {
    pub error: Error,
    /// etcd checks the quota first.
    pub(crate) quota_bytes: u64,
}

impl TxnPlan {
    /// # Errors
    /// The errors of etcd, with the same precedence.
    pub(crate) fn new(request: TxnRequest, ops_max: usize, shards: u16) -> Result<Self, Invalid> {
        let mut planner = Planner::new(shards);
        let (root, quota_bytes) = planner.block(request, ops_max);
        if planner.puts > 0 && planner.puts + planner.deletes > 1 {
            planner.note(duplicates::check(&root, &planner.plan.ops));
        }
        match planner.error {
            Some(error) => Err(Invalid { error, quota_bytes }),
            None => Ok(Self {
                root,
                quota_bytes,
                ..planner.plan
            }),
        }
    }

    /// The plan of operations that need no checks.
    pub(crate) fn of_ops(ops: impl IntoIterator<Item = FlatOp>, shards: u16) -> Self {
        let mut planner = Planner::new(shards);
        let ops = ops.into_iter();
        planner.plan.ops = Vec::with_capacity(ops.size_hint().0);
        planner.plan.quota_bytes = ops.map(|op| planner.op(op)).sum();
        planner.plan.root.branches[0].ops.end = planner.plan.ops.len();
        planner.plan
    }

    /// The reads whose pairs it may hold in memory.
    pub fn reads(&self) -> impl Iterator<Item = RangeRequest> {
        let compares = self.compares.iter().filter(|it| is_span(&it.range));
        compares
            .map(Compare::read)
            .chain(self.ops.iter().filter_map(FlatOp::read))
    }

    /// The compare and the put, if it puts one key on a condition about that key's numbers, and
    /// returns nothing then. That is how kube-apiserver creates and updates.
    pub(crate) fn as_swap(&self) -> Option<(&Compare, &PutRequest)> {
        let ([compare], [FlatOp::Put(put), ..]) = (&self.compares[..], &self.ops[..]) else {
            return None;
        };
        let success = &self.root.branches[0];
        let is_swap = self.root.compares == (0..1)
            && success.ops == (0..1)
            && success.nested.is_empty()
            && matches!(&compare.range, KeyRange::One(key) if *key == put.key)
            && !matches!(compare.target, CompareTarget::Value(_))
            && !put.prev_kv;
        is_swap.then_some((compare, put))
    }

    /// Its ranges of more than one key, whose shards change with the store.
    pub(crate) fn spans(&self) -> impl Iterator<Item = &KeyRange> {
        let compared = self.compares.iter().map(|it| &it.range);
        let all = compared.chain(self.ops.iter().filter_map(FlatOp::range));
        all.filter(|it| is_span(it)).take(self.span_count)
    }

    /// Made on demand, since most transactions take no claim.
    pub(crate) fn footprint(&self) -> Footprint {
        let mut footprint = Footprint::default();
        let mut read: SmallVec<_, 8> = self.compares.iter().map(|it| &it.range).collect();
        let mut deleted = SmallVec::<_, 8>::new();
        for op in &self.ops {
            match op {
                FlatOp::Range(request) => read.push(&request.range),
                FlatOp::Put(request) => footprint.add_put(request),
                FlatOp::Delete(request) => deleted.push(&request.range),
            }
        }
        footprint.add_ranges(deleted.into_iter(), Access::Write);
        footprint.add_ranges(read.into_iter(), Access::Read);
        footprint
    }
}

fn is_span(range: &KeyRange) -> bool {
    !matches!(range, KeyRange::One(_))
}

#[derive(Default)]
struct Planner {
    plan: TxnPlan,
    shards: u16,
    puts: usize,
    deletes: usize,
    /// The first one.
    error: Option<Error>,
}

impl Planner {
    fn new(shards: u16) -> Self {
        Self {
            shards,
            ..Self::default()
        }
    }

    /// Returns its cost toward the quota too, as `branch` and `op` do.
    fn block(&mut self, mut txn: TxnRequest, ops_max: usize) -> (Block, u64) {
        // A nested transaction has what the longest list of its parent leaves of the limit.
        let longest = txn
            .compare
            .len()
            .max(txn.success.len())
            .max(txn.failure.len());
        if longest > ops_max {
            self.note(Err(Error::TooManyOps));
        }
        txn.compare.iter().for_each(|it| self.compare(it));
        let compares = self.plan.compares.len()..self.plan.compare_owners.len();
        match compares.start {
            0 => self.plan.compares = txn.compare,
            _ => self.plan.compares.append(&mut txn.compare),
        }
        self.plan.ops.reserve(txn.success.len() + txn.failure.len());
        let success = self.branch(txn.success, ops_max.saturating_sub(longest));
        let failure = self.branch(txn.failure, ops_max.saturating_sub(longest));
        let branches = [success.0, failure.0];
        (Block { compares, branches }, success.1.max(failure.1))
    }

    fn branch(&mut self, ops: Vec<Op>, nested_ops_max: usize) -> (Branch, u64) {
        let (first, mut nested, mut cost) = (self.plan.ops.len(), Vec::new(), 0);
        for op in ops {
            self.plan.may_write |= !matches!(op, Op::Range(_));
            match op {
                Op::Range(request) => cost += self.op(FlatOp::Range(request)),
                Op::Put(request) => cost += self.op(FlatOp::Put(request)),
                Op::Delete(request) => cost += self.op(FlatOp::Delete(request)),
                Op::Txn(inner) => {
                    let (block, more) = self.block(*inner, nested_ops_max);
                    self.plan.bytes += size_of::<Block>();
                    nested.push(block);
                    cost += more;
                }
                Op::Refused(error) => self.note(Err(error)),
            }
        }
        let ops = first..self.plan.ops.len();
        (Branch { ops, nested }, cost)
    }

    fn compare(&mut self, compare: &Compare) {
        if let CompareTarget::Value(value) = &compare.target {
            self.plan.bytes += value.len();
        }
        let owner = self.range(&compare.range);
        self.plan.compare_owners.push(owner);
    }

    fn op(&mut self, op: FlatOp) -> u64 {
        let (owner, cost) = match &op {
            FlatOp::Range(read) => {
                self.plan.is_linearizable |= !read.serializable;
                (self.range(&read.range), 0)
            }
            FlatOp::Put(put) => {
                self.puts += 1;
                self.note(check::put(put));
                (Some(self.key(&put.key)), check::put_cost(put))
            }
            FlatOp::Delete(delete) => {
                self.deletes += 1;
                (self.range(&delete.range), 0)
            }
        };
        self.plan.bytes += cost as usize;
        self.plan.op_owners.push(owner);
        self.plan.ops.push(op);
        cost
    }

    fn range(&mut self, range: &KeyRange) -> Option<ShardId> {
        if check::is_empty_key(range) {
            self.note(Err(Error::EmptyKey));
        }
        self.plan.bytes += check::range_bytes(range);
        self.plan.span_count += usize::from(is_span(range));
        (!is_span(range)).then(|| self.key(range.start()))
    }

    fn key(&mut self, key: &[u8]) -> ShardId {
        let shard = shard_of(key, self.shards);
        if let Err(at) = self.plan.key_shards.binary_search(&shard) {
            self.plan.key_shards.insert(at, shard);
        }
        shard
    }

    fn note(&mut self, checked: Result<(), Error>) {
        if let Err(error) = checked {
            self.error.get_or_insert(error);
        }
    }
}

#[cfg(test)]
mod tests;
