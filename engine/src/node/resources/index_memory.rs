//! The memory that the indexes and leases take, and its limit. Nothing else grows with the store
//! and cannot be evicted. `node/cluster/full_members.rs` decides what a full member means for the
//! cluster.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::memory::Ledger;

/// What the process takes without data.
const OWN_BYTES: u64 = 32 << 20;
/// Of the memory beyond that, the indexes may take this much with their spare bytes.
const PERCENT_MAX: u64 = 70;
/// They may always take this much.
const PERCENT_MIN: u64 = 40;

/// The size of one index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IndexSize {
    pub bytes: u64,
    /// See [`crate::mvcc::Index::spare_bytes`].
    pub spare_bytes: u64,
}

#[derive(Debug)]
#[repr(align(128))]
pub struct IndexMemory {
    ledger: Arc<Ledger>,
    bytes: AtomicU64,
    spare_bytes: AtomicU64,
    /// Their size when the ledger ran out, until it has room again. What a compaction frees may
    /// stay resident, but the indexes can use it again.
    ceiling: AtomicU64,
    refuses_puts: AtomicBool,
    refuses_writes: AtomicBool,
}

impl IndexMemory {
    pub(crate) fn new(ledger: Arc<Ledger>) -> Self {
        Self {
            ledger,
            bytes: 0.into(),
            spare_bytes: 0.into(),
            ceiling: u64::MAX.into(),
            refuses_puts: false.into(),
            refuses_writes: false.into(),
        }
    }

    pub fn bytes(&self) -> u64 {
        self.bytes.load(Relaxed)
    }

    pub fn limit(&self) -> u64 {
        let spare = self.spare_bytes.load(Relaxed);
        let most = self.part(PERCENT_MAX).saturating_sub(spare);
        most.min(self.ceiling.load(Relaxed))
            .max(self.part(PERCENT_MIN))
    }

    fn part(&self, percent: u64) -> u64 {
        let all = self.ledger.limit();
        (all - OWN_BYTES.min(all / 2)) / 100 * percent
    }

    /// Publishes that one size has changed. Returns whether the member has become full by it.
    pub(crate) fn publish(&self, before: IndexSize, now: IndexSize) -> bool {
        let was_full = self.is_full();
        self.bytes
            .fetch_add(now.bytes.wrapping_sub(before.bytes), Relaxed);
        self.spare_bytes
            .fetch_add(now.spare_bytes.wrapping_sub(before.spare_bytes), Relaxed);
        let is_large = self.bytes() >= self.part(PERCENT_MIN);
        match self.ceiling.load(Relaxed) {
            u64::MAX if is_large && self.ledger.room() < self.ledger.limit() / 32 => {
                self.ceiling.store(self.bytes(), Relaxed);
            }
            ..u64::MAX if self.ledger.room() > self.ledger.limit() / 8 => {
                self.ceiling.store(u64::MAX, Relaxed);
            }
            _ => {}
        }
        !was_full && self.is_full()
    }

    /// Whether they have reached so much of their limit.
    pub(crate) fn has_reached(&self, percent: u64) -> bool {
        self.bytes() >= self.limit() / 100 * percent
    }

    pub fn is_full(&self) -> bool {
        self.bytes() >= self.limit()
    }

    /// A leader goes a little further, so that followers of its own size are full before it stops.
    pub(crate) fn is_overfull(&self) -> bool {
        self.has_reached(103) || self.is_exhausted()
    }

    /// A follower goes on while it can, since a compaction may come next in its log.
    pub(crate) fn is_exhausted(&self) -> bool {
        // Well past its limit, it keeps the room to take entries and to copy a checkpoint.
        let kept = || {
            if self.has_reached(105) {
                self.ledger.limit() / 6
            } else {
                0
            }
        };
        self.is_full() && self.ledger.room() <= kept()
    }

    /// Whether a start could load indexes of `bytes`, and would be better off for it.
    pub(crate) fn could_load(&self, bytes: u64) -> bool {
        bytes <= self.part(PERCENT_MAX + 5) && !(self.is_exhausted() && bytes >= self.limit())
    }

    /// Whether this node leads, and its quorum needs a full member that can take no entries.
    pub(crate) fn refuses_writes(&self) -> bool {
        self.refuses_writes.load(Relaxed)
    }

    /// Returns the former value.
    pub(crate) fn set_refuses_writes(&self, refuses: bool) -> bool {
        self.refuses_writes.swap(refuses, Relaxed)
    }

    /// Whether the members that have room make no quorum.
    pub(crate) fn refuses_puts(&self) -> bool {
        self.refuses_puts.load(Relaxed)
    }

    /// Returns the former value.
    pub(crate) fn set_refuses_puts(&self, refuses: bool) -> bool {
        self.refuses_puts.swap(refuses, Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::tests::{MIB, small};

    #[test]
    fn freed_index_takes_puts_although_its_memory_stays_resident() {
        let (ledger, allocated) = small();
        let index = IndexMemory::new(ledger.clone());
        let size = |mib| IndexSize {
            bytes: mib * MIB,
            spare_bytes: 0,
        };
        allocated.store(220 * MIB, Relaxed);
        assert!(
            !index.publish(size(0), size(10)),
            "requests do not make it full"
        );
        assert!(index.publish(size(10), size(120)));
        index.publish(size(120), size(110));
        assert!(!index.is_full());
        assert!(index.publish(size(110), size(120)));
        ledger.set_limit(512 * MIB, 0);
        assert!(!index.is_full());
    }
}
