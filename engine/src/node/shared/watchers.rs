//! What each core publishes about its watchers: the events they need, the event batches sent to
//! them, and the memory they hold.

use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize, Ordering::SeqCst};

use crate::ids::CoreId;
use crate::node::order::Padded;

/// Which watch events a core needs from the shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Interest {
    /// The core has no watchers.
    None,
    /// Events without previous values.
    Events,
    /// Events with previous values.
    Previous,
}

/// Indexed by core.
#[derive(Debug)]
pub struct Watchers {
    interest: Box<[Padded<AtomicU8>]>,
    /// How many cores need at least events, and how many previous values too. Every put reads them.
    interested: Padded<[AtomicUsize; 2]>,
    held_bytes: Box<[Padded<AtomicUsize>]>,
    /// Indexed by `sender * cores + receiver`.
    event_batches: Box<[Padded<AtomicU64>]>,
}

impl Watchers {
    pub(super) fn new(cores: u16) -> Self {
        fn zeros<T: Default>(len: usize) -> Box<[Padded<T>]> {
            (0..len).map(|_| Padded(T::default())).collect()
        }
        let cores = usize::from(cores);
        Self {
            interest: zeros(cores),
            interested: Padded(Default::default()),
            held_bytes: zeros(cores),
            event_batches: zeros(cores * cores),
        }
    }

    /// Which watch events `core` needs.
    pub fn interest(&self, core: CoreId) -> Interest {
        match self.interest[core.0 as usize].0.load(SeqCst) {
            0 => Interest::None,
            1 => Interest::Events,
            _ => Interest::Previous,
        }
    }

    /// The highest interest of any core.
    pub fn interest_of_any(&self) -> Interest {
        match self.interested.0.each_ref().map(|count| count.load(SeqCst)) {
            [0, 0] => Interest::None,
            [_, 0] => Interest::Events,
            _ => Interest::Previous,
        }
    }

    /// Must be called on `core`.
    pub(crate) fn set_interest(&self, core: CoreId, interest: Interest) {
        let before = self.interest(core);
        let levels = [Interest::Events, Interest::Previous];
        for (level, count) in levels.into_iter().zip(&self.interested.0) {
            match (before >= level, interest >= level) {
                (false, true) => _ = count.fetch_add(1, SeqCst),
                (true, false) => _ = count.fetch_sub(1, SeqCst),
                _ => {}
            }
        }
        let number = interest as u8;
        self.interest[core.0 as usize].0.store(number, SeqCst);
    }

    /// Counts an event batch sent from `from` to `to`. Must be called before the events' revisions
    /// can settle.
    pub(crate) fn event_batch(&self, from: CoreId, to: CoreId) {
        let at = from.0 as usize * self.interest.len() + to.0 as usize;
        self.event_batches[at].0.fetch_add(1, SeqCst);
    }

    /// Event batches sent to `to`, by sender. If loaded after the settled revision, the counts
    /// include every batch with events up to that revision.
    pub(crate) fn event_batches_to(&self, to: CoreId) -> impl Iterator<Item = u64> {
        let column = self.event_batches.iter().skip(to.0 as usize);
        let column = column.step_by(self.interest.len());
        column.map(|count| count.0.load(SeqCst))
    }

    /// Publishes the bytes held by the watchers of `core`.
    pub(crate) fn set_held_bytes(&self, core: CoreId, bytes: usize) {
        self.held_bytes[core.0 as usize].0.store(bytes, SeqCst);
    }

    /// Bytes held by the watchers of all cores except `core`.
    pub(crate) fn held_elsewhere(&self, core: CoreId) -> usize {
        let all = self.held_bytes.iter().enumerate();
        let others = all.filter(|(at, _)| *at != core.0 as usize);
        others.map(|(_, bytes)| bytes.0.load(SeqCst)).sum()
    }
}
