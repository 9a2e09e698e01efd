//! Decides whether a metric is evidence for or against the disk.

use std::time::Duration;

use serde::Serialize;

use super::measure::Measurement;
use super::priority::WAITED_MAX;

/// Fewer rounds of I/O than this say nothing about a disk.
const SAMPLES_MIN: u64 = 30;
/// Fewer rounds than this do not show that a p99 is met.
const P99_SAMPLES_MIN: u64 = 100;
/// Fewer rounds above a latency limit than this may be pauses of the machine.
const OUTLIERS_MIN: u64 = 3;

/// Why a poor metric may not be the disk's fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Doubt {
    BusyHost,
    FewSamples,
}

impl Doubt {
    /// The doubt about a metric taken from `measured`. `limit` is the latency limit that it misses.
    pub fn about(measured: &Measurement, limit: Option<Duration>) -> Option<Doubt> {
        let waited = measured
            .recorder
            .waited
            .filter(|_| measured.case.depth == 1);
        if waited.is_some_and(|(waited, ran)| waited > ran.mul_f64(WAITED_MAX)) {
            return Some(Doubt::BusyHost);
        }
        let is_outlier = limit.is_some_and(|limit| rounds_above(measured, limit) < OUTLIERS_MIN);
        (is_outlier || samples(measured) < SAMPLES_MIN).then_some(Doubt::FewSamples)
    }

    pub fn remedy(self) -> &'static str {
        match self {
            Doubt::BusyHost => {
                "the host's CPUs were busy, and scheduling delay looks like disk latency; \
                 measure again when the host is idle"
            }
            Doubt::FewSamples => "that rests on too few samples; give a longer --duration",
        }
    }
}

/// The rounds of I/O in `measured`. The entries of a log that share a sync are one round.
pub fn samples(measured: &Measurement) -> u64 {
    rounds_above(measured, Duration::ZERO)
}

pub fn are_enough_to_pass(samples: u64, is_p99: bool) -> bool {
    samples >= if is_p99 { P99_SAMPLES_MIN } else { SAMPLES_MIN }
}

fn rounds_above(measured: &Measurement, limit: Duration) -> u64 {
    let limit = u64::try_from(limit.as_nanos()).unwrap_or(u64::MAX);
    let count = measured.recorder.histogram.count_between(limit, u64::MAX);
    match measured.case.pattern.is_log() {
        true => count / measured.case.depth as u64,
        false => count,
    }
}
