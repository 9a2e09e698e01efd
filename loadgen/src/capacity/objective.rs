//! Service level objectives such as `p99<10ms,errors=0`.

use std::time::Duration;

use hdrhistogram::Histogram;

use crate::bench::run::Outcome;
use crate::measured::{Errors, errors_total};
use crate::server_process::Usage;
use crate::span;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Limit {
    Latency(f64, Duration),
    /// Maximum fraction of failed operations.
    Errors(f64),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Objective {
    text: String,
    limits: Vec<Limit>,
}

const HELP: &str = "expected an objective such as \"p99<10ms,errors=0\": p50, p90, p99, p999 or \
                    max below a duration, errors=0 or errors<1%";

impl Objective {
    pub fn parse(text: &str) -> Result<Objective, String> {
        let limits = text.split(',').map(|part| limit(part.trim()));
        let limits: Option<Vec<Limit>> = limits.collect();
        match limits {
            Some(limits) => Ok(Objective {
                text: text.to_owned(),
                limits,
            }),
            None => Err(HELP.to_owned()),
        }
    }

    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn is_met(&self, held: &Trial) -> bool {
        let errors = held.errors_total() as f64 / held.operations().max(1) as f64;
        let is_met = |limit: &Limit| match *limit {
            Limit::Latency(quantile, most) => {
                let nanos = held.latencies.value_at_quantile(quantile);
                u128::from(nanos) < most.as_nanos()
            }
            Limit::Errors(most) => errors <= most,
        };
        !held.is_overrun && !held.latencies.is_empty() && self.limits.iter().all(is_met)
    }
}

fn limit(part: &str) -> Option<Limit> {
    if let Some(errors) = part.strip_prefix("errors") {
        let number = errors.trim_start_matches(['=', '<']);
        if number.len() == errors.len() {
            return None;
        }
        let part: f64 = match number.strip_suffix('%') {
            Some(percent) => percent.trim().parse::<f64>().ok()? / 100.0,
            None => number.trim().parse().ok().filter(|n: &f64| *n == 0.0)?,
        };
        return (0.0..1.0).contains(&part).then_some(Limit::Errors(part));
    }
    let (name, most) = part.split_once('<')?;
    let quantile = match name.trim() {
        "p50" => 0.5,
        "p90" => 0.9,
        "p99" => 0.99,
        "p999" | "p99.9" => 0.999,
        "max" => 1.0,
        _ => return None,
    };
    Some(Limit::Latency(quantile, span::parse(most.trim()).ok()?))
}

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
            seconds: outcome.measured.as_secs_f64(),
            latencies: outcome.record.all(),
            lateness: outcome.record.lateness.borrow().clone(),
            errors: outcome.record.errors.borrow().clone(),
            is_overrun: outcome.is_overrun,
            own_us: outcome.client_cpu_us,
            server: outcome.server,
        }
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

#[cfg(test)]
mod tests;
