//! Revisions have no gaps and settle in order, only once all their parts are committed.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::limits::UNSETTLED_MAX;

fn begin(order: &Order, settled: i64) {
    order.restart(settled);
    order.open();
}

#[test]
fn revision_settles_after_all_earlier_ones() {
    let order = Order::new(2);
    begin(&order, 1);
    let (a, b, c) = (order.take(1), order.take(2), order.take(1));
    assert_eq!((a, b, c), (2, 3, 4));
    assert!(!order.part_committed(c));
    assert!(!order.part_committed(b));
    assert!(order.part_committed(a));
    assert_eq!(order.settled(), 2);
    assert!(order.part_committed(b));
    assert_eq!(order.settled(), 4);
}

#[test]
fn ring_ignores_stale_slots() {
    let order = Order::new(1);
    begin(&order, 1);
    for _ in 0..UNSETTLED_MAX + 3 {
        let revision = order.take(1);
        assert_eq!(
            order.settled(),
            revision - 1,
            "settled before it was committed"
        );
        order.part_committed(revision);
    }
}

#[test]
fn void_revision_does_not_settle_in_next_epoch() {
    let order = Order::new(1);
    begin(&order, 1);
    let (hole, whole) = (order.take(1), order.take(1));
    assert!(!order.part_committed(whole));
    order.end();
    begin(&order, hole - 1);
    assert_eq!(order.take(1), hole);
    order.part_committed(hole);
    assert_eq!(order.settled(), hole, "nobody has taken {whole} yet");
    assert_eq!(order.take(1), whole);
}

#[test]
fn full_ring_blocks_allocation() {
    let order = Order::new(1);
    begin(&order, 7);
    while order.has_room() {
        order.take(1);
    }
    assert!(order.last() - 7 < UNSETTLED_MAX as i64);
    order.part_committed(8);
    assert!(order.has_room());
}

#[test]
fn waiting_core_is_notified_once() {
    let order = Order::new(2);
    begin(&order, 1);
    order.wait_for(1, Some(2));
    assert!(!order.tell(1));
    let revision = order.take(1);
    order.part_committed(revision);
    assert!(order.tell(1));
    assert!(!order.tell(1));
}

#[test]
fn concurrent_commits_all_settle() {
    let order = Order::new(4);
    begin(&order, 1);
    std::thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                for _ in 0..20_000 {
                    let revision = order.take(1);
                    order.part_committed(revision);
                }
            });
        }
    });
    assert_eq!(order.settled(), 80_001);
}

#[test]
fn follower_settles_like_leader() {
    let order = Order::new(2);
    order.restart(1);
    assert!(!order.part_followed(3, 1));
    assert!(!order.part_followed(2, 2));
    assert!(order.part_followed(2, 2));
    assert_eq!((order.settled(), order.last()), (3, 3));
    // An older revision left in the slot is ignored.
    let far = 3 + UNSETTLED_MAX as i64;
    assert!(!order.is_near(far) && order.is_near(far - 1));
    assert!(order.part_followed(4, 1));
    assert!(!order.part_followed(far, 1));
    order.restart(4);
    assert!(!order.is_open(), "this node does not lead");
    assert!(order.part_followed(5, 1));
    assert_eq!(order.settled(), 5);
}

/// `snapshot restore --bump-revision` reaches revisions that do not fit a slot's tag.
#[test]
fn very_high_revisions_settle_one_by_one() {
    for start in [(1 << 43) - 2, (1 << 44) - 2, (1 << 60) - 2] {
        let (leader, follower) = (Order::new(1), Order::new(1));
        begin(&leader, start);
        follower.restart(start);
        for revision in start + 1..start + 5 {
            assert_eq!(leader.take(2), revision);
            for is_last in [false, true] {
                assert_eq!(leader.part_committed(revision), is_last);
                assert_eq!(follower.part_followed(revision, 2), is_last);
            }
            assert_eq!((leader.settled(), follower.settled()), (revision, revision));
        }
    }
}
