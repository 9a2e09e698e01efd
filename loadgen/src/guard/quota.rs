//! Finds the store's quota and decides how much of it a run may use.

use proto::etcdserverpb as pb;

use super::Scope;
use crate::client::{Options, metrics};
use crate::judge::{Doubt, Verdict};
use crate::report::number;

/// The quota of a server that was started without `--quota-backend-bytes`.
pub const DEFAULT_BYTES: u64 = 2 << 30;
/// Stands for no quota. Small enough to add to and to multiply.
pub const UNLIMITED: u64 = 1 << 56;

/// What a deletion adds to the store besides the key.
const TOMBSTONE_BYTES: u64 = 64;

/// The quota to advise for a store: twice its size, rounded up to 256 MiB.
pub fn quota_for(store_bytes: f64) -> f64 {
    let step = f64::from(256 << 20);
    (2.0 * store_bytes / step).ceil() * step
}

/// A lack of room, which is known before anything is written.
#[derive(Clone, Debug)]
pub struct Shortage {
    /// Missed if the data exceeds the quota, and inconclusive if only the run's share of it.
    pub verdict: Verdict,
    /// Names the quota that is needed.
    pub text: String,
}

/// The store as its fullest member reports it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub bytes: u64,
    /// Without the space that compactions have freed.
    pub in_use_bytes: u64,
    pub has_alarm: bool,
}

impl Usage {
    /// `None` if no server answered.
    pub fn of<'a>(statuses: impl Iterator<Item = &'a pb::StatusResponse>) -> Option<Usage> {
        let one = |status: &pb::StatusResponse| Usage {
            bytes: status.db_size.unsigned_abs(),
            in_use_bytes: status.db_size_in_use.unsigned_abs(),
            has_alarm: status.errors.iter().any(|text| text.contains("NOSPACE")),
        };
        statuses.map(one).reduce(|a, b| Usage {
            bytes: a.bytes.max(b.bytes),
            in_use_bytes: a.in_use_bytes.max(b.in_use_bytes),
            has_alarm: a.has_alarm || b.has_alarm,
        })
    }
}

/// Reads a value of `--quota-backend-bytes`. `None` for 0, which says nothing.
pub fn bytes(value: i64) -> Option<u64> {
    match value {
        0 => None,
        ..0 => Some(UNLIMITED),
        _ => Some(value.unsigned_abs().min(UNLIMITED)),
    }
}

/// The quota of endpoint `number`. Before 3.6, etcd has it only among its metrics.
pub async fn reported(
    options: &Options,
    number: usize,
    status: &pb::StatusResponse,
) -> Option<u64> {
    if let Some(quota) = bytes(status.db_size_quota) {
        return Some(quota);
    }
    let gauge = metrics::gauge(options, number, "etcd_server_quota_backend_bytes");
    bytes(gauge.await? as i64)
}

/// Sizes of the store that bound a run, each counting what its cleanup will add.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub quota: u64,
    /// The run stops at this size.
    pub stop: u64,
    /// Writes wait if they could take the store beyond this size.
    ceiling: u64,
}

impl Limits {
    /// For a store of `size` bytes. If it `is_shared`, the run's history stays until the owner
    /// compacts it, so the run takes only half of the room.
    pub fn new(quota: u64, size: u64, is_shared: bool) -> Limits {
        let most = quota / 10 * 8;
        let stop = match is_shared {
            true => most.min(size.midpoint(most)),
            false => most,
        };
        Limits {
            quota,
            stop,
            ceiling: stop + quota / 10,
        }
    }

    /// Whether there is too little room for `what`, which takes `store` bytes beside the `foreign`.
    /// The advised quota also suits a store of `planned` bytes.
    pub fn shortage(
        self,
        what: &str,
        [store, planned]: [u64; 2],
        foreign: u64,
        scope: &Scope,
    ) -> Option<Shortage> {
        let own = store + cleanup_bytes(scope, store);
        if foreign + own < self.stop {
            return None;
        }
        let for_run = if foreign > 0 { foreign + 2 * own } else { own };
        let needed = quota_for(store.max(planned).max(for_run / 10 * 7) as f64) as u64;
        let verdict = match store > self.quota {
            true => Verdict::Missed,
            false => Verdict::Inconclusive(Doubt::Quota),
        };
        let alone = quota_for(store.max(planned) as f64) as u64;
        let [quota, store, shown] = [self.quota, store, needed].map(number::bytes);
        let mut text = format!(
            "the quota of {quota} leaves too little room for {what} (about {store}); give the \
             server a quota of {shown}, with --quota-backend-bytes={needed}"
        );
        if foreign > 0 && alone < needed {
            text += &format!(
                ". A run takes only half of the room beside other keys; without those, {} will do",
                number::bytes(alone)
            );
        }
        Some(Shortage { verdict, text })
    }

    /// What a generator may write before it has seen a size newer than `size`.
    pub fn room(self, size: u64, scope: &Scope) -> u64 {
        let room = self.ceiling.saturating_sub(size);
        // While one is paused, the others may fill the store up to `stop`. What all of them
        // hold must still fit then.
        let part = scope.part.as_ref();
        part.map_or(room, |part| room.min(self.quota / 5) / part.generators)
    }
}

/// An upper estimate of what deleting the run's keys adds to the store, if they are among `bytes`.
pub fn cleanup_bytes(scope: &Scope, bytes: u64) -> u64 {
    let tombstone = scope.key_bytes + TOMBSTONE_BYTES;
    let keys = bytes / (tombstone + scope.value_bytes);
    keys.min(scope.keys) * tombstone
}
