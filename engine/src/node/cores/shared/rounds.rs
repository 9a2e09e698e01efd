//! When the shards of a busy leader propose their batches (protocol.md, rule 2). A batch costs as
//! much as three puts, and a put waits for all earlier revisions anyway. So the shards propose
//! together, in rounds. Between far members the rounds overlap.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::group::distance::hold_max;
use crate::node::cores::shared::flood::Flood;

/// With fewer unsettled revisions, nothing is held.
const BUSY_REVISIONS: i64 = 8;

/// Batches of this many revisions gain little by growing.
const AMPLE_REVISIONS: i64 = 16;

/// The clients of a round write again once it has settled. The next one waits for them, for 1/N of
/// the time that it took.
const LINGER_PARTS: u64 = 4;

/// While a round gathers a flood, all shards look this often whether it is still to wait.
const GATHER_POLL_NS: u64 = 1_000_000;

/// A flood that takes no revision for this long waits for something else, or changes nothing.
const GATHER_STALL_NS: u64 = 2 * GATHER_POLL_NS;

/// One per node, shared by all cores.
#[derive(Debug, Default)]
pub struct Rounds {
    round: Mutex<Round>,
    pub(crate) flood: Flood,
}

#[derive(Debug, Default)]
struct Round {
    /// Its last revision.
    last: i64,
    began_ns: u64,
    /// When the next one begins at the latest.
    due_ns: u64,
    /// To the nearest quorum.
    round_trip: Duration,
    /// The last revision that a flood was seen to take, and when.
    gathered: (i64, u64),
}

impl Round {
    /// Whether the next round lacks some of its `wanted` revisions, and they keep coming.
    fn is_gathering(&mut self, last: i64, wanted: i64, now_ns: u64) -> bool {
        if last != self.gathered.0 {
            self.gathered = (last, now_ns);
        }
        last - self.last < wanted && now_ns < self.gathered.1 + GATHER_STALL_NS
    }
}

/// Ask again after `time`, or once the revision `until` is settled.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Hold {
    pub time: Duration,
    pub until: Option<i64>,
}

impl Rounds {
    pub(crate) fn set_distance(&self, round_trip: Duration) {
        let mut round = self.round.lock().unwrap_or_else(PoisonError::into_inner);
        round.round_trip = round_trip;
    }

    /// `None` if a batch that begins with revision `first` is to be proposed now.
    pub(crate) fn hold(
        &self,
        first: i64,
        (settled, last): (i64, i64),
        shards: u16,
        now_ns: u64,
    ) -> Option<Hold> {
        let mut round = self.round.lock().unwrap_or_else(PoisonError::into_inner);
        if first <= round.last || shards == 1 {
            return None;
        }
        let until = Some(round.last).filter(|last| *last > settled);
        let (ample, flood) = (
            AMPLE_REVISIONS * i64::from(shards),
            self.flood.revisions_to_gather(),
        );
        if now_ns < round.due_ns
            && flood.is_some_and(|wanted| round.is_gathering(last, wanted.min(ample), now_ns))
        {
            let poll_ns = GATHER_POLL_NS - now_ns.saturating_sub(round.began_ns) % GATHER_POLL_NS;
            let time = Duration::from_nanos(poll_ns.min(round.due_ns - now_ns));
            return Some(Hold { time, until: None });
        }
        if until.is_none() {
            // A flood's next writes are here already.
            let is_ample = flood.is_some() || last - settled >= ample;
            let linger_ns = now_ns.saturating_sub(round.began_ns) / LINGER_PARTS;
            round.due_ns = round
                .due_ns
                .min(now_ns + if is_ample { 0 } else { linger_ns });
        }
        if now_ns < round.due_ns && last - settled >= BUSY_REVISIONS {
            let time = Duration::from_nanos(round.due_ns - now_ns);
            return Some(Hold { time, until });
        }
        *round = Round {
            last,
            began_ns: now_ns,
            due_ns: now_ns + hold_max(round.round_trip).as_nanos() as u64,
            ..*round
        };
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND_NS_MAX: u64 = 5_000_000;

    fn held(ns: u64, until: Option<i64>) -> Option<Hold> {
        let time = Duration::from_nanos(ns);
        Some(Hold { time, until })
    }

    #[test]
    fn far_members_hold_a_write_for_a_fifth_of_their_round_trip() {
        let (rounds, quorum) = (Rounds::default(), Duration::from_millis(5));

        rounds.set_distance(quorum);
        assert_eq!(rounds.hold(2, (1, 20), 16, 0), None);
        assert_eq!(rounds.hold(21, (1, 30), 16, 0), held(1_000_000, Some(20)));
    }

    #[test]
    fn few_clients_are_never_held() {
        let rounds = Rounds::default();
        for last in 10..20 {
            assert_eq!(rounds.hold(last, (last - 7, last), 16, 0), None);
        }
    }

    #[test]
    fn busy_shards_go_together_soon_after_the_last_round_has_settled() {
        let rounds = Rounds::default();
        assert_eq!(rounds.hold(2, (1, 20), 16, 0), None);
        assert_eq!(rounds.hold(20, (1, 30), 16, 0), None);
        assert_eq!(
            rounds.hold(21, (1, 30), 16, 0),
            held(ROUND_NS_MAX, Some(20))
        );
        assert_eq!(rounds.hold(21, (20, 30), 16, 400), held(100, None));
        assert_eq!(rounds.hold(31, (20, 40), 16, 480), held(20, None));
        assert_eq!(rounds.hold(21, (20, 50), 16, 500), None);
        assert_eq!(rounds.hold(31, (20, 51), 16, 501), None);
    }

    const MS: u64 = 1_000_000;

    /// Runs `test` beside a flood of 40 writes, after a round that began at 0 and ended with 20.
    fn flooded(test: impl FnOnce(&Rounds)) {
        let rounds = Rounds::default();
        let _writes = [(); 40].map(|()| rounds.flood.enter(true));
        assert_eq!(rounds.hold(2, (1, 20), 16, 0), None);
        assert_eq!(rounds.hold(21, (20, 22), 16, MS + 1), held(MS - 1, None));
        test(&rounds);
    }

    #[test]
    fn round_gathers_half_of_a_flood() {
        flooded(|rounds| {
            assert_eq!(rounds.hold(21, (20, 39), 16, 2 * MS), held(MS, None));
            assert_eq!(rounds.hold(21, (20, 40), 16, 3 * MS), None);
        });
    }

    #[test]
    fn write_of_another_client_ends_the_gathering() {
        flooded(|rounds| {
            let small = rounds.flood.enter(false);
            assert_eq!(rounds.hold(21, (20, 30), 16, 2 * MS), None);
            drop(small);
            assert_eq!(rounds.hold(31, (30, 32), 16, 3 * MS), held(MS, None));
        });
    }

    #[test]
    fn slow_or_stalled_flood_is_gathered_only_briefly() {
        flooded(|rounds| assert_eq!(rounds.hold(21, (20, 22), 16, 4 * MS), None));
        flooded(|rounds| assert_eq!(rounds.hold(21, (20, 30), 16, ROUND_NS_MAX), None));
    }

    #[test]
    fn round_that_does_not_settle_holds_the_next_only_briefly() {
        let rounds = Rounds::default();
        assert_eq!(rounds.hold(2, (1, 20), 16, 0), None);
        assert_eq!(rounds.hold(21, (1, 30), 16, ROUND_NS_MAX), None);
    }
}
