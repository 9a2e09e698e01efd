//! What one rate gave.

use hdrhistogram::Histogram;

use crate::measured::{Errors, errors_total};
use crate::objective::Objective;
use crate::server_process::Usage;
use crate::session::Outcome;

/// Utilization of one CPU above which the generator may be the bottleneck.
const BUSY: f64 = 0.8;

/// A p99 send delay above this distorts the measured latencies.
const LATE_NS: u64 = 5_000_000;

#[derive(Clone, Debug)]
pub struct Trial {
    /// Target operations per second.
    pub rate: f64,
    pub seconds: f64,
    /// Nanoseconds from due time to response.
    pub latencies: Histogram<u64>,
    /// The generator's send delay: nanoseconds from due time to send.
    pub lateness: Histogram<u64>,
    pub errors: Errors,
    /// Whether the trial was aborted because the backlog kept growing.
    pub is_overrun: bool,
    pub own_us: u64,
    pub server: Option<Usage>,
}

impl Trial {
    #[cfg(test)]
    pub fn new(rate: f64) -> Trial {
        Trial {
            rate,
            seconds: 0.0,
            latencies: crate::measured::histogram(),
            lateness: crate::measured::histogram(),
            errors: Errors::new(),
            is_overrun: false,
            own_us: 0,
            server: None,
        }
    }

    pub fn of(rate: f64, outcome: &Outcome) -> Trial {
        Trial {
            rate,
            seconds: outcome.results.measured.as_secs_f64(),
            latencies: outcome.results.latencies(),
            lateness: (*outcome.results.lateness).clone(),
            errors: outcome.results.errors.clone(),
            is_overrun: outcome.is_overrun,
            own_us: outcome.client_cpu_us,
            server: outcome.server,
        }
    }

    pub fn meets(&self, objective: &Objective) -> bool {
        !self.is_overrun
            && objective
                .missed(&self.latencies, self.errors_total())
                .is_empty()
    }

    pub fn errors_total(&self) -> u64 {
        errors_total(&self.errors)
    }

    pub fn operations(&self) -> u64 {
        self.latencies.len() + self.errors_total()
    }

    /// Whether the send delay was too high for the latencies to reflect the server.
    pub fn is_late(&self) -> bool {
        self.lateness.value_at_quantile(0.99) > LATE_NS
    }

    /// Whether the generator may have been the bottleneck.
    pub fn is_client_bound(&self) -> bool {
        self.is_late() || self.own_us as f64 / 1e6 > self.seconds * BUSY
    }
}
