//! The node's one revision order: assigning and settling revisions (in `revisions`), the epoch they
//! belong to, and the compaction revision.

use std::ops::Deref;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{self, AtomicBool, AtomicI64, AtomicU64};

pub use revisions::PARTS_MAX;
use revisions::Revisions;

use crate::ids::Epoch;
use crate::memory::Padded;

mod revisions;

/// The revision order. One per node, shared by all cores.
#[derive(Debug)]
pub struct Order {
    revisions: Revisions,
    compacted: Padded<AtomicI64>,
    oldest_readable: Padded<AtomicI64>,
    epoch: Padded<AtomicU64>,
    open: Padded<AtomicBool>,
}

impl Deref for Order {
    type Target = Revisions;

    fn deref(&self) -> &Revisions {
        &self.revisions
    }
}

impl Order {
    #[cfg(test)]
    pub fn new(cores: u16) -> Self {
        Self::with_window(cores, crate::limits::UNSETTLED_MAX)
    }

    /// The order of a node with `cores` cores, closed until [`Order::open`]. It has room for
    /// `window` unsettled revisions, which is a power of two and the same on all members.
    pub fn with_window(cores: u16, window: u64) -> Self {
        Self {
            revisions: Revisions::new(window, usize::from(cores)),
            compacted: Padded(AtomicI64::new(-1)),
            oldest_readable: Padded(AtomicI64::new(-1)),
            epoch: Padded(AtomicU64::new(0)),
            open: Padded(AtomicBool::new(false)),
        }
    }

    /// Starts assigning revisions as the leader.
    pub fn open(&self) {
        self.open.0.store(true, SeqCst);
    }

    /// Stops assigning revisions.
    pub fn end(&self) {
        self.open.0.store(false, SeqCst);
    }

    /// Whether this node is the leader and is assigning revisions.
    pub fn is_open(&self) -> bool {
        self.open.0.load(SeqCst)
    }

    /// The current epoch.
    pub fn epoch(&self) -> Epoch {
        Epoch(self.epoch.0.load(SeqCst))
    }

    pub fn set_epoch(&self, epoch: Epoch) {
        self.epoch.0.store(epoch.0, SeqCst);
    }

    /// The compaction revision, -1 before the first.
    pub fn compacted(&self) -> i64 {
        self.compacted.0.load(SeqCst)
    }

    /// Raises the compaction revision.
    pub fn set_compacted(&self, revision: i64) {
        self.set_oldest_readable(revision);
        self.compacted.0.fetch_max(revision, SeqCst);
    }

    /// The revision of the last committed compaction. A follower hashes the store before it
    /// compacts, so [`Order::compacted`] may lag behind this.
    pub fn oldest_readable(&self) -> i64 {
        self.oldest_readable.0.load(SeqCst)
    }

    pub fn set_oldest_readable(&self, revision: i64) {
        self.oldest_readable.0.fetch_max(revision, SeqCst);
    }
}

#[cfg(test)]
mod tests;
