//! The hub's queue of lagging watchers, and the history reads in progress for them.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

/// A watcher's catch-up state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// Gets each revision as it is delivered.
    Live,
    /// Behind, and queued for catch-up.
    Waiting {
        /// Determines the order in the queue.
        ticket: u64,
    },
    /// Behind, and its history is being read.
    Reading { job: u64 },
    /// Behind until its stream's queue has shrunk.
    Blocked,
}

/// Why a watcher's events have to be read. Each reason has its own line, and its own task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lag {
    /// The watcher keeps up, but the hub lacks its events or their previous values.
    Awaited,
    /// The watcher began in the past, or its client was too slow.
    Behind,
}

impl Lag {
    pub const ALL: [Self; 2] = [Self::Awaited, Self::Behind];

    /// The lowest ticket of this line.
    fn first_ticket(self) -> u64 {
        (self as u64) << 63
    }
}

/// What identifies a watcher in the queue.
#[derive(Clone, Copy, Debug)]
pub(super) struct WatcherKey {
    pub(super) watcher: u32,
    /// The slot of its range.
    pub(super) slot: u32,
    /// The first revision that it has not been sent.
    pub(super) next: i64,
}

/// The watchers that are not live.
#[derive(Debug, Default)]
pub(super) struct BehindQueue {
    /// All of them, ordered by next revision, for compaction.
    by_next: BTreeSet<(i64, u32)>,
    /// Waiting watchers by ticket, which is FIFO order.
    waiting: BTreeMap<u64, u32>,
    /// Waiting watchers by range and next revision, so that they can share a read.
    alike: BTreeSet<(u32, i64, u32)>,
    last_ticket: u64,
    /// Reads in progress and their watchers, some of which may have been removed since.
    jobs: BTreeMap<u64, Members>,
    last_job: u64,
}

/// Watchers that one read serves.
pub(super) type Members = SmallVec<u32, 2>;

impl BehindQueue {
    pub(super) fn len(&self) -> usize {
        self.by_next.len()
    }

    /// Issues a ticket for the back of a line.
    pub(super) fn ticket(&mut self, lag: Lag) -> u64 {
        self.last_ticket += 1;
        lag.first_ticket() | self.last_ticket
    }

    /// Indexes a watcher that enters `state`.
    pub(super) fn enter(&mut self, seat: WatcherKey, state: State) {
        if state == State::Live {
            return;
        }
        self.by_next.insert((seat.next, seat.watcher));
        if let State::Waiting { ticket } = state {
            self.waiting.insert(ticket, seat.watcher);
            self.alike.insert((seat.slot, seat.next, seat.watcher));
        }
    }

    /// Removes a watcher that leaves `state`.
    pub(super) fn leave(&mut self, seat: WatcherKey, state: State) {
        if state == State::Live {
            return;
        }
        self.by_next.remove(&(seat.next, seat.watcher));
        if let State::Waiting { ticket } = state {
            self.waiting.remove(&ticket);
            self.alike.remove(&(seat.slot, seat.next, seat.watcher));
        }
    }

    /// The watcher that has waited longest in a line.
    pub(super) fn first(&self, lag: Lag) -> Option<u32> {
        let line = lag.first_ticket()..=lag.first_ticket() | u64::MAX >> 1;
        self.waiting.range(line).next().map(|(_, &watcher)| watcher)
    }

    /// The watchers waiting for the same range and revision as `seat`, including itself.
    pub(super) fn alike(&self, seat: WatcherKey) -> Members {
        let (slot, next) = (seat.slot, seat.next);
        self.alike
            .range((slot, next, 0)..=(slot, next, u32::MAX))
            .map(|at| at.2)
            .collect()
    }

    /// A watcher that needs a revision below `revision`.
    pub(super) fn any_below(&self, revision: i64) -> Option<u32> {
        self.by_next
            .first()
            .filter(|(next, _)| *next < revision)
            .map(|&(_, watcher)| watcher)
    }

    /// Registers a read for `members` and returns its id.
    pub(super) fn begin_job(&mut self, members: Members) -> u64 {
        self.last_job += 1;
        self.jobs.insert(self.last_job, members);
        self.last_job
    }

    /// Removes a read and returns its watchers, some of which may no longer exist.
    pub(super) fn end_job(&mut self, job: u64) -> Option<Members> {
        self.jobs.remove(&job)
    }
}
