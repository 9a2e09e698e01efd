//! Decides whether a metric is evidence for or against the disk.

use std::time::Duration;

use serde::Serialize;

use super::measure::Measurement;
use super::priority::WAITED_MAX;
use crate::judge::{self, Judge};

/// Fewer rounds of I/O than this say nothing about a disk.
const SAMPLES_MIN: u64 = 30;

/// Why a poor metric may not be the disk's fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Doubt {
    BusyHost,
    FewSamples,
}

impl Doubt {
    /// The doubt about a p99 that misses `limit`.
    pub fn about_p99(of: &Measurement, limit: Duration) -> Option<Doubt> {
        let verdict = judge(of).percentile((&of.recorder.histogram, 0), 0.99, limit);
        Doubt::of(of, verdict.doubt())
    }

    /// The doubt about a rate that reaches only a `share` of its threshold.
    pub fn about_rate(of: &Measurement, share: f64) -> Option<Doubt> {
        let too_long = of.recorder.length().mul_f64(1.0 - share);
        let one_pause = (of.max() > too_long).then_some(judge::Doubt::Outliers);
        Doubt::of(of, judge(of).delay(too_long).doubt().or(one_pause))
    }

    fn of(measured: &Measurement, doubt: Option<judge::Doubt>) -> Option<Doubt> {
        match doubt {
            Some(judge::Doubt::Generator) => Some(Doubt::BusyHost),
            None if samples(measured) >= SAMPLES_MIN => None,
            _ => Some(Doubt::FewSamples),
        }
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

/// A thread with one operation in flight adds each wait for a CPU to a latency.
pub fn judge(of: &Measurement) -> Judge<'static> {
    let waited = of.recorder.waited.filter(|_| of.case.depth == 1);
    Judge {
        is_saturated: waited.is_some_and(|(waited, ran)| waited > ran.mul_f64(WAITED_MAX)),
        ..Judge::default()
    }
}

/// The rounds of I/O in `measured`. The entries of a log that share a sync are one round.
pub fn samples(measured: &Measurement) -> u64 {
    match measured.case.pattern.is_log() {
        true => measured.recorder.count / measured.case.depth as u64,
        false => measured.recorder.count,
    }
}

pub fn are_enough_to_pass(samples: u64, is_p99: bool) -> bool {
    samples >= SAMPLES_MIN && (!is_p99 || samples >= crate::measured::samples_min(0.99))
}
