//! Tracks which of a shard's keys are attached to which lease. The shard uses it for puts, deletes
//! and revokes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::ids::LeaseId;

/// A two-way map between keys and leases. A key has at most one lease.
#[derive(Clone, Debug, Default)]
pub struct Attachments {
    lease_of: BTreeMap<Bytes, LeaseId>,
    keys_of: BTreeSet<(LeaseId, Bytes)>,
}

impl Attachments {
    /// Attaches a key to a lease, and detaches it from its former one. Costs O(log n).
    pub fn attach(&mut self, key: Bytes, lease: LeaseId) {
        debug_assert_ne!(lease, LeaseId(0), "lease ID must not be 0");
        if let Some(former) = self.lease_of.insert(key.clone(), lease) {
            if former == lease {
                return;
            }
            self.keys_of.remove(&(former, key.clone()));
        }
        self.keys_of.insert((lease, key));
    }

    /// Detaches a key and returns its lease, if it had one. Costs O(log n).
    pub fn detach(&mut self, key: &[u8]) -> Option<LeaseId> {
        let (key, lease) = self.lease_of.remove_entry(key)?;
        self.keys_of.remove(&(lease, key));
        Some(lease)
    }

    pub fn lease(&self, key: &[u8]) -> Option<LeaseId> {
        self.lease_of.get(key).copied()
    }

    /// The keys of a lease in ascending order, which is the order in which a revoke deletes them.
    pub fn keys(&self, lease: LeaseId) -> impl Iterator<Item = &Bytes> {
        let begin = (lease, Bytes::new());
        self.keys_of
            .range(begin..)
            .take_while(move |(of, _)| *of == lease)
            .map(|(_, key)| key)
    }

    /// The leases that have keys, in ascending order.
    pub fn leases(&self) -> impl Iterator<Item = LeaseId> {
        let first_from =
            |id: i64| Some(self.keys_of.range((LeaseId(id), Bytes::new())..).next()?.0);
        std::iter::successors(first_from(i64::MIN), move |last| {
            first_from(last.0.checked_add(1)?)
        })
    }

    pub fn len(&self) -> usize {
        self.lease_of.len()
    }

    pub fn is_empty(&self) -> bool {
        self.lease_of.is_empty()
    }
}
