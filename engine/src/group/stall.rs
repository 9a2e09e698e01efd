//! Notices that a leader holds its group's writes up. It looks at the log once a tick, so no wait
//! on the write path needs a timer of its own.

use std::cell::Cell;
use std::time::Duration;

use super::Timing;

/// A local disk may lag a quorum's by half an election timeout, and at least by this long, which is
/// well above the latency spikes of a healthy disk.
const SLOW_DISK_MIN: Duration = Duration::from_millis(500);

/// Election timeouts for which entries may fail to commit: if no quorum answers heartbeats, and
/// otherwise.
const UNREACHABLE_TIMEOUTS: u32 = 2;
const UNCOMMITTED_TIMEOUTS: u32 = 30;

/// Election timeouts for which a core's entries may go unacknowledged, and the bytes of the largest
/// one that add another. The slowest usable link takes 30 for the largest batch.
const UNACKNOWLEDGED_TIMEOUTS: u32 = 3;
const BYTES_PER_TIMEOUT: usize = 160 << 10;

/// Why another member should lead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stall {
    /// No quorum stores the entries.
    Uncommitted,
    /// No member acknowledges any entry of the core, although they may answer heartbeats.
    Unacknowledged,
    /// The others have stored entries long before this member's disk has.
    SlowDisk,
    /// The shard takes no writes, and makes no headway with those it has.
    Blocked,
}

/// Numbers of entries in a leader's log.
#[derive(Clone, Copy, Default)]
pub(super) struct Lengths {
    pub logged: u64,
    pub durable: u64,
    pub committed: u64,
    pub applied: u64,
}

/// Counts the ticks for which a position has stood still although it should move.
#[derive(Default)]
pub(super) struct Standstill(Cell<(u64, u32)>);

impl Standstill {
    pub fn tick(&self, position: u64, should_move: bool) -> u32 {
        let ticks = match self.0.get() {
            (before, ticks) if should_move && before == position => ticks.saturating_add(1),
            _ => 0,
        };
        self.0.set((position, ticks));
        ticks
    }
}

#[derive(Default)]
pub(super) struct StallWatch {
    commit: Standstill,
    /// Its position is the commit that the disk has yet to reach.
    disk: Standstill,
    apply: Standstill,
}

impl StallWatch {
    /// `unreachable` is called if entries wait for their commit, and gives the time since a quorum
    /// last answered.
    pub fn tick(
        &self,
        timing: Timing,
        log: Lengths,
        is_blocked: bool,
        unreachable: impl FnOnce() -> Duration,
    ) -> Option<Stall> {
        let (timeout, tick) = (timing.election(), timing.heartbeat());
        let uncommitted = tick * self.commit.tick(log.committed, log.committed < log.logged);
        let blocked = tick * self.apply.tick(log.applied, is_blocked);
        let owed = Some(self.disk.0.get().0)
            .filter(|owed| (log.durable + 1..=log.committed).contains(owed));
        let lag = tick
            * self
                .disk
                .tick(owed.unwrap_or(log.committed), owed.is_some());
        let is_cut_off = uncommitted >= 2 * tick
            && uncommitted.min(unreachable()) > UNREACHABLE_TIMEOUTS * timeout;
        if is_cut_off || uncommitted > UNCOMMITTED_TIMEOUTS * timeout {
            Some(Stall::Uncommitted)
        } else if blocked > timing.hung() {
            Some(Stall::Blocked)
        } else {
            (lag >= SLOW_DISK_MIN.max(timeout / 2)).then_some(Stall::SlowDisk)
        }
    }
}

/// How far a group's entries have reached the other members.
#[derive(Clone, Copy, Default)]
pub struct Delivery {
    /// Changes with each commit and, while an entry waits, with each acknowledgement.
    pub(super) progress: u64,
    /// The size of the largest entry that only waits for them.
    pub(super) waiting_bytes: Option<usize>,
}

/// Notices that a core's connections for entries are stalled. Its groups share them, so one group
/// alone cannot tell that from waiting behind the others on a slow link.
#[derive(Default)]
pub struct DeliveryWatch(Standstill);

impl DeliveryWatch {
    pub fn tick(&self, timing: Timing, groups: impl Iterator<Item = Delivery>) -> Option<Stall> {
        let all = groups.fold(Delivery::default(), |all, group| Delivery {
            progress: all.progress + group.progress,
            waiting_bytes: all.waiting_bytes.max(group.waiting_bytes),
        });
        let silence = timing.heartbeat() * self.0.tick(all.progress, all.waiting_bytes.is_some());
        let timeouts = UNACKNOWLEDGED_TIMEOUTS + (all.waiting_bytes? / BYTES_PER_TIMEOUT) as u32;
        (silence > timeouts * timing.election()).then_some(Stall::Unacknowledged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMING: Timing = Timing {
        heartbeat_ms: 100,
        election_ms: 1000,
    };

    /// The first stall within 40 s, and its tick. `log` gives the logged, durable and committed
    /// entries at each tick.
    fn first_stall(
        log: impl Fn(u64) -> [u64; 3],
        is_blocked: bool,
        unreachable: Duration,
    ) -> Option<(u64, Stall)> {
        let watch = StallWatch::default();
        (0..400).find_map(|tick| {
            let [logged, durable, committed] = log(tick);
            let log = Lengths {
                logged,
                durable,
                committed,
                applied: committed,
            };
            Some((tick, watch.tick(TIMING, log, is_blocked, || unreachable)?))
        })
    }

    #[test]
    fn a_disk_is_slow_by_its_delay_even_while_it_moves() {
        let behind = |by| move |tick| [tick + 20, tick + 20 - by, tick + 20];
        assert_eq!(first_stall(behind(3), false, Duration::ZERO), None);
        let found = first_stall(behind(9), false, Duration::ZERO);
        assert_eq!(found, Some((5, Stall::SlowDisk)));
    }

    #[test]
    fn a_quorum_that_answers_has_longer_to_store_entries() {
        let stuck = |unreachable| first_stall(|_| [2, 2, 1], false, unreachable);
        assert_eq!(stuck(Duration::MAX), Some((21, Stall::Uncommitted)));
        assert_eq!(stuck(Duration::ZERO), Some((301, Stall::Uncommitted)));
    }

    #[test]
    fn a_small_entry_may_wait_behind_another_groups_large_or_moving_ones() {
        let first = |other: fn(u64) -> (u64, Option<usize>)| {
            let watch = DeliveryWatch::default();
            (0..400).find(|tick| {
                let groups =
                    [(0, Some(10)), other(*tick)].map(|(progress, waiting_bytes)| Delivery {
                        progress,
                        waiting_bytes,
                    });
                watch.tick(TIMING, groups.into_iter()).is_some()
            })
        };
        assert_eq!(first(|_| (1, None)), Some(31));
        assert_eq!(first(|_| (1, Some(4 << 20))), Some(281));
        assert_eq!(first(|tick| (tick / 20, None)), None);
    }

    #[test]
    fn a_full_shard_stalls_only_if_it_applies_nothing() {
        assert_eq!(first_stall(|tick| [tick; 3], true, Duration::ZERO), None);
        let found = first_stall(|_| [1; 3], true, Duration::ZERO);
        assert_eq!(found, Some((101, Stall::Blocked)));
    }
}
