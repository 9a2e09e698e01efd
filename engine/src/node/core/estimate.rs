//! Estimates the memory needed for a write's response before anything is changed. A shard evaluates
//! a write and builds its response without yielding, so a potentially large one needs a permit,
//! like a large read (see `heavy`). The estimate catches only obviously large responses; actual
//! usage is measured during evaluation (see `effort`).

use crate::env::{Disk, Env};
use crate::error::Error;
use crate::keys::KeyRange;
use crate::limits::READ_TURN_KEYS;
use crate::node::core::Core;
use crate::node::message::{Reads, WeighReads};
use crate::node::request::{DeleteRequest, Op, RangeRequest, TxnRequest};
use crate::node::shard::read;
use crate::node::shard::store::Store;

impl<E: Env> Core<E> {
    /// Estimates the memory in bytes that `reads` need across all shards.
    ///
    /// # Errors
    /// Too many requests are in flight, or the node is stopping.
    pub(crate) async fn weigh(&self, reads: Reads) -> Result<u64, Error> {
        let costs = self.shards.ask_all(|| WeighReads(reads.clone())).await?;
        Ok(costs.into_iter().fold(0, u64::saturating_add))
    }
}

/// Estimates the memory in bytes that `reads` need on one shard.
pub(crate) fn cost_of_all<D: Disk>(store: &Store<D>, reads: &[RangeRequest]) -> u64 {
    let costs = reads.iter().map(|request| read::cost(store, request));
    costs.fold(0, u64::saturating_add)
}

/// The potentially large reads in both branches of a transaction.
pub(crate) fn of_txn(request: &TxnRequest) -> Vec<RangeRequest> {
    let mut reads = Vec::new();
    gather(request, &mut reads);
    reads
}

fn gather(request: &TxnRequest, reads: &mut Vec<RangeRequest>) {
    for op in request.success.iter().chain(&request.failure) {
        match op {
            Op::Range(range) if may_be_large(range) => reads.push(range.clone()),
            Op::Delete { request, .. } => reads.extend(of_delete(request)),
            Op::Txn(inner) => gather(inner, reads),
            Op::Range(_) | Op::Put(_) | Op::Refused(_) => {}
        }
    }
}

/// The read implied by a delete's `prev_kv`, if it may be large.
pub(crate) fn of_delete(request: &DeleteRequest) -> Option<RangeRequest> {
    let all = RangeRequest::all(request.range.clone());
    (request.prev_kv && may_be_large(&all)).then_some(all)
}

fn may_be_large(request: &RangeRequest) -> bool {
    // Reads with a small limit, such as those of locks, need no estimate.
    let few = 1..=READ_TURN_KEYS / 64;
    let is_one = matches!(request.range, KeyRange::One(_));
    !is_one && !request.count_only && !few.contains(&request.limit())
}
