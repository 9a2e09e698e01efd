//! Dequeue order under backpressure.

use super::{MultiShardOp, Queue, Waiting};
use crate::node::message::{Responder, RevokeLease};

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
