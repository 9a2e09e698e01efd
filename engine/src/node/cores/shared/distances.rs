//! The member's one estimate of how far its peers and its disk are, without the time in queues.
//! Batching and the window of writes rest on it. Only speed depends on it.
//!
//! A queue of writes must never look like distance, or it would widen the window that feeds it.
//! Each member logs every write, so the bytes that this one logs during a round trip are about
//! those that were queued ahead of it. Only a sample with few of them can raise an estimate.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use crate::group::distance::RoundTrip;
use crate::ids::MemberId;

/// A sample with no more bytes ahead of it is *calm*.
const CALM_BYTES: u64 = 64 << 10;

#[derive(Debug, Default)]
pub struct Distances {
    state: Mutex<State>,
    /// The round trip to the nearest quorum, while this member leads.
    to_quorum_ns: AtomicU64,
}

#[derive(Debug, Default)]
struct State {
    peers: BTreeMap<MemberId, Peer>,
    sync: RoundTrip,
    logged_bytes: u64,
}

#[derive(Debug, Default)]
struct Peer {
    round_trip: RoundTrip,
    /// The time and [`State::logged_bytes`] at the last sample.
    sampled_at: (u64, u64),
}

impl Distances {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the time of a write of `bytes` to the log, with its sync.
    pub fn note_sync(&self, took: Duration, bytes: u64) {
        let state = &mut *self.state();
        state.logged_bytes += bytes;
        state.sync.note(took, bytes <= CALM_BYTES);
    }

    /// Takes the time of a heartbeat or a ping that `member` has just answered.
    pub fn note_round_trip(&self, member: MemberId, took: Duration, now_ns: u64) {
        let state = &mut *self.state();
        let peer = state.peers.entry(member).or_default();
        let now = (now_ns, state.logged_bytes);
        let (before_ns, before_bytes) = std::mem::replace(&mut peer.sampled_at, now);
        let interval = Duration::from_nanos(now_ns.saturating_sub(before_ns)).max(took);
        let logged = u128::from(state.logged_bytes - before_bytes);
        let is_calm = logged * took.as_nanos() <= u128::from(CALM_BYTES) * interval.as_nanos();
        peer.round_trip.note(took, is_calm);
    }

    pub fn to_peer(&self, member: MemberId) -> Option<Duration> {
        self.state().peers.get(&member)?.round_trip.get()
    }

    pub(crate) fn set_to_quorum(&self, round_trip: Duration) {
        self.to_quorum_ns
            .store(round_trip.as_nanos() as u64, Relaxed);
    }

    /// The round trip to the nearest quorum. Only the leader knows it.
    pub(crate) fn to_quorum(&self) -> Duration {
        Duration::from_nanos(self.to_quorum_ns.load(Relaxed))
    }

    /// What a write takes if it meets no queue. `other_leader` is `None` at the leader. From a
    /// follower the write travels to the leader, whose quorum is about as far away again.
    pub fn write_latency(&self, other_leader: Option<MemberId>) -> Duration {
        let links = match other_leader {
            Some(leader) => 2 * self.to_peer(leader).unwrap_or_default(),
            None => self.to_quorum(),
        };
        links + self.state().sync.get().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const PEER: MemberId = MemberId(2);

    /// Answers a heartbeat every 100 ms for an hour from `start_s` on, while the log takes so many
    /// bytes a second.
    fn hour(distances: &Distances, start_s: u64, round_trip: Duration, bytes_per_s: u64) {
        for beat in 0..36_000 {
            let now_ns = (10 * start_s + beat) * 100_000_000;
            distances.note_sync(MS + MS * (bytes_per_s >> 20) as u32, bytes_per_s / 10);
            distances.note_round_trip(PEER, round_trip, now_ns);
        }
    }

    #[test]
    fn queue_of_writes_is_never_taken_for_distance_but_a_longer_route_is() {
        let distances = Distances::default();
        hour(&distances, 0, 2 * MS, 100_000);
        assert_eq!(distances.write_latency(Some(PEER)), 5 * MS);
        hour(&distances, 3600, 100 * MS, 12_000_000);
        assert_eq!(distances.write_latency(Some(PEER)), 5 * MS);
        hour(&distances, 7200, 20 * MS, 100_000);
        assert_eq!(distances.write_latency(Some(PEER)), 41 * MS);
    }

    #[test]
    fn member_that_starts_within_a_flood_knows_no_distance() {
        let distances = Distances::default();
        hour(&distances, 0, 100 * MS, 12_000_000);
        assert_eq!(distances.write_latency(Some(PEER)), Duration::ZERO);
    }
}
