//! The leases that puts may use on a leader, and the shards that may hold their keys.

use super::stripes::Stripes;
use crate::ids::{LeaseId, ShardId, ShardMask};

/// One per node, shared by all cores. Each leader fills it anew.
#[derive(Debug, Default)]
pub struct Holders(Stripes<Entry>);

#[derive(Debug, Default)]
struct Entry {
    /// Imported keys, or those of a forced member, can name a lease that is not.
    is_granted: bool,
    shards: ShardMask,
}

impl Holders {
    pub fn clear(&self) {
        self.0.clear();
    }

    pub fn grant(&self, id: LeaseId) {
        self.0.of(id).entry(id).or_default().is_granted = true;
    }

    /// Records that `shard` has keys of the lease.
    pub fn add(&self, id: LeaseId, shard: ShardId) {
        self.0.of(id).entry(id).or_default().shards.0 |= ShardMask::of(shard).0;
    }

    /// Whether a put on `shard` may use the lease. If so, a revoke will visit that shard.
    pub fn admit(&self, id: LeaseId, shard: ShardId) -> bool {
        let mut stripe = self.0.of(id);
        let entry = stripe.get_mut(&id).filter(|entry| entry.is_granted);
        entry
            .map(|it| it.shards.0 |= ShardMask::of(shard).0)
            .is_some()
    }

    pub fn shards(&self, id: LeaseId) -> ShardMask {
        self.0
            .of(id)
            .get(&id)
            .map(|it| it.shards)
            .unwrap_or_default()
    }

    /// Ends the lease for puts, unless a shard that was not `visited` has admitted one.
    pub fn revoke(&self, id: LeaseId, visited: ShardMask) -> bool {
        let mut stripe = self.0.of(id);
        let is_covered = stripe
            .get(&id)
            .is_none_or(|it| it.shards.0 & !visited.0 == 0);
        if is_covered {
            stripe.remove(&id);
        }
        is_covered
    }
}
