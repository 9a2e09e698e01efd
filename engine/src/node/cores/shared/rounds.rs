//! When the shards of a busy leader propose their batches (protocol.md, rule 2). A batch costs as
//! much as three puts, and a put waits for all earlier revisions anyway. So the shards propose
//! together, in rounds. Between far members the rounds overlap.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::group::distance::{FAR, hold_max};

/// With fewer unsettled revisions, nothing is held.
const BUSY_REVISIONS: i64 = 8;

/// Batches of this many revisions gain little by growing.
const AMPLE_REVISIONS: i64 = 16;

/// The same between near members, each of which pays for a batch.
const NEAR_AMPLE_REVISIONS: i64 = 64;

/// The clients of a round write again once it has settled. The next one waits for them, for 1/N of
/// the time that it took.
const LINGER_PARTS: u64 = 4;

/// How long a round holds the next between near members. It takes so long only if the CPUs or disks
/// are saturated, and a further round would cost them more.
const NEAR_HOLD_MAX: Duration = Duration::from_millis(20);

/// One per node, shared by all cores.
#[derive(Debug, Default)]
pub struct Rounds {
    round: Mutex<Round>,
}

#[derive(Debug, Default)]
struct Round {
    /// Its last revision.
    last: i64,
    began_ns: u64,
    /// When the next one begins at the latest.
    due_ns: u64,
}

/// Ask again after `time`, or once the revision `until` is settled.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    pub time: Duration,
    pub until: Option<i64>,
}

impl Rounds {
    /// `None` if a batch that begins with revision `first` is to be proposed now. `round_trip` is
    /// that to the nearest quorum, unless the member is alone. The batch begins no round before
    /// `delay_end_ns`.
    pub(crate) fn hold(
        &self,
        first: i64,
        (settled, last): (i64, i64),
        (shards, round_trip): (u16, Option<Duration>),
        (now_ns, delay_end_ns): (u64, u64),
    ) -> Option<Hold> {
        let mut round = self.round.lock().unwrap_or_else(PoisonError::into_inner);
        if first <= round.last && shards > 1 {
            return None;
        }
        let (ample, longest) = match round_trip {
            Some(near) if near < FAR => (NEAR_AMPLE_REVISIONS, NEAR_HOLD_MAX),
            _ => (AMPLE_REVISIONS, hold_max(round_trip.unwrap_or_default())),
        };
        let until = Some(round.last).filter(|last| *last > settled);
        if until.is_none() {
            let is_ample = last - settled >= ample * i64::from(shards);
            let linger_ns = now_ns.saturating_sub(round.began_ns) / LINGER_PARTS;
            round.due_ns = round
                .due_ns
                .min(now_ns + if is_ample { 0 } else { linger_ns });
        }
        let is_busy = shards > 1 && last - settled >= BUSY_REVISIONS;
        let end_ns = delay_end_ns.max(u64::from(is_busy) * round.due_ns);
        if now_ns < end_ns {
            let time = Duration::from_nanos(end_ns - now_ns);
            return Some(Hold { time, until });
        }
        *round = Round {
            last,
            began_ns: now_ns,
            due_ns: now_ns + longest.as_nanos() as u64,
        };
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_NS_MAX: u64 = 20_000_000;
    const NEAR: (u16, Option<Duration>) = (16, Some(Duration::ZERO));

    fn held(ns: u64, until: Option<i64>) -> Option<Hold> {
        let time = Duration::from_nanos(ns);
        Some(Hold { time, until })
    }

    #[test]
    fn far_members_hold_a_write_for_a_fifth_of_their_round_trip() {
        let (rounds, far) = (Rounds::default(), (16, Some(Duration::from_millis(5))));
        assert_eq!(rounds.hold(2, (1, 20), far, (0, 0)), None);
        assert_eq!(
            rounds.hold(21, (1, 30), far, (0, 0)),
            held(1_000_000, Some(20))
        );
    }

    #[test]
    fn few_clients_are_never_held() {
        let rounds = Rounds::default();
        for last in 10..20 {
            assert_eq!(rounds.hold(last, (last - 7, last), NEAR, (0, 0)), None);
        }
    }

    #[test]
    fn busy_shards_go_together_soon_after_the_last_round_has_settled() {
        let rounds = Rounds::default();
        assert_eq!(rounds.hold(2, (1, 20), NEAR, (0, 0)), None);
        assert_eq!(rounds.hold(20, (1, 30), NEAR, (0, 0)), None);
        assert_eq!(
            rounds.hold(21, (1, 30), NEAR, (0, 0)),
            held(ROUND_NS_MAX, Some(20))
        );
        assert_eq!(rounds.hold(21, (20, 30), NEAR, (400, 0)), held(100, None));
        assert_eq!(rounds.hold(31, (20, 40), NEAR, (480, 0)), held(20, None));
        assert_eq!(rounds.hold(21, (20, 50), NEAR, (500, 0)), None);
        assert_eq!(rounds.hold(31, (20, 51), NEAR, (501, 0)), None);
    }

    #[test]
    fn only_near_members_wait_for_more_than_sixteen_writes_a_shard() {
        for (distance, hold) in [(NEAR, held(100, None)), ((16, None), None)] {
            let rounds = Rounds::default();
            assert_eq!(rounds.hold(2, (1, 20), distance, (0, 0)), None);
            assert_eq!(
                rounds.hold(21, (20, 20 + 16 * 16), distance, (400, 0)),
                hold
            );
        }
    }

    #[test]
    fn delay_of_a_slow_disk_runs_beside_the_wait_for_the_round() {
        let rounds = Rounds::default();
        assert_eq!(rounds.hold(2, (1, 20), NEAR, (0, 0)), None);
        assert_eq!(
            rounds.hold(21, (20, 30), NEAR, (400, 1400)),
            held(1000, None)
        );
        assert_eq!(rounds.hold(21, (20, 40), NEAR, (1400, 1400)), None);
        assert_eq!(rounds.hold(31, (20, 40), NEAR, (1400, 1500)), None);
    }

    #[test]
    fn round_that_does_not_settle_holds_the_next_only_briefly() {
        let rounds = Rounds::default();
        assert_eq!(rounds.hold(2, (1, 20), NEAR, (0, 0)), None);
        assert_eq!(rounds.hold(21, (1, 30), NEAR, (ROUND_NS_MAX, 0)), None);
    }
}
