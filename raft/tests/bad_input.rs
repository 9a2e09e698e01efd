//! Messages that no correct member sends do no harm.

use raft::{Ack, Members, Position, Replica, Terms};

#[test]
fn an_acknowledgement_beyond_the_log_is_ignored() {
    let log = Terms::new(Position::default());
    let mut leader = Replica::new(1, Members::of(&[1, 2, 3]), 1, log, 0);
    leader.lead(1, [].into());
    let ack = Ack {
        len: 100,
        committed: 0,
        counts: true,
    };
    leader.acknowledged(2, 1, ack);
    leader.apart(2, 1, 0, Position::default());
    let end = leader.propose().expect("it leads");
    assert!(!leader.flushed(end), "committed with one copy");
}
