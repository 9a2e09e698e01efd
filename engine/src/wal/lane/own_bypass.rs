//! The owner's side of a lane's bypass: when it opens and closes, and how the lane goes on from
//! the frames that other cores have written.

use super::Lane;
use crate::wal::batch::Passing;
use crate::wal::{Done, FailedWrite};

pub struct OwnBypass<'a> {
    pub(super) lane: &'a Lane,
}

impl OwnBypass<'_> {
    /// From now on, opens the bypass in its `Room` whenever the lane is idle.
    pub fn allow(&self) {
        self.lane.0.has_bypass.set(true);
    }

    pub(in crate::wal) fn open(&self) {
        if self.lane.0.has_bypass.get()
            && let Some(end) = self.lane.0.state.borrow_mut().lend_end()
        {
            self.lane.0.room.borrow().bypass.open(end);
        }
    }

    pub(in crate::wal) fn close(&self) {
        self.follow(true);
    }

    pub(super) fn follow(&self, closes: bool) {
        if self.lane.0.state.borrow().passing != Passing::Open {
            return;
        }
        let (end, is_writing) = self.lane.0.room.borrow().bypass.look(closes);
        let mut state = self.lane.0.state.borrow_mut();
        let (frames, bytes) = state.follow(end, is_writing);
        state.passing = match (closes, is_writing) {
            (false, _) => Passing::Open,
            (true, true) => Passing::Awaited,
            (true, false) => Passing::Closed,
        };
        self.lane.count(|counts| {
            counts.rounds += frames;
            counts.writes += frames;
            counts.frames += frames;
            counts.bytes += bytes;
        });
    }

    /// Goes on after the write in the bypass that it has waited for.
    pub fn resume(&self) {
        self.end_wait();
        self.lane.0.state.borrow_mut().durable += 1;
    }

    /// Treats a write that failed in the bypass as its own: waits for space and repeats it, or
    /// fails. `done` is as for [`Lane::append`].
    pub fn take_over(&self, write: FailedWrite, done: Done) {
        self.close();
        self.end_wait();
        let failed = self.lane.0.state.borrow().failed.clone();
        match failed {
            Some(error) => done(Err(error)),
            None => self.lane.0.state.borrow_mut().repeat(write, done),
        }
    }

    fn end_wait(&self) {
        let before =
            std::mem::replace(&mut self.lane.0.state.borrow_mut().passing, Passing::Closed);
        assert_eq!(before, Passing::Awaited, "a write was in the bypass");
        self.lane.0.work.notify();
        self.lane.0.progress.notify();
    }
}
