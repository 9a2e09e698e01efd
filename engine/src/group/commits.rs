//! Passes commits to the shard ahead of openraft's state machine.
//!
//! A run of that machine costs about as much for one entry as for many, and only purging needs it.
//! So a leader's machine is held back, and a follower's openraft is not told of each commit. Both
//! catch up once a tick. Raft is safe however late a member learns of a commit. The first entry of
//! a term and memberships take no shortcut, since openraft acts on those.

use std::rc::Rc;

use super::Group;
use super::message::Head;
use super::raft::Ballot;
use super::types::LogId;

/// Entries by which a leader's state machine may lag. A lone member has no ticks.
const HELD_MAX: u64 = 64;

impl Group {
    /// Applies the log through `last`, which is committed.
    pub(super) fn commit_through(&self, last: Option<LogId>) {
        let state = &self.0;
        let newly = state.committed.get()..LogId::len(last);
        state.committed.set(newly.end.max(newly.start));
        if state.log.entries().has_newest_members_in(newly) {
            state.log.changed().notify();
        }
        self.apply();
    }

    /// The same ahead of the state machine, if the log has `last`. Returns whether that was done.
    fn commit_early(&self, last: LogId) -> bool {
        let is_plain = self.0.machine.committed().is_some_and(|known| {
            let entries = self.0.log.entries();
            known.term == last.term
                && entries.id_at(last.index) == Some(last)
                && !entries.has_newest_members_in(known.index + 1..u64::MAX)
        });
        if is_plain && last.index >= self.0.committed.get() {
            self.commit_through(Some(last));
        }
        is_plain
    }

    /// openraft has found `last` committed, and is about to tell its state machine.
    pub(super) fn on_decided(&self, last: LogId) {
        let (state, first) = (&self.0, self.0.committed.get());
        let may_hold = self.led_term().is_some()
            && Rc::strong_count(&state.writers) == 1
            && last.index < LogId::len(state.machine.committed()) + HELD_MAX;
        match may_hold && self.commit_early(last) {
            true => state.log.hold_machine(first),
            false => state.log.release_machine(),
        }
    }

    /// Takes the commit in a message from `leader`. Returns `false` if openraft has to.
    pub(super) fn take_commit(&self, leader: u64, head: Head) -> bool {
        self.ballot() == Ballot::new_committed(head.term, leader)
            && (head.committed).is_some_and(|it| it.term == head.term && self.commit_early(it))
    }

    /// Has the state machine catch up. Call it before a checkpoint, which can purge no further.
    pub fn flush_commits(&self) {
        let (state, ballot) = (&self.0, self.ballot());
        state.log.release_machine();
        let (term, leader) = (ballot.leader_id.term, ballot.leader_id.member);
        let lags = LogId::len(state.machine.committed()) < state.committed.get();
        // openraft takes this for a sign of life, and a dead leader's lease must end in time.
        let is_alive =
            || (self.heard_at()).is_some_and(|at| at.elapsed() < state.timing.heartbeat());
        if lags && ballot.committed && leader != state.member && (state.id.0 > 0 || is_alive()) {
            let committed = state.log.entries().id_at(self.committed_index());
            if committed.is_some_and(|last| last.term == term) {
                self.pass_on(
                    leader,
                    Head {
                        term,
                        after: committed,
                        committed,
                    },
                );
            }
        }
    }
}
