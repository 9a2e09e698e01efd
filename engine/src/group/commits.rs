//! Passes commits to the shard ahead of openraft's state machine.
//!
//! A run of that machine costs about as much for one entry as for many, and only purging needs it.
//! So a leader's machine is held back, and a follower's openraft is not told of each commit. Both
//! catch up once a tick. Raft is safe however late a member learns of a commit. The first entry of
//! a term and memberships take no shortcut, since openraft acts on those.

use std::rc::Rc;

use super::message::Head;
use super::raft::Ballot;
use super::replica::Replica;
use super::types::LogId;
use crate::group::ApplyLoop;
use crate::ids::MemberId;

/// Entries by which a leader's state machine may lag. A lone member has no ticks.
const HELD_MAX: u64 = 64;

pub(super) struct Commits {
    pub replica: Rc<Replica>,
    pub apply_loop: Rc<ApplyLoop>,
    /// Has a clone for each write that waits for the state machine, which is not held meanwhile.
    pub writers: Rc<()>,
}

impl Commits {
    /// Applies the log through `last`, which is committed.
    pub(super) fn commit_through(&self, last: Option<LogId>) {
        self.replica.note_committed(last);
        self.apply_loop.apply();
    }

    /// Applies the log through `last` ahead of the state machine, if the log has `last`. Returns
    /// whether that was done.
    fn commit_early(&self, last: LogId) -> bool {
        let is_plain = self.replica.machine.committed().is_some_and(|known| {
            let entries = self.replica.log.entries();
            known.term == last.term
                && entries.id_at(last.index) == Some(last)
                && !entries.has_newest_members_in(known.index + 1..u64::MAX)
        });
        if is_plain && last.index >= self.replica.committed_len() {
            self.commit_through(Some(last));
        }
        is_plain
    }

    /// openraft has found `last` committed, and is about to tell its state machine.
    pub(super) fn on_decided(&self, last: LogId) {
        let (replica, first) = (&self.replica, self.replica.committed_len());
        let may_hold = self.replica.led_term().is_some()
            && Rc::strong_count(&self.writers) == 1
            && last.index < LogId::len(replica.machine.committed()) + HELD_MAX;
        match may_hold && self.commit_early(last) {
            true => replica.log.hold_machine(first),
            false => replica.log.release_machine(),
        }
    }

    /// Takes the commit in a message from `leader`. Returns `false` if openraft has to.
    pub(super) fn take_commit(&self, leader: MemberId, head: Head) -> bool {
        self.replica.ballot() == Ballot::new_committed(head.term, leader)
            && (head.committed).is_some_and(|it| it.term == head.term && self.commit_early(it))
    }
}
