//! The lease table's expiry queue.
//!
//! Each lease has one entry, at or before its deadline. A renewal moves only the deadline, and an
//! entry that comes due early is requeued at the current deadline. So renewals do not touch the
//! queue, and a continuously renewed lease costs one requeue per TTL.

use std::collections::BTreeSet;

use crate::ids::LeaseId;

/// Maximum rate at which expired leases are returned for revocation, as in etcd.
pub(super) const REVOKES_PER_S: usize = 1000;
/// Length of a rate-limiting window, as in etcd.
const WINDOW_NS: u64 = 500_000_000;
const WINDOW_REVOKES: usize = REVOKES_PER_S / 2;
/// An expired lease that is still not revoked after this long is returned again, as in etcd.
pub(super) const RETRY_NS: u64 = 3_000_000_000;

/// Leases ordered by the time of their next expiry check.
#[derive(Debug, Default)]
pub(super) struct Expiry {
    entries: BTreeSet<(u64, LeaseId)>,
    /// Start of the current window.
    window_ns: u64,
    /// Leases returned for revocation in the current window.
    offered: usize,
}

impl Expiry {
    pub(super) fn add(&mut self, at_ns: u64, lease: LeaseId) {
        self.entries.insert((at_ns, lease));
    }

    pub(super) fn remove(&mut self, at_ns: u64, lease: LeaseId) {
        self.entries.remove(&(at_ns, lease));
    }

    pub(super) fn first(&self) -> Option<(u64, LeaseId)> {
        self.entries.first().copied()
    }

    pub(super) fn refill(&mut self, entries: impl Iterator<Item = (u64, LeaseId)>) {
        self.entries = entries.collect();
    }

    /// How many more leases the rate limit allows to be revoked now.
    pub(super) fn allowance(&mut self, now_ns: u64) -> usize {
        if now_ns >= self.window_ns + WINDOW_NS {
            self.window_ns = now_ns;
            self.offered = 0;
        }
        WINDOW_REVOKES - self.offered
    }

    pub(super) fn note_offer(&mut self) {
        self.offered += 1;
    }

    /// The end of the current window, if its allowance is used up.
    #[cfg(test)]
    pub(super) fn pause_ends_ns(&self) -> Option<u64> {
        (self.offered >= WINDOW_REVOKES).then_some(self.window_ns + WINDOW_NS)
    }
}
