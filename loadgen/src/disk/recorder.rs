//! Records I/O latencies: a histogram, the maximum per 100 ms, and each stall. Every driver thread
//! fills its own recorder, and they are merged afterwards.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::measured::histogram;
use crate::progress::Stop;

/// Operations at least this slow are recorded individually.
pub const SLOW: Duration = Duration::from_millis(10);
/// Cap on individually recorded operations. The histogram still counts all of them.
const SLOW_MAX: usize = 100_000;
const SLOT: Duration = Duration::from_millis(100);

/// The time limit and stop flag of one measurement.
#[derive(Clone, Copy, Debug)]
pub struct Interval {
    /// Origin of recorded timestamps.
    pub zero: Instant,
    pub length: Duration,
    /// How long filling one file may take. A slow disk gets smaller files.
    pub setup: Duration,
    pub stop: Stop,
}

impl Interval {
    pub fn is_over(&self, began: Instant) -> bool {
        began.elapsed() >= self.length || self.stop.is_set()
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Slow {
    /// Start time, relative to the run's `zero`.
    pub at: Duration,
    pub took: Duration,
}

#[derive(Clone, Debug)]
pub struct Recorder {
    zero: Instant,
    /// Start of the first and end of the last operation, relative to `zero`. This excludes file
    /// setup and cleanup from the measured time.
    first: Duration,
    last: Duration,
    /// The unmeasured time between rounds.
    pause: Duration,
    /// Latencies in nanoseconds.
    pub histogram: Histogram<u64>,
    pub count: u64,
    /// Slow operations in completion order, or in start order after a merge.
    pub slow: Vec<Slow>,
    /// Completion count and maximum latency in nanoseconds, per 100 ms interval since `zero`.
    pub slots: BTreeMap<u64, (u64, u64)>,
    /// The threads' run queue delay and wall time, if known.
    pub waited: Option<(Duration, Duration)>,
}

impl Recorder {
    /// Creates an empty recorder with timestamps relative to `zero`.
    pub fn new(zero: Instant) -> Recorder {
        Recorder {
            zero,
            first: Duration::MAX,
            last: Duration::ZERO,
            pause: Duration::ZERO,
            histogram: histogram(),
            count: 0,
            slow: Vec::new(),
            slots: BTreeMap::new(),
            waited: None,
        }
    }

    pub fn record(&mut self, began: Instant, ended: Instant) {
        let took = ended.saturating_duration_since(began);
        let took_ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.histogram.saturating_record(took_ns);
        self.count += 1;
        let from = began.saturating_duration_since(self.zero);
        let at = ended.saturating_duration_since(self.zero);
        self.first = self.first.min(from);
        self.last = self.last.max(at);
        let slot = self.slots.entry((at.as_millis() / SLOT.as_millis()) as u64);
        let slot = slot.or_default();
        *slot = (slot.0 + 1, slot.1.max(took_ns));
        if took >= SLOW && self.slow.len() < SLOW_MAX {
            self.slow.push(Slow { at: from, took });
        }
    }

    /// Start of the first operation, relative to `zero`.
    pub fn began(&self) -> Duration {
        self.first.min(self.last)
    }

    pub fn length(&self) -> Duration {
        self.last.saturating_sub(self.first) - self.pause
    }

    /// Adds a later round of the same case.
    pub fn append(&mut self, later: &Recorder) {
        assert!(later.first >= self.last, "rounds do not overlap");
        self.pause += later.first - self.last;
        self.merge(later);
    }

    pub fn merge(&mut self, other: &Recorder) {
        // Cannot fail: both histograms have the same bounds.
        let _ = self.histogram.add(&other.histogram);
        self.count += other.count;
        self.first = self.first.min(other.first);
        self.last = self.last.max(other.last);
        self.slow.extend_from_slice(&other.slow);
        self.slow.sort_unstable();
        if let Some((waited, ran)) = other.waited {
            let own = self.waited.get_or_insert_default();
            *own = (own.0 + waited, own.1 + ran);
        }
        for (slot, (count, worst)) in &other.slots {
            let own = self.slots.entry(*slot).or_default();
            *own = (own.0 + count, own.1.max(*worst));
        }
    }

    /// Returns (seconds since `zero`, maximum latency in milliseconds) per 100 ms interval.
    pub fn worst_over_time(&self) -> Vec<(f64, f64)> {
        let point = |(slot, (_, worst)): (&u64, &(u64, u64))| {
            (*slot as f64 * SLOT.as_secs_f64(), *worst as f64 / 1e6)
        };
        self.slots.iter().map(point).collect()
    }
}

#[cfg(test)]
mod tests;
