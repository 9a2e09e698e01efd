//! Decides when a member without a leader campaigns.
//!
//! A candidate that suspected its leader wrongly can raise the term and yet lose, because the other
//! members hear that leader again. The deposed leader therefore campaigns soon if it hears of no
//! winner, and its own followers do not wait for its lease.

use std::time::Duration;

use crate::env::raft_runtime::Instant;
use crate::group::Timing;
use crate::group::raft::{Ballot, NOBODY};

/// What restarts the timer when it changes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Seen {
    pub ballot: Ballot,
    /// The ballot is not durable yet.
    pub is_voting: bool,
    /// This member campaigns, and another has refused it.
    pub is_refused: bool,
    /// The last word from a leader.
    pub heard_at: Option<Instant>,
}

pub(super) struct ElectionTimer {
    timing: Timing,
    seen: Option<Seen>,
    pub due: Instant,
    /// The timer has waited a little longer after a stall of this core.
    has_waited: bool,
    /// The longest pause after a split vote. It doubles, since the other voters may just be slow.
    backoff: Duration,
    /// Stands for the election timeout until the next campaign or the next leader.
    short_timeout: Option<Duration>,
}

impl ElectionTimer {
    /// With `seen`, the timer has run out unless something changes.
    pub fn new(timing: Timing, seen: Option<Seen>, now: Instant) -> Self {
        Self {
            timing,
            seen,
            due: now,
            has_waited: false,
            backoff: timing.heartbeat(),
            short_timeout: None,
        }
    }

    /// Runs out at `due`, unless there is a candidate or a leader before.
    pub fn restart(&mut self, seen: Seen, due: Instant) {
        *self = Self::new(self.timing, Some(seen), due);
    }

    /// Runs out after `timeout` without a leader, once.
    pub fn shorten(&mut self, timeout: Duration) {
        (self.seen, self.short_timeout) = (None, Some(timeout));
    }

    /// Returns whether to campaign now. `random` spreads the members' timeouts.
    pub fn poll(&mut self, seen: Seen, now: Instant, random: u64) -> bool {
        let (timeout, heartbeat) = (self.timing.election(), self.timing.heartbeat());
        let jitter = Duration::from_micros(random % (timeout.as_micros() as u64 / 4).max(1));
        let before = self.seen.replace(seen);
        // A resigning leader votes for nobody, so there is no candidate to wait for.
        let is_vacant = seen.ballot.leader_id.member == NOBODY
            && before.is_some_and(|before| before.heard_at == seen.heard_at);
        if before != Some(seen) && !is_vacant {
            let vote = |it: Seen| (it.ballot, it.is_voting);
            let since = seen
                .heard_at
                .filter(|_| before.map(vote) == Some(vote(seen)));
            self.due = since.unwrap_or(now) + timeout + jitter;
            self.has_waited = false;
            if seen.ballot.committed {
                (self.backoff, self.short_timeout) = (heartbeat, None);
            } else if let Some(short) = self.short_timeout.filter(|_| !seen.is_voting) {
                self.due = now + short.min(timeout);
            } else if seen.is_refused && self.backoff < timeout {
                // The pre-vote protects a rival that has won meanwhile.
                self.due = now + self.backoff * (25 + (random % 76) as u32) / 100;
                self.backoff *= 2;
            }
        }
        if now > self.due + heartbeat && !std::mem::replace(&mut self.has_waited, true) {
            // This core was stalled, and heartbeats may be waiting to be read.
            self.due = now + heartbeat;
        } else if now >= self.due {
            self.short_timeout = None;
            // Try again sooner, since there is no leader to disrupt.
            self.due = now + timeout / 4 + jitter;
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::MemberId;

    fn at(ms: u64) -> Instant {
        Instant::default() + Duration::from_millis(ms)
    }

    fn following() -> (ElectionTimer, Seen) {
        let timing = Timing {
            heartbeat_ms: 100,
            election_ms: 1000,
        };
        let seen = Seen {
            ballot: Ballot::new_committed(1, MemberId(7)),
            is_voting: false,
            is_refused: false,
            heard_at: Some(at(0)),
        };
        let mut timer = ElectionTimer::new(timing, None, at(0));
        assert!(!timer.poll(seen, at(0), 0));
        (timer, seen)
    }

    #[test]
    fn the_timeout_counts_from_the_last_heartbeat() {
        let (mut timer, mut seen) = following();
        seen.heard_at = Some(at(400));
        assert!(!timer.poll(seen, at(1000), 0));
        assert!(timer.poll(seen, at(1400), 0));
    }

    #[test]
    fn a_vote_has_a_whole_timeout_once_it_is_durable() {
        let (mut timer, mut seen) = following();
        (seen.ballot, seen.is_voting) = (Ballot::new(2, MemberId(8)), true);
        assert!(!timer.poll(seen, at(900), 0));
        seen.is_voting = false;
        assert!(!timer.poll(seen, at(1700), 0));
        assert_eq!(timer.due, at(2700));
    }

    #[test]
    fn a_split_vote_is_repeated_soon_and_then_ever_later() {
        let (mut timer, mut seen) = following();
        seen.is_refused = true;
        for (term, pause_ms) in (2..).zip([25, 50, 100, 200, 1000]) {
            seen.ballot = Ballot::new(term, MemberId(8));
            assert!(!timer.poll(seen, at(0), 0));
            assert_eq!(timer.due, at(pause_ms));
        }
    }

    #[test]
    fn a_term_without_a_candidate_delays_no_campaign() {
        let (mut timer, mut seen) = following();
        seen.ballot = Ballot::new(2, NOBODY);
        assert!(!timer.poll(seen, at(900), 0));
        assert!(timer.poll(seen, at(1000), 0));
    }

    #[test]
    fn a_stalled_core_reads_its_messages_before_it_campaigns() {
        let (mut timer, seen) = following();
        assert!(!timer.poll(seen, at(5000), 0));
        assert!(timer.poll(seen, at(5100), 0));
    }
}
