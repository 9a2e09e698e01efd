//! The flat form of a transaction: numbered compares and operations, and the tree that says which
//! of them run. Shards plan operations by number, and the nested response is assembled from that.

use std::ops::Range;

use bytes::Bytes;
use smallvec::SmallVec;

use crate::error::Error;
use crate::format::effects::Change;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::request::cost::ReadCost;
use crate::request::txn::range_reply::{self, Part, settle};
use crate::request::{
    DeleteReply, DeleteRequest, OpReply, PutReply, PutRequest, RangeRequest, TxnReply,
};

/// An operation other than a nested transaction.
#[derive(Clone, Debug)]
pub enum FlatOp {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRequest),
}

impl FlatOp {
    /// The keys that it reads or deletes.
    pub fn range(&self) -> Option<&KeyRange> {
        match self {
            Self::Range(read) => Some(&read.range),
            Self::Delete(delete) => Some(&delete.range),
            Self::Put(_) => None,
        }
    }

    /// The range, if it deletes one and returns only a count.
    pub fn bare_range_delete(&self) -> Option<&KeyRange> {
        match self {
            Self::Delete(it) if !it.prev_kv && !matches!(it.range, KeyRange::One(_)) => {
                Some(&it.range)
            }
            _ => None,
        }
    }

    /// The read whose pairs are in its response.
    pub fn read(&self) -> Option<RangeRequest> {
        match self {
            Self::Range(read) => Some(read.clone()),
            Self::Put(it) => it
                .prev_kv
                .then(|| RangeRequest::all(KeyRange::One(it.key.clone()))),
            Self::Delete(it) => it.prev_kv.then(|| RangeRequest::all(it.range.clone())),
        }
    }
}

/// A change that a shard would make, and the operation it belongs to.
#[derive(Clone, Debug)]
pub struct Planned {
    /// Index of the flat operation.
    pub op: usize,
    /// `number` later assigns its `sub`. A new key's create revision is `PENDING` until it is
    /// staged.
    pub change: Change,
}

/// The planned results and changes of the operations on one shard.
#[derive(Clone, Debug, Default)]
pub struct ShardPlan {
    pub shard: ShardId,
    /// Results, tagged by operation index. Empty ones are left out.
    pub parts: Vec<(usize, Part)>,
    /// Ordered by operation, then by key.
    pub changes: Vec<Planned>,
    /// The cost of the response.
    pub response_cost: ReadCost,
    /// Pairs whose values were left out, by their index in `parts` and in that part.
    pub unread: Vec<(usize, usize)>,
    /// Such values, in a later plan.
    pub values: Vec<Bytes>,
}

impl ShardPlan {
    /// How many values were loaded for ranges.
    pub fn values_read(&self) -> u64 {
        let of_part = |(_, part): &(usize, Part)| match part {
            Part::Range { kvs, .. } => kvs.iter().filter(|kv| !kv.value.is_empty()).count(),
            Part::Put { .. } | Part::Delete { .. } => 0,
        };
        (self.parts.iter().map(of_part).sum::<usize>() + self.values.len()) as u64
    }
}

/// A transaction, or a nested one, by the numbers of its compares and operations.
#[derive(Debug, Default)]
pub struct Block {
    pub compares: Range<usize>,
    /// For success and for failure.
    pub branches: [Branch; 2],
}

/// The numbers of the operations that run, ascending.
pub type Chosen = SmallVec<usize, 4>;

impl Block {
    /// `failed` has the numbers of the compares that do not hold, ascending. All are evaluated
    /// before any operation runs.
    pub fn choose(&self, failed: &[usize], chosen: &mut Chosen) {
        for (ops, nested) in self.branches[usize::from(self.fails(failed))].runs() {
            chosen.extend(ops);
            nested.inspect(|it| it.choose(failed, chosen));
        }
    }

    fn fails(&self, failed: &[usize]) -> bool {
        let first = failed.get(failed.partition_point(|it| *it < self.compares.start));
        first.is_some_and(|it| self.compares.contains(it))
    }

    fn reply(&self, failed: &[usize], of_op: &mut impl FnMut(usize) -> OpReply) -> TxnReply {
        let succeeded = !self.fails(failed);
        let branch = &self.branches[usize::from(!succeeded)];
        let mut responses = Vec::with_capacity(if branch.nested.is_empty() {
            branch.ops.len()
        } else {
            0
        });
        for (ops, nested) in branch.runs() {
            responses.extend(ops.map(&mut *of_op));
            if let Some(nested) = nested {
                responses.push(OpReply::Txn(nested.reply(failed, of_op)));
            }
        }
        TxnReply {
            revision: 0,
            succeeded,
            responses,
        }
    }
}

#[derive(Debug, Default)]
pub struct Branch {
    /// Including those of `nested`.
    pub ops: Range<usize>,
    pub nested: Vec<Block>,
}

impl Branch {
    /// Each run of its own operations, with the transaction that follows.
    pub fn runs(&self) -> impl Iterator<Item = (Range<usize>, Option<&Block>)> {
        let mut next = self.ops.start;
        self.nested
            .iter()
            .map(Some)
            .chain([None])
            .map(move |nested| {
                let own = next..nested.map_or(self.ops.end, |it| it.branches[0].ops.start);
                next = nested.map_or(own.end, |it| it.branches[1].ops.end);
                (own, nested)
            })
    }
}

/// Builds the response. `revision` is the transaction's, or the store's if nothing changed. `first`
/// is the first operation that wrote.
pub fn assemble(
    (root, ops): (&Block, &[FlatOp]),
    failed: &[usize],
    mut plans: Vec<ShardPlan>,
    first: Option<usize>,
    revision: i64,
) -> TxnReply {
    let mut parts = Vec::new();
    for plan in &mut plans {
        if parts.is_empty() {
            std::mem::swap(&mut parts, &mut plan.parts);
        } else {
            parts.append(&mut plan.parts);
        }
    }
    parts.sort_by_key(|it| it.0);
    let mut parts = parts.into_iter().peekable();
    let reply = root.reply(failed, &mut |number| {
        let parts = std::iter::from_fn(|| Some(parts.next_if(|it| it.0 == number)?.1));
        // An operation's header has the new revision only if it or an earlier operation wrote.
        let at = revision - i64::from(first.is_some_and(|op| number < op));
        match &ops[number] {
            FlatOp::Range(request) => {
                let (kvs, count) = range_reply::gather(parts, revision);
                OpReply::Range(range_reply::finish(request, kvs, count, at))
            }
            FlatOp::Put(_) => OpReply::Put(put_reply(parts, at, revision)),
            FlatOp::Delete(_) => OpReply::Delete(delete_reply(parts, at, revision)),
        }
    });
    assert!(
        parts.next().is_none(),
        "shards plan only the operations that run"
    );
    TxnReply { revision, ..reply }
}

/// Builds a put response from its shard's result.
fn put_reply(mut parts: impl Iterator<Item = Part>, revision: i64, pending: i64) -> PutReply {
    let prev = parts.find_map(|part| match part {
        Part::Put { prev } => Some(prev),
        Part::Range { .. } | Part::Delete { .. } => None,
    });
    PutReply {
        revision,
        prev: prev.map(|kv| settle(kv, pending)),
    }
}

/// Builds a delete response from the shards' results.
fn delete_reply(parts: impl Iterator<Item = Part>, revision: i64, pending: i64) -> DeleteReply {
    let mut reply = DeleteReply {
        revision,
        ..DeleteReply::default()
    };
    for part in parts {
        if let Part::Delete { prev, deleted } = part {
            reply.deleted += deleted;
            reply
                .prev
                .extend(prev.into_iter().map(|kv| settle(kv, pending)));
        }
    }
    reply.prev.sort_by(|a, b| a.key.cmp(&b.key));
    reply
}

/// Assigns sub-revisions across all shards in etcd's order: by operation, then by key within a
/// delete.
pub fn number(plans: &mut [ShardPlan]) {
    let mut all = SmallVec::<_, 8>::new();
    for plan in plans {
        plan.changes.iter_mut().for_each(|it| all.push(it));
    }
    all.sort_by(|a, b| (a.op, &a.change.key).cmp(&(b.op, &b.change.key)));
    for (sub, planned) in (0..).zip(all) {
        planned.change.sub = sub;
    }
}

/// Checks the read revisions in a write transaction against the state before it, as etcd does.
/// Returns the index and error of the first rejected operation.
pub(crate) fn check_revisions<'a>(
    mut ops: impl Iterator<Item = (usize, &'a FlatOp)>,
    current: i64,
    compacted: i64,
) -> Option<(usize, Error)> {
    let refusal = |op: &FlatOp| match op {
        FlatOp::Range(request) if request.revision > current => Some(Error::FutureRevision),
        FlatOp::Range(request) if request.revision != 0 && request.revision < compacted => {
            Some(Error::Compacted)
        }
        FlatOp::Range(_) | FlatOp::Put(_) | FlatOp::Delete(_) => None,
    };
    ops.find_map(|(number, op)| Some((number, refusal(op)?)))
}
