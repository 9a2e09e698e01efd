//! What each core publishes about its watchers: the events they need and the memory they hold.

use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicI64, AtomicU8, AtomicUsize};

use crate::ids::CoreId;
use crate::memory::Padded;
use crate::watch::Router;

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
    /// `None` on a node with one core, whose hub gets all events.
    pub(crate) router: Option<Router>,
    interest: Box<[Padded<AtomicU8>]>,
    /// How many cores need at least events, and how many previous values too. Every put reads them.
    interested: Padded<[AtomicUsize; 2]>,
    held_bytes: Box<[Padded<AtomicUsize>]>,
    omitted: AtomicI64,
}

impl Watchers {
    pub(super) fn new(cores: u16) -> Self {
        fn zeros<T: Default>(len: usize) -> Box<[Padded<T>]> {
            (0..len).map(|_| Padded(T::default())).collect()
        }
        let router = (cores > 1).then(|| Router::new(cores));
        let cores = usize::from(cores);
        Self {
            interest: zeros(cores),
            interested: Padded(Default::default()),
            held_bytes: zeros(cores),
            omitted: AtomicI64::new(0),
            router,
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

    /// Notes that `revision` lacks events. Returns whether it is the newest that does.
    pub(crate) fn omit(&self, revision: i64) -> bool {
        self.omitted.fetch_max(revision, SeqCst) < revision
    }

    /// The newest revision for whose events there was no memory.
    pub(crate) fn omitted(&self) -> i64 {
        self.omitted.load(SeqCst)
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
