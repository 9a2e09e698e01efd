//! Derives Raft timeouts from a disk's tail latency.
//!
//! A leader blocked on its disk sends no heartbeats, and a blocked follower acknowledges none. The
//! heartbeat interval is therefore twice the p99.9 sync latency. The election timeout is ten
//! heartbeats, or twice the second-slowest sync plus two heartbeats, whichever is greater. Both are
//! rounded up and never below etcd's defaults. Network latency is not included.

use std::time::Duration;

use serde::Serialize;
use tuning::Raft;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Timeouts {
    /// Value for `--heartbeat-interval`.
    pub heartbeat_ms: u64,
    /// Value for `--election-timeout`.
    pub election_ms: u64,
    /// Whether the election timeout had to be capped at the allowed maximum.
    pub is_beyond: bool,
}

/// Derives the timeouts from the p99.9 of the syncs, and the `longest` that counts.
pub fn derive(p999: Duration, longest: Duration) -> Timeouts {
    let ms = |time: Duration| {
        u64::try_from(time.as_millis())
            .unwrap_or(u64::MAX / 8)
            .saturating_add(1)
    };
    let heartbeat = ms(p999).saturating_mul(2).next_multiple_of(50);
    let (least, most) = (Raft::default(), Raft::ELECTION_MS_MAX);
    let heartbeat = heartbeat.clamp(least.heartbeat_interval_ms, most / 10);
    let for_stall = 2 * (ms(longest).min(u64::MAX / 16) + heartbeat);
    let election = for_stall.max(10 * heartbeat).next_multiple_of(100);
    Timeouts {
        heartbeat_ms: heartbeat,
        election_ms: election.clamp(least.election_timeout_ms, most),
        is_beyond: election > most,
    }
}

#[cfg(test)]
mod tests;
