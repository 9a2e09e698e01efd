//! The memory that the indexes take, and its limit. Nothing else grows with the number of versions
//! and cannot be evicted.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};

use crate::error::Error;
use crate::limits::INDEX_PERCENT;
use crate::mvcc::Index;

/// A peer's report holds for this many polls. It repeats it at each of its own.
const REPORT_POLLS: u8 = 3;
/// What a key takes, beside three copies of itself, while it is being deleted.
const DELETE_BYTES: u64 = 400;
/// How far deletes may go, in percent of the limit.
const DELETES_PERCENT: u64 = 175;
/// All the memory that there is for indexes and requests, in percent of the limit.
const ALL_PERCENT: u64 = 100 * 100 / INDEX_PERCENT;

/// What `index` counts toward the limit. A lease's end cannot be refused, so that includes the room
/// to delete the keys of the largest.
pub(crate) fn charged_bytes(index: &Index) -> u64 {
    let revoke = delete_bytes(index.largest_lease(), index.mean_key_bytes());
    index.memory_bytes() + revoke * 100 / DELETES_PERCENT
}

fn delete_bytes(keys: u64, key_bytes: u64) -> u64 {
    keys * (DELETE_BYTES + 3 * key_bytes)
}

#[derive(Debug, Default)]
#[repr(align(128))]
pub struct IndexMemory {
    bytes: AtomicU64,
    /// 0 for none.
    limit: AtomicU64,
    was_full: AtomicBool,
    peer_polls: AtomicU8,
}

impl IndexMemory {
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub fn limit(&self) -> u64 {
        self.limit.load(Relaxed)
    }

    pub(crate) fn set_limit(&self, bytes: u64) {
        self.limit.store(bytes, Relaxed);
    }

    /// Publishes that the size of one index has changed.
    pub(crate) fn publish(&self, before: u64, now: u64) {
        self.bytes.fetch_add(now.wrapping_sub(before), Relaxed);
    }

    pub(crate) fn is_full(&self) -> bool {
        self.percent(0) >= 100
    }

    /// # Errors
    /// This member or another is at its limit.
    pub(crate) fn admit_puts(&self) -> Result<(), Error> {
        let has_room = !self.is_full() && self.peer_polls.load(Relaxed) == 0;
        has_room.then_some(()).ok_or(Error::NoMemory)
    }

    /// Deletes add tombstones before a compaction frees anything, so they may pass the limit.
    ///
    /// # Errors
    /// Deleting `keys` keys of `key_bytes` each at once could exhaust the memory.
    pub(crate) fn admit_deletes(&self, keys: u64, key_bytes: u64) -> Result<(), Error> {
        let has_room = self.percent(delete_bytes(keys, key_bytes)) < DELETES_PERCENT;
        has_room.then_some(()).ok_or(Error::NoMemoryToDelete)
    }

    /// # Errors
    /// A range that takes `bytes` cannot fit beside the indexes.
    pub(crate) fn admit_range(&self, bytes: u64) -> Result<(), Error> {
        let has_room = self.percent(bytes) < ALL_PERCENT;
        has_room.then_some(()).ok_or(Error::NoMemoryToRead)
    }

    /// How much of their size the page caches may use. They give way from half of the limit on.
    pub(crate) fn cache_percent(&self) -> usize {
        (2 * 100_u64.saturating_sub(self.percent(0))).clamp(10, 100) as usize
    }

    pub(crate) fn note_full_peer(&self, member: u64) {
        if self.peer_polls.swap(REPORT_POLLS, Relaxed) == 0 && !self.is_full() {
            let member = format!("{member:x}");
            tracing::warn!(
                member,
                "puts are refused: a member's index is at its memory limit"
            );
        }
    }

    /// To be called periodically, by one core.
    pub(crate) fn poll(&self) {
        self.peer_polls
            .store(self.peer_polls.load(Relaxed).saturating_sub(1), Relaxed);
        let is_full = self.is_full();
        match (self.was_full.swap(is_full, Relaxed), is_full) {
            (false, true) => tracing::error!(
                limit_bytes = self.limit(),
                effect = "puts are refused",
                remedy = "delete keys and compact, or restart with more memory",
                "the index is at its memory limit"
            ),
            (true, false) => tracing::info!("the index is below its memory limit again"),
            _ => {}
        }
    }

    fn percent(&self, more: u64) -> u64 {
        (100 * (self.bytes() + more))
            .checked_div(self.limit())
            .unwrap_or(0)
    }
}
