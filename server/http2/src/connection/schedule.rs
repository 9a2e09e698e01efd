//! Round-robin send scheduling. A stream's send window is stored as an offset (`distance`) from the
//! peer's initial window size, so a SETTINGS change updates one number however many streams are
//! open. Blocked streams are sorted by that offset, so checking the largest shows whether any can
//! resume.

use std::collections::{BTreeSet, VecDeque};

use super::streams::{SendState, Stream, Streams};
use crate::error::ConnectionError;
use crate::frame::{WINDOW_DEFAULT, WINDOW_MAX};

/// The ready queue is purged once its closed streams exceed both this count and its open streams.
const STALE_MAX: usize = 64;

#[derive(Debug)]
pub(super) struct Schedule {
    /// The peer's SETTINGS_INITIAL_WINDOW_SIZE.
    initial: i64,
    /// Round-robin queue of streams that can send. May contain closed streams.
    ready: VecDeque<u32>,
    stale: usize,
    /// Streams with queued data and an exhausted window, sorted by `distance`.
    blocked: BTreeSet<(i64, u32)>,
    /// Streams whose window exceeds `initial`, sorted by `distance`.
    raised: BTreeSet<(i64, u32)>,
}

impl Default for Schedule {
    fn default() -> Self {
        Self {
            initial: WINDOW_DEFAULT,
            ready: VecDeque::new(),
            stale: 0,
            blocked: BTreeSet::new(),
            raised: BTreeSet::new(),
        }
    }
}

impl Schedule {
    /// Returns a stream's send window, which can be negative after SETTINGS shrank it.
    pub fn window<S>(&self, stream: &Stream<S>) -> i64 {
        self.initial + stream.distance
    }

    /// The send window of a new stream.
    pub fn initial(&self) -> i64 {
        self.initial
    }

    /// Applies the peer's new initial window size.
    ///
    /// # Errors
    /// A stream's window would exceed 2^31 - 1.
    pub fn set_initial(&mut self, initial: i64) -> Result<(), ConnectionError> {
        let highest = self.raised.last().map_or(0, |(distance, _)| *distance);
        if initial + highest > WINDOW_MAX {
            return Err(ConnectionError::window());
        }
        self.initial = initial;
        Ok(())
    }

    /// Adjusts a stream's send window. `by` is negative for data sent.
    pub fn shift<S>(&mut self, id: u32, stream: &mut Stream<S>, by: i64) {
        let before = stream.distance;
        stream.distance += by;
        if before > 0 {
            self.raised.remove(&(before, id));
        }
        if stream.distance > 0 {
            self.raised.insert((stream.distance, id));
        }
        if stream.place == SendState::Blocked {
            self.blocked.remove(&(before, id));
            self.blocked.insert((stream.distance, id));
        }
    }

    /// Puts a stream in the ready queue or the blocked set, as its state requires.
    pub fn queue_up<S>(&mut self, id: u32, stream: &mut Stream<S>) {
        let can_send = stream.can_send(self.window(stream));
        match stream.place {
            SendState::None | SendState::Blocked if can_send => {
                self.unblock(id, stream);
                stream.place = SendState::Ready;
                self.ready.push_back(id);
            }
            SendState::None if !stream.waiting.is_empty() => {
                stream.place = SendState::Blocked;
                self.blocked.insert((stream.distance, id));
            }
            _ => {}
        }
    }

    /// Pops the next stream that may be able to send. Each call first moves at most one blocked
    /// stream whose window has reopened to the ready queue.
    pub fn next<S>(&mut self, streams: &mut Streams<S>) -> Option<u32> {
        if let Some((distance, id)) = self.blocked.last().copied()
            && self.initial + distance > 0
        {
            self.blocked.pop_last();
            if let Some(stream) = streams.get_mut(id) {
                stream.place = SendState::Ready;
                self.ready.push_back(id);
            }
        }
        self.ready.pop_front()
    }

    /// Records that [`Schedule::next`] returned a closed stream.
    pub fn was_stale(&mut self) {
        self.stale = self.stale.saturating_sub(1);
    }

    /// Returns a stream popped by [`Schedule::next`] to the front of the queue.
    pub fn put_back(&mut self, id: u32) {
        self.ready.push_front(id);
    }

    /// Reschedules a stream popped by [`Schedule::next`].
    pub fn requeue<S>(&mut self, id: u32, stream: &mut Stream<S>) {
        stream.place = SendState::None;
        self.queue_up(id, stream);
    }

    /// Unschedules a stream that was removed from the table.
    pub fn remove<S>(&mut self, id: u32, stream: &Stream<S>, streams: &Streams<S>) {
        self.unblock(id, stream);
        if stream.distance > 0 {
            self.raised.remove(&(stream.distance, id));
        }
        if stream.place == SendState::Ready {
            self.stale += 1;
        }
        // Amortized O(1): each pass removes at least half of the entries it visits.
        if self.stale > STALE_MAX && self.stale * 2 > self.ready.len() {
            self.ready.retain(|id| streams.get(*id).is_some());
            self.stale = 0;
        }
    }

    pub fn clear(&mut self) {
        *self = Self {
            initial: self.initial,
            ..Self::default()
        };
    }

    fn unblock<S>(&mut self, id: u32, stream: &Stream<S>) {
        if stream.place == SendState::Blocked {
            self.blocked.remove(&(stream.distance, id));
        }
    }

    #[cfg(test)]
    pub fn queue_len(&self) -> usize {
        self.ready.len()
    }
}
