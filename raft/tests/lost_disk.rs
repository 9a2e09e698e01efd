//! A follower that lost its disk does not help commit anything until it has recovered.

use raft::{Ack, Members, Position, Replica, Terms};

fn ack(len: u64, counts: bool) -> Ack {
    Ack {
        len,
        committed: 0,
        counts,
    }
}

#[test]
fn what_a_recovering_follower_acknowledges_does_not_count_although_it_counted_before() {
    let log = Terms::new(Position::default());
    let mut leader = Replica::new(1, Members::of(&[1, 2, 3]), 1, log, 0);
    leader.lead(1, [].into());
    let first = leader.propose().expect("it leads");
    leader.flushed(first);
    assert!(leader.acknowledged(2, 1, ack(1, true)));

    // The follower returns empty, and an acknowledgement from before arrives late.
    leader.apart(2, 1, 0, Position::default());
    leader.acknowledged(2, 1, ack(1, true));
    let second = leader.propose().expect("it leads");
    leader.flushed(second);
    assert!(!leader.acknowledged(2, 1, ack(2, false)), "it was counted");
    assert!(leader.acknowledged(2, 1, ack(2, true)));
}
