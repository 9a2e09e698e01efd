//! The deadlines of the leases that any core may renew.
//!
//! The leader's [`Table`](super::Table) lends a lease's deadline here, and recalls it before it
//! decides anything from it. A renewal that finds none goes to the table.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::ids::LeaseId;

pub(super) const SECOND_NS: u64 = 1_000_000_000;

/// There are 2^N locks, so that cores seldom wait for each other.
const STRIPE_BITS: u32 = 8;

/// One per node, shared by all cores.
#[derive(Debug)]
pub struct Deadlines(Box<[Stripe]>);

#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe(Mutex<BTreeMap<LeaseId, Lent>>);

#[derive(Debug)]
struct Lent {
    ttl_s: i64,
    deadline_ns: u64,
}

impl Default for Deadlines {
    fn default() -> Self {
        Self((0..1 << STRIPE_BITS).map(|_| Stripe::default()).collect())
    }
}

impl Stripe {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<LeaseId, Lent>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Deadlines {
    /// Restarts the lease's TTL at `now_ns` and returns it. The caller must have confirmed its
    /// leadership. `None` if the table has to decide: the lease is not lent, has expired, or would
    /// end sooner than before.
    pub fn renew(&self, id: LeaseId, now_ns: u64) -> Option<i64> {
        let mut stripe = self.stripe(id);
        let lent = stripe.get_mut(&id)?;
        let deadline_ns = after(now_ns, lent.ttl_s);
        if lent.deadline_ns <= now_ns || deadline_ns < lent.deadline_ns {
            return None;
        }
        lent.deadline_ns = deadline_ns;
        Some(lent.ttl_s)
    }

    /// The lease's deadline, if it is lent.
    pub fn get(&self, id: LeaseId) -> Option<u64> {
        Some(self.stripe(id).get(&id)?.deadline_ns)
    }

    pub(super) fn lend(&self, id: LeaseId, ttl_s: i64, deadline_ns: u64) {
        self.stripe(id).insert(id, Lent { ttl_s, deadline_ns });
    }

    /// Ends the loan, and returns the deadline that the lease has by now.
    pub(super) fn recall(&self, id: LeaseId) -> Option<u64> {
        Some(self.stripe(id).remove(&id)?.deadline_ns)
    }

    pub(super) fn clear(&self) {
        self.0.iter().for_each(|stripe| stripe.lock().clear());
    }

    fn stripe(&self, id: LeaseId) -> MutexGuard<'_, BTreeMap<LeaseId, Lent>> {
        // Clients may choose ids that differ in any bits.
        let mixed = (id.0 as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0[(mixed >> (u64::BITS - STRIPE_BITS)) as usize].lock()
    }
}

/// `ttl_s` seconds after `from_ns`, saturating.
pub(super) fn after(from_ns: u64, ttl_s: i64) -> u64 {
    from_ns.saturating_add((ttl_s.max(0) as u64).saturating_mul(SECOND_NS))
}

#[cfg(test)]
mod tests;
