//! Dequeue order under backpressure, and which transactions share a round.

use super::{MultiShardOp, Queue, Waiting};
use crate::keys::KeyRange;
use crate::node::message::{Responder, RevokeLease};
use crate::node::request::{Op, PutRequest, RangeRequest, TxnRequest};

const SECOND: u64 = 1_000_000_000;

fn push(queue: &mut Queue, op: MultiShardOp, now_ns: u64) {
    let waiting = Waiting {
        op,
        budget: Default::default(),
        responder: Responder::Nobody,
    };
    queue.push(waiting, now_ns);
}

fn revoke(id: i64) -> MultiShardOp {
    MultiShardOp::Revoke(RevokeLease::by_node(id))
}

/// Dequeues an operation. Returns the lease id for a revoke and 0 for a transaction.
fn next(queue: &mut Queue, now_ns: u64, is_behind: bool) -> Option<i64> {
    let next = queue.next(now_ns, is_behind)?;
    Some(match next.op {
        MultiShardOp::Revoke(revoke) => revoke.id,
        _ => 0,
    })
}

#[test]
fn revokes_bypass_throttled_txns() {
    let mut queue = Queue::default();
    push(&mut queue, MultiShardOp::Txn(Box::default()), 0);
    push(&mut queue, revoke(1), 0);
    push(&mut queue, revoke(2), 0);
    assert_eq!(next(&mut queue, SECOND, true), Some(1));
    assert_eq!(
        next(&mut queue, SECOND, false),
        Some(0),
        "its turn was before"
    );
    assert_eq!(next(&mut queue, SECOND, false), Some(2));
    assert!(queue.is_empty());
}

#[test]
fn throttled_txns_are_released_one_at_a_time() {
    let mut queue = Queue::default();
    push(&mut queue, MultiShardOp::Txn(Box::default()), 0);
    push(&mut queue, MultiShardOp::Txn(Box::default()), 0);
    assert_eq!(next(&mut queue, 9 * SECOND, true), None);
    assert_eq!(next(&mut queue, 10 * SECOND, true), Some(0));
    assert_eq!(next(&mut queue, 11 * SECOND, true), None);
    assert_eq!(next(&mut queue, 20 * SECOND, true), Some(0));
}

fn put(key: &'static str, value_bytes: usize) -> Op {
    Op::Put(PutRequest {
        key: key.into(),
        value: vec![0; value_bytes].into(),
        ..PutRequest::default()
    })
}

fn txn(success: Op, failure: Op) -> MultiShardOp {
    MultiShardOp::Txn(Box::new(TxnRequest {
        success: vec![success],
        failure: vec![failure],
        ..TxnRequest::default()
    }))
}

fn on(key: &'static str) -> MultiShardOp {
    txn(put(key, 1), put(key, 1))
}

/// The sizes of the rounds in which `ops` run.
fn rounds(ops: impl IntoIterator<Item = MultiShardOp>) -> Vec<usize> {
    let mut queue = Queue::default();
    ops.into_iter().for_each(|op| push(&mut queue, op, 0));
    std::iter::from_fn(|| Some(queue.next_round(0, false)?.len())).collect()
}

#[test]
fn txns_on_different_keys_share_a_round() {
    assert_eq!(rounds([on("a"), on("b"), on("c")]), [3]);
}

#[test]
fn a_key_in_either_branch_ends_the_round() {
    assert_eq!(rounds([on("a"), on("b"), on("a"), on("c")]), [2, 2]);
    assert_eq!(rounds([on("a"), txn(put("b", 1), put("a", 1))]), [1, 1]);
}

#[test]
fn spans_revokes_and_large_txns_run_alone() {
    let span = Op::Range(RangeRequest::all(KeyRange::From("x".into())));
    let large = txn(put("x", 1 << 20), put("x", 1));
    for alone in [txn(put("x", 1), span), revoke(1), large] {
        assert_eq!(rounds([on("a"), alone, on("b"), on("c")]), [1, 1, 2]);
    }
}
