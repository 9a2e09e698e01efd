//! The results of a load with what it cost, and whether the generator was the limit.

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::results::Results;
use crate::server_process::Usage;
use crate::threads::Effort;

/// A p99 send delay above this shows in the latencies.
const LATE_NS: u64 = 1_000_000;

/// An open loop has kept up if it completed this fraction of the operations that were due.
const KEPT_UP: f64 = 0.95;

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Outcome {
    pub results: Results,
    pub is_open_loop: bool,
    /// Whether the load was aborted because the backlog kept growing.
    pub is_overrun: bool,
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
