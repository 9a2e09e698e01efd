//! Flattens a transaction into a list of compares and a list of the chosen operations, then
//! reassembles the nested response. Independent of sharding, and used for both single-shard and
//! multi-shard transactions.

use bytes::Bytes;
use smallvec::SmallVec;

use crate::error::Error;
use crate::format::effects::Change;
use crate::ids::ShardId;
use crate::node::cost::ReadCost;
use crate::node::request::{
    Compare, DeleteReply, DeleteRequest, Op, OpReply, PutReply, PutRequest, RangeRequest, TxnReply,
    TxnRequest,
};
use crate::node::txn::range_reply::{self, Part, settle};

/// One operation of the chosen branch, with nested transactions flattened.
#[derive(Clone, Debug)]
pub enum FlatOp {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRequest),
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
pub struct Plan {
    pub shard: ShardId,
    /// Results, tagged by operation index.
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

impl Plan {
    /// How many values were loaded for ranges.
    pub fn values_read(&self) -> u64 {
        let of_part = |(_, part): &(usize, Part)| match part {
            Part::Range { kvs, .. } => kvs.iter().filter(|kv| !kv.value.is_empty()).count(),
            Part::Put { .. } | Part::Delete { .. } => 0,
        };
        (self.parts.iter().map(of_part).sum::<usize>() + self.values.len()) as u64
    }
}

/// The chosen branch, as a tree with the shape of the response.
#[derive(Clone, Debug)]
pub struct Branch {
    succeeded: bool,
    steps: Vec<Step>,
}

#[derive(Clone, Debug)]
enum Step {
    Flat(usize),
    Txn(Branch),
}

/// Collects all compares, including nested ones, in the order [`decide`] expects their verdicts.
pub fn compares(txn: &TxnRequest) -> Vec<Compare> {
    fn walk(txn: &TxnRequest, out: &mut Vec<Compare>) {
        out.extend(txn.compare.iter().cloned());
        for op in txn.success.iter().chain(&txn.failure) {
            if let Op::Txn(inner) = op {
                walk(inner, out);
            }
        }
    }
    let mut out = Vec::new();
    walk(txn, &mut out);
    out
}

/// Chooses the branches from the verdicts on [`compares`], which are all evaluated before any
/// operation runs.
pub fn decide(txn: &TxnRequest, mut verdicts: impl Iterator<Item = bool>) -> (Branch, Vec<FlatOp>) {
    let mut flat = Vec::new();

    let branch = walk(txn, &mut verdicts, Some(&mut flat));
    (branch, flat)
}

fn walk(
    txn: &TxnRequest,
    verdicts: &mut impl Iterator<Item = bool>,
    mut flat: Option<&mut Vec<FlatOp>>,
) -> Branch {
    let mut succeeded = true;
    for _ in &txn.compare {
        succeeded &= verdicts.next().unwrap_or(false);
    }
    let mut steps = Vec::new();
    for (ops, runs) in [(&txn.success, succeeded), (&txn.failure, !succeeded)] {
        for op in ops {
            let mut flat = if runs { flat.as_deref_mut() } else { None };
            if let Op::Txn(inner) = op {
                // Walk branches that do not run too, to consume their verdicts.
                let branch = walk(inner, verdicts, flat);
                if runs {
                    steps.push(Step::Txn(branch));
                }
            } else if let Some(flat) = flat.as_mut()
                && let Some(op) = flatten(op.clone())
            {
                steps.push(Step::Flat(flat.len()));
                flat.push(op);
            }
        }
    }
    Branch { succeeded, steps }
}

fn flatten(op: Op) -> Option<FlatOp> {
    match op {
        Op::Range(request) => Some(FlatOp::Range(request)),
        Op::Put(request) => Some(FlatOp::Put(request)),
        Op::Delete { request, .. } => Some(FlatOp::Delete(request)),
        Op::Txn(_) | Op::Refused(_) => None,
    }
}

/// Whether both branches contain only reads. As in etcd, a nested transaction counts as a write.
pub fn is_read_only(txn: &TxnRequest) -> bool {
    txn.success
        .iter()
        .chain(&txn.failure)
        .all(|op| matches!(op, Op::Range(_)))
}

/// Whether every operation is a serializable read.
pub fn is_serializable(txn: &TxnRequest) -> bool {
    let serializable = |op: &Op| matches!(op, Op::Range(request) if request.serializable);
    txn.success.iter().chain(&txn.failure).all(serializable)
}

/// Builds the response. `parts` holds all shards' results by operation. `revision` is the
/// transaction's, or the store's if nothing changed. `first` is the first operation that wrote.
pub fn assemble(
    branch: &Branch,
    flat: &[FlatOp],
    parts: Vec<Vec<Part>>,
    first: Option<usize>,
    revision: i64,
) -> TxnReply {
    let begin = revision - i64::from(first.is_some());
    let mut replies: Vec<Option<OpReply>> = Vec::with_capacity(flat.len());
    for (number, (op, parts)) in flat.iter().zip(parts).enumerate() {
        // An operation's header has the new revision only if it or an earlier operation wrote.
        let before = first.is_some_and(|op| op < number);
        let so_far = first.is_some_and(|op| op <= number);
        let at = |changed: bool| begin + i64::from(changed);
        replies.push(Some(match op {
            FlatOp::Range(request) => {
                let (kvs, count) = range_reply::gather(parts, revision);
                OpReply::Range(range_reply::finish(request, kvs, count, at(before)))
            }
            FlatOp::Put(_) => OpReply::Put(put_reply(parts, at(so_far), revision)),
            FlatOp::Delete(_) => OpReply::Delete(delete_reply(parts, at(so_far), revision)),
        }));
    }
    let mut reply = shape(branch, &mut replies);
    reply.revision = revision;
    reply
}

fn shape(branch: &Branch, replies: &mut [Option<OpReply>]) -> TxnReply {
    let take = |step: &Step, replies: &mut [Option<OpReply>]| match step {
        Step::Flat(number) => replies[*number].take(),
        Step::Txn(inner) => Some(OpReply::Txn(shape(inner, replies))),
    };
    let responses = branch
        .steps
        .iter()
        .filter_map(|step| take(step, replies))
        .collect();
    TxnReply {
        revision: 0,
        succeeded: branch.succeeded,
        responses,
    }
}

/// Builds a put response from its shard's result.
fn put_reply(parts: Vec<Part>, revision: i64, pending: i64) -> PutReply {
    let prev = parts.into_iter().find_map(|part| match part {
        Part::Put { prev } => prev,
        Part::Range { .. } | Part::Delete { .. } => None,
    });
    PutReply {
        revision,
        prev: prev.map(|kv| settle(kv, pending)),
    }
}

/// Builds a delete response from the shards' results.
fn delete_reply(parts: Vec<Part>, revision: i64, pending: i64) -> DeleteReply {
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
pub fn number(plans: &mut [Plan]) {
    let mut all: SmallVec<[_; 8]> = plans
        .iter_mut()
        .flat_map(|plan| &mut plan.changes)
        .collect();
    all.sort_by(|a, b| (a.op, &a.change.key).cmp(&(b.op, &b.change.key)));
    for (sub, planned) in (0..).zip(all) {
        planned.change.sub = sub;
    }
}

/// Groups results by operation index.
pub fn group_parts(ops: usize, parts: impl Iterator<Item = (usize, Part)>) -> Vec<Vec<Part>> {
    let mut grouped: Vec<Vec<Part>> = (0..ops).map(|_| Vec::new()).collect();
    for (op, part) in parts {
        grouped[op].push(part);
    }
    grouped
}

/// Checks the read revisions in a write transaction against the state before it, as etcd does.
/// Returns the index and error of the first rejected operation.
pub(crate) fn check_revisions(
    flat: &[FlatOp],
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
    let mut numbered = flat.iter().enumerate();
    numbered.find_map(|(number, op)| Some((number, refusal(op)?)))
}
