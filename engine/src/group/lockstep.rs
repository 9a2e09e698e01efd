//! Keeps the groups that send an old part of the log to one member at the same place in their lane.
//!
//! Their frames lie mixed there, so groups that are close share each read ([`Extents`]). A group
//! that has left the others reads the whole lane for itself, and its entries only fill the member's
//! memory, since no revision settles before all groups have come that far.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::env::task::{Task, sleep};
use crate::ids::{LaneId, MemberId};
use crate::wal::{Extents, FrameLocation};

/// A group that is ahead looks this often whether the others have followed.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// After so many looks it sends a message anyway, so a group that is stuck stops no other for good.
const POLLS_MAX: u32 = 500;

/// By member and lane, each stream's oldest entry that the member has not acknowledged.
type Places = BTreeMap<(MemberId, LaneId), BTreeMap<u64, FrameLocation>>;

/// One per node.
#[derive(Debug, Default)]
pub struct Lockstep {
    places: Mutex<Places>,
    extents: Arc<Extents>,
}

impl Lockstep {
    pub fn new(extents: Arc<Extents>) -> Self {
        let places = Mutex::default();
        Self { places, extents }
    }

    fn places(&self) -> MutexGuard<'_, Places> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The part in a [`Lockstep`] of one group's stream to one member.
pub(super) struct Stride {
    all: Arc<Lockstep>,
    to: MemberId,
    /// A number that no other stream has.
    stream: u64,
    /// The lane that the stream reads, unless its next entry is in memory.
    lane: Option<LaneId>,
    polls: u32,
    pause: Option<Task>,
}

impl Stride {
    pub fn new(all: Arc<Lockstep>, to: MemberId, stream: u64) -> Self {
        Self {
            all,
            to,
            stream,
            lane: None,
            polls: 0,
            pause: None,
        }
    }

    /// Notes the stream's `oldest` unacknowledged entry, or `None` if it does not read the disk.
    pub fn move_to(&mut self, oldest: Option<FrameLocation>) {
        let lane = oldest.map(|it| it.lane);
        if let Some(left) = std::mem::replace(&mut self.lane, lane).filter(|it| Some(*it) != lane) {
            self.all.places().retain(|key, streams| {
                streams.retain(|stream, _| (*key, *stream) != ((self.to, left), self.stream));
                !streams.is_empty()
            });
        }
        if let Some(oldest) = oldest {
            let places = &mut *self.all.places();
            let streams = places.entry((self.to, oldest.lane)).or_default();
            streams.insert(self.stream, oldest);
        }
    }

    /// Ready once the stream may read the entry at `next`. After that it stays ready until the
    /// stream [has sent](Self::note_sent) the entry.
    pub fn poll_near(&mut self, next: FrameLocation, cx: &mut Context<'_>) -> Poll<()> {
        while self.polls < POLLS_MAX && self.is_ahead(next) {
            let pause = self.pause.get_or_insert_with(|| sleep(POLL_INTERVAL));
            ready!(pause.as_mut().poll(cx));
            (self.polls, self.pause) = (self.polls + 1, None);
        }
        (self.polls, self.pause) = (POLLS_MAX, None);
        Poll::Ready(())
    }

    pub fn note_sent(&mut self) {
        self.polls = 0;
    }

    /// The streams to a member may spread over a quarter of the extents that it is due, or over
    /// half of them across the end of a segment, whose size is not known here.
    fn is_ahead(&self, next: FrameLocation) -> bool {
        let places = self.all.places();
        let streams = places.get(&(self.to, next.lane));
        let Some(last) = streams.and_then(|it| it.values().min()) else {
            return false;
        };
        let lead_bytes = match next.segment.saturating_sub(last.segment) {
            0 => next.offset.saturating_sub(last.offset),
            1 => next.offset,
            _ => return true,
        };
        lead_bytes as usize > self.all.extents.capacity_bytes() / 4 / places.len()
    }
}

impl Drop for Stride {
    fn drop(&mut self) {
        self.move_to(None);
    }
}
