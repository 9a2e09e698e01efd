//! The rules by which every command decides whether an objective was met, and whose fault a delay
//! is.

use std::time::Duration;

use hdrhistogram::Histogram;

use crate::measured::{nanos, samples_min};
use crate::report::Tone;

/// Fewer slow samples than this do not show that a percentile is missed.
const OUTLIERS_MIN: u64 = 3;
/// Half of the shortest time after which any work is given up.
const TIMEOUT_HALF: Duration = Duration::from_secs(5);

/// Ordered so that the verdict on several objectives is the highest of theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    Met,
    Inconclusive(Doubt),
    Missed,
    /// The server lost a write, or gave a wrong answer.
    Violation,
}

/// Why there is no verdict, or why a result is only a lower bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Doubt {
    /// What there is of them meets the objective.
    FewSamples,
    MaxRate,
    Outliers,
    Generator,
    Quota,
    Incomplete,
    EarlyEnd,
}

impl Verdict {
    pub fn name(self) -> &'static str {
        match self {
            Verdict::Met => "met",
            Verdict::Inconclusive(_) => "inconclusive",
            Verdict::Missed => "missed",
            Verdict::Violation => "violation",
        }
    }

    pub fn exit_code(self) -> u8 {
        match self {
            Verdict::Met => 0,
            Verdict::Missed => 3,
            Verdict::Violation => 4,
            Verdict::Inconclusive(_) => 5,
        }
    }

    pub fn tone(self, has_caveat: bool) -> Tone {
        match self {
            Verdict::Met if has_caveat => Tone::Fair,
            Verdict::Met => Tone::Good,
            Verdict::Inconclusive(_) => Tone::Open,
            Verdict::Missed | Verdict::Violation => Tone::Bad,
        }
    }

    pub fn doubt(self) -> Option<Doubt> {
        match self {
            Verdict::Inconclusive(doubt) => Some(doubt),
            _ => None,
        }
    }

    /// Its value in JSON.
    pub fn is_met(self) -> Option<bool> {
        self.doubt().is_none().then_some(self == Verdict::Met)
    }

    /// Whether the samples kept within the limits, however few they were.
    pub fn is_within(self) -> bool {
        self <= Verdict::Inconclusive(Doubt::FewSamples)
    }
}

impl Doubt {
    pub fn text(self) -> &'static str {
        match self {
            Doubt::FewSamples => "there were too few samples for that percentile",
            Doubt::MaxRate => "--max-rate ended the search",
            Doubt::Outliers => "only one or two samples were too slow",
            Doubt::Generator => "the load generator was the limit",
            Doubt::Quota => "writes waited for room below the quota",
            Doubt::Incomplete => "a part of the load did not run",
            Doubt::EarlyEnd => "the run was ended early",
        }
    }
}

/// Judges one measurement, knowing what other than the server or the disk may have delayed it.
#[derive(Clone, Copy, Default)]
pub struct Judge<'a> {
    /// How late the generator began each operation, in nanoseconds.
    pub lateness: Option<&'a Histogram<u64>>,
    /// The longest time in which it could not keep up with the responses.
    pub stalled: Duration,
    /// Whether it lacked CPU time throughout.
    pub is_saturated: bool,
    /// Whether writes waited for room below the quota.
    pub was_held_back: bool,
}

impl Judge<'_> {
    /// Whether `quantile` of the operations took less than `limit`. The `failed` ones did not.
    pub fn percentile(
        self,
        (latencies, failed): (&Histogram<u64>, u64),
        quantile: f64,
        limit: Duration,
    ) -> Verdict {
        let all = latencies.len() + failed;
        let allowed = (all as f64 * (1.0 - quantile) + 1e-6) as u64;
        let above = |limit| latencies.count_between(nanos(limit), u64::MAX) + failed;
        if above(limit) <= allowed {
            return match all < samples_min(quantile) {
                true => Verdict::Inconclusive(Doubt::FewSamples),
                false => Verdict::Met,
            };
        }
        // What is sent late arrives in a burst, which may take as long again. Neither that nor a
        // busy CPU explains that no operation at all was in time.
        let own = self.own_delay(quantile);
        let is_likely = self.is_saturated && failed <= allowed;
        let is_likely = is_likely || above(own.saturating_mul(2)) <= allowed;
        let is_certain = above(limit.saturating_add(own)) <= allowed;
        match self.blame(is_certain || is_likely && above(limit) < all) {
            Verdict::Missed if quantile < 1.0 && above(limit) < OUTLIERS_MIN => {
                Verdict::Inconclusive(Doubt::Outliers)
            }
            verdict => verdict,
        }
    }

    /// Whether at most `allowed` operations `failed`, of which `timeouts` were given up as overdue.
    pub fn failures(self, failed: u64, timeouts: u64, allowed: u64) -> Verdict {
        if failed <= allowed {
            Verdict::Met
        } else if failed - timeouts > allowed {
            Verdict::Missed
        } else {
            self.delay(TIMEOUT_HALF)
        }
    }

    /// The verdict on work that was `late`.
    pub fn delay(self, late: Duration) -> Verdict {
        match late.is_zero() {
            true => Verdict::Met,
            false => self.blame(self.is_saturated || self.own_delay(0.99) >= late),
        }
    }

    /// How much the generator may have added to the latency at `quantile`.
    pub fn own_delay(self, quantile: f64) -> Duration {
        let late = self.lateness.map_or(0, |it| it.value_at_quantile(quantile));
        Duration::from_nanos(late).max(self.stalled)
    }

    /// The verdict on a miss, given whether the generator's own delay explains it.
    pub fn blame(self, is_generators: bool) -> Verdict {
        match (self.was_held_back, is_generators) {
            (true, _) => Verdict::Inconclusive(Doubt::Quota),
            (_, true) => Verdict::Inconclusive(Doubt::Generator),
            _ => Verdict::Missed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_p99_of_one_second_is_judged_by_its_samples_and_the_generators_delay() {
        // The slow operations take 4 s.
        for (quick, slow, stalled, is_saturated, verdict) in [
            (99, 1, 9, true, "Met"),
            (99, 0, 0, false, "FewSamples"),
            (98, 2, 0, false, "Outliers"),
            (97, 3, 1, false, "Missed"),
            (97, 3, 3, false, "Generator"),
            (97, 3, 0, true, "Generator"),
            (0, 3, 4, false, "Generator"),
            (0, 3, 2, true, "Missed"),
        ] {
            let (mut judge, mut all) = (Judge::default(), crate::measured::histogram());
            (judge.stalled, judge.is_saturated) = (Duration::from_secs(stalled), is_saturated);
            all.saturating_record_n(1000, quick);
            all.saturating_record_n(4_000_000_000, slow);
            let found = judge.percentile((&all, 0), 0.99, Duration::from_secs(1));
            assert!(format!("{found:?}").contains(verdict), "{found:?}");
        }
    }
}
