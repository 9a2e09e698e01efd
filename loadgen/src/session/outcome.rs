//! The results of a load with what it cost, and whether the generator was the limit.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::results::Results;
use crate::judge::{Judge, Verdict};
use crate::objective::Objective;
use crate::server_process::Usage;
use crate::threads::Effort;

/// A p99 send delay above this shows in the latencies.
const LATE_NS: u64 = 1_000_000;

/// An open loop has kept up if it completed this fraction of the operations that were due.
const KEPT_UP: f64 = 0.95;

/// So many outstanding operations are no backlog yet.
pub const BACKLOG_SLACK: usize = 500;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub results: Results,
    /// When the measured time began.
    #[serde(skip)]
    pub began: Option<std::time::Instant>,
    pub is_open_loop: bool,
    /// Whether a backlog of requests or of watch events kept growing.
    pub is_overrun: bool,
    /// Whether writes waited for room below the quota.
    #[serde(default)]
    pub was_held_back: bool,
    /// Final number of clients. An open loop adds one whenever all are busy.
    pub clients: usize,
    pub threads: usize,
    /// Of the busiest thread.
    pub effort: Effort,
    pub client_cpu_us: u64,
    /// CPU time and peak memory of the servers in the measured time, if they are local.
    pub server: Option<Usage>,
}

impl Outcome {
    /// Adds the outcome of another thread or machine.
    pub fn add(&mut self, other: &Outcome) {
        self.results.add(&other.results);
        self.is_overrun |= other.is_overrun;
        self.was_held_back |= other.was_held_back;
        self.clients += other.clients;
        self.threads += other.threads;
        self.effort = self.effort.max(other.effort);
        self.client_cpu_us += other.client_cpu_us;
        // Two generators may have seen the same servers, or others.
        self.server = None;
    }

    /// Whether responses fell behind the schedule of an open loop.
    pub fn is_behind(&self) -> bool {
        let due = self.results.operations() + self.results.errors_total();
        self.is_open_loop && (self.results.completed() as f64) < due as f64 * KEPT_UP
    }

    /// A rate that left a backlog was not sustained, however lax the objective.
    pub fn has_backlog(&self) -> bool {
        let is_long = self.results.operations() > self.results.completed() + BACKLOG_SLACK as u64;
        self.is_overrun || self.is_behind() && is_long
    }

    pub(crate) fn judge(&self) -> Judge<'_> {
        Judge {
            lateness: Some(&self.results.lateness),
            is_saturated: self.is_generator_limit(),
            was_held_back: self.was_held_back,
            ..Judge::default()
        }
    }

    /// The verdict on `objective`, and the limits that decided it.
    pub(crate) fn verdict(&self, objective: &Objective) -> (Verdict, String) {
        let (results, judge) = (&self.results, self.judge());
        let mut all = objective.verdicts(judge, &results.latencies(), &results.errors);
        if self.has_backlog() {
            let was_late = judge.own_delay(0.99) > results.measured.mul_f64(1.0 - KEPT_UP);
            all.push((judge.blame(judge.is_saturated || was_late), "the rate"));
        }
        let worst = all.iter().fold(Verdict::Met, |worst, it| worst.max(it.0));
        let deciding = all.iter().filter(|it| it.0 == worst).map(|it| it.1);
        (worst, Vec::from_iter(deciding).join(", "))
    }

    /// The p99 of the generator's own delay in nanoseconds, if it is high enough to matter.
    pub fn late_ns(&self) -> Option<u64> {
        Some(self.results.lateness.value_at_quantile(0.99)).filter(|late| *late > LATE_NS)
    }

    /// An open loop sends in smaller batches the more time it has, so it is busy long before it
    /// holds anything back.
    pub fn is_generator_limit(&self) -> bool {
        let kept_time = self.is_open_loop && !self.is_behind() && self.late_ns().is_none();
        self.effort.is_limit() && !kept_time
    }

    /// The JSON key `generator`.
    pub fn generator_json(&self) -> Value {
        json!({
            "threads": self.threads,
            "running": self.effort.running,
            "waiting_for_cpu": self.effort.waiting_for_cpu,
            "was_limit": self.is_generator_limit(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_that_leaves_a_backlog_is_missed() {
        for (completed, verdict) in [(9900, Verdict::Met), (7000, Verdict::Missed)] {
            let mut run = Outcome::default();
            let tally = run.results.by_operation.entry("put".into()).or_default();
            (0..10_000).for_each(|_| tally.latencies.note(900_000_000));
            (tally.completed, run.is_open_loop) = (completed, true);
            assert_eq!(run.verdict(&Objective::parse("p99<1s").unwrap()).0, verdict);
        }
    }

    #[test]
    fn a_busy_generator_is_the_limit_unless_it_keeps_its_schedule() {
        for (running, waiting_for_cpu, late_ms, advice) in [
            (0.5, 0.1, None, None),
            (0.95, 0.0, None, Some("more --threads.")),
            (0.5, 0.45, None, Some("CPUs of its own.")),
            (0.95, 0.0, Some(0), None),
            (0.95, 0.0, Some(20), Some("more --threads.")),
        ] {
            let mut sum = Outcome {
                is_open_loop: late_ms.is_some(),
                ..Outcome::default()
            };
            let mut busy = sum.clone();
            busy.effort = Effort {
                running,
                waiting_for_cpu,
            };
            busy.results.lateness.note(late_ms.unwrap_or(0) * 1_000_000);
            sum.add(&busy);
            let said = sum.effort.warning().filter(|_| sum.is_generator_limit());
            assert_eq!(
                said.as_ref().and_then(|it| it.split("Give it ").nth(1)),
                advice
            );
        }
    }
}
