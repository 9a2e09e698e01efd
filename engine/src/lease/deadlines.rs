//! The deadlines of the leases that any core may renew.
//!
//! The leader's [`Table`](super::Table) lends a lease's deadline here, and recalls it before it
//! decides anything from it. A renewal that finds none goes to the table.

use super::stripes::Stripes;
use crate::ids::LeaseId;

pub(super) const SECOND_NS: u64 = 1_000_000_000;

/// One per node, shared by all cores.
#[derive(Debug, Default)]
pub struct Deadlines(Stripes<Lent>);

#[derive(Debug)]
struct Lent {
    ttl_s: i64,
    deadline_ns: u64,
}

impl Deadlines {
    /// Restarts the lease's TTL at `now_ns` and returns it. The caller confirms its leadership
    /// before it answers. `None` if the table has to decide: the lease is not lent, has expired, or
    /// would end sooner than before.
    pub fn renew(&self, id: LeaseId, now_ns: u64) -> Option<i64> {
        let mut stripe = self.0.of(id);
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
        Some(self.0.of(id).get(&id)?.deadline_ns)
    }

    pub(super) fn lend(&self, id: LeaseId, ttl_s: i64, deadline_ns: u64) {
        self.0.of(id).insert(id, Lent { ttl_s, deadline_ns });
    }

    /// Ends the loan, and returns the deadline that the lease has by now.
    pub(super) fn recall(&self, id: LeaseId) -> Option<u64> {
        Some(self.0.of(id).remove(&id)?.deadline_ns)
    }

    pub(super) fn clear(&self) {
        self.0.clear();
    }
}

/// `ttl_s` seconds after `from_ns`, saturating.
pub(super) fn after(from_ns: u64, ttl_s: i64) -> u64 {
    from_ns.saturating_add((ttl_s.max(0) as u64).saturating_mul(SECOND_NS))
}

#[cfg(test)]
mod tests;
