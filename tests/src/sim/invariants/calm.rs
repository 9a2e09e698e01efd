//! A cluster returns to calm: no state outlasts the disturbance that has caused it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use engine::error::Error;
use engine::ids::MemberId;

/// Once a disturbance and its elections are over, every member writes again within this time.
const RESUMES_WITHIN: Duration = Duration::from_millis(500);

/// A member learns that its disk works again when the first write has completed.
pub const NOTICES_WITHIN: Duration = Duration::from_millis(20);

/// This long after a disturbance, nothing is left of it.
pub const CALM_AFTER: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Put,
    List,
}

/// A call of a steady load.
#[derive(Clone, Debug)]
pub struct Call {
    pub member: MemberId,
    pub kind: Kind,
    pub time: Range<Duration>,
    /// The pages that its member has read meanwhile, if it is a list. [`Error::Timeout`] stands for
    /// every unknown outcome.
    pub outcome: Result<usize, Error>,
}

/// The calls before, during and after one disturbance.
#[derive(Clone, Debug)]
pub struct Episode {
    pub calls: Vec<Call>,
    pub disturbed: Range<Duration>,
    /// When a leader last took office.
    pub elected_at: Duration,
}

impl Episode {
    pub fn check(&self) -> Result<(), String> {
        self.check_failures()?;
        self.check_resumption()?;
        self.check_costs()
    }

    fn resumed_by(&self) -> Duration {
        self.disturbed.end.max(self.elected_at) + RESUMES_WITHIN
    }

    /// A call may be lost with its leader, or run out of time while the backlog is worked off.
    fn check_failures(&self) -> Result<(), String> {
        let end = self.disturbed.end;
        for call in &self.calls {
            let Err(error) = &call.outcome else { continue };
            let excused_until = match error {
                Error::Timeout => self.resumed_by().min(end + CALM_AFTER),
                Error::Behind(_) => end + NOTICES_WITHIN,
                _ => end,
            };
            if call.time.end > excused_until {
                return Err(format!(
                    "a {:?} at node {} failed {:?} after the end, at an age of {:?}: {error}",
                    call.kind,
                    call.member,
                    call.time.end - end,
                    call.time.end - call.time.start,
                ));
            }
        }
        Ok(())
    }

    fn check_resumption(&self) -> Result<(), String> {
        let in_time = self.resumed_by() - RESUMES_WITHIN..self.resumed_by();
        for member in BTreeSet::from_iter(self.calls.iter().map(|it| it.member)) {
            let mut puts = self.successes(Kind::Put).filter(|it| it.member == member);
            if !puts.any(|it| in_time.contains(&it.time.end)) {
                return Err(format!("writes did not resume in time at node {member}"));
            }
        }
        Ok(())
    }

    fn check_costs(&self) -> Result<(), String> {
        let phases = |kind| {
            let before = |it: &&Call| it.time.end < self.disturbed.start;
            let after = |it: &&Call| it.time.start > self.disturbed.end + CALM_AFTER;
            [
                Vec::from_iter(self.successes(kind).filter(before)),
                Vec::from_iter(self.successes(kind).filter(after)),
            ]
        };
        for kind in [Kind::Put, Kind::List] {
            let [before, after] = phases(kind).map(|calls| median_latency(&calls));
            if after > 2 * before {
                return Err(format!("a {kind:?} takes {after:?}, and took {before:?}"));
            }
        }
        // The least, since upkeep reads pages too.
        for member in BTreeSet::from_iter(self.calls.iter().map(|it| it.member)) {
            let [before, after] = phases(Kind::List).map(|calls| {
                let own = calls.into_iter().filter(|it| it.member == member);
                own.filter_map(|it| it.outcome.clone().ok()).min()
            });
            if after > before {
                return Err(format!(
                    "a list at node {member} reads {after:?} pages, and read {before:?}"
                ));
            }
        }
        Ok(())
    }

    fn successes(&self, kind: Kind) -> impl Iterator<Item = &Call> {
        let is_wanted = move |it: &&Call| it.kind == kind && it.outcome.is_ok();
        self.calls.iter().filter(is_wanted)
    }
}

fn median_latency(calls: &[&Call]) -> Duration {
    assert!(!calls.is_empty(), "the load runs in every phase");
    let mut latencies = Vec::from_iter(calls.iter().map(|it| it.time.end - it.time.start));
    latencies.sort_unstable();
    latencies[latencies.len() / 2]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::invariants::examples::assert_violation;

    const MS: Duration = Duration::from_millis(1);

    /// Disturbed from 2 s to 5 s, with an election at 6 s. `spoil` gets each call with its start.
    fn check(spoil: impl Fn(u32, &mut Call)) -> Result<(), String> {
        let call = |ms: u32, kind| {
            let mut call = Call {
                member: MemberId(1),
                kind,
                time: ms * MS..(ms + 2) * MS,
                outcome: Ok(0),
            };
            spoil(ms, &mut call);
            call
        };
        let starts = (0..17_000).step_by(100);
        let calls = starts.flat_map(|ms| [call(ms, Kind::Put), call(ms, Kind::List)]);
        let episode = Episode {
            calls: calls.collect(),
            disturbed: 2000 * MS..5000 * MS,
            elected_at: 6000 * MS,
        };
        episode.check()
    }

    #[test]
    fn failures_that_outlast_a_disturbance_are_detected() {
        let failing = |at_ms, error: Error| {
            check(|ms, call| call.outcome = (ms != at_ms).then_some(0).ok_or(error.clone()))
        };
        assert_eq!(failing(4900, Error::TooManyRequests), Ok(()));
        assert_violation(failing(5000, Error::TooManyRequests), "too many requests");
        assert_eq!(failing(6400, Error::Timeout), Ok(()));
        assert_violation(failing(6500, Error::Timeout), "timed out");
    }

    #[test]
    fn late_writes_slow_calls_and_cold_lists_are_detected() {
        let late = check(|ms, call| {
            if (2000..7000).contains(&ms) {
                call.time.end = 7000 * MS;
            }
        });
        assert_violation(late, "did not resume");
        let slow = check(|ms, call| call.time.end += u32::from(ms > 2000) * 3 * MS);
        assert_violation(slow, "takes 5ms, and took 2ms");
        let cold = check(|ms, call| call.outcome = Ok(usize::from(ms > 2000)));
        assert_violation(cold, "reads Some(1) pages");
    }
}
