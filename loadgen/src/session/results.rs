//! What a load measured. The results of threads and of machines add up.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::measured::{self, Errors, Latencies};

/// Latencies and errors are those of the operations that were *due* in the measured time, whenever
/// they ended. Rates count the responses that *arrived* in it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Results {
    /// Shorter than requested if the run ended early.
    pub measured: Duration,
    pub by_operation: BTreeMap<Cow<'static, str>, Tally>,
    #[serde(deserialize_with = "measured::read_errors")]
    pub errors: Errors,
    /// From due to sent in an open loop, without the operations that waited for a response.
    pub lateness: Latencies,
    pub interval: Duration,
    pub timeline: Vec<Interval>,
    /// A longer gap between responses is a stall.
    pub stall_min: Duration,
    /// In order.
    pub stalls: Vec<Stall>,
    /// Empty for a constant rate.
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    pub latencies: Latencies,
    pub completed: u64,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub struct Interval {
    pub completed: u64,
    /// The highest of any thread.
    pub p99_ns: u64,
    pub max_ns: u64,
}

/// A time without any response, in offsets from the start of the measured time.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Stall {
    pub from: Duration,
    pub to: Duration,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Step {
    pub tally: Tally,
    pub errors: u64,
}

impl Tally {
    fn add(&mut self, other: &Tally) {
        self.latencies.add(&other.latencies);
        self.completed += other.completed;
    }
}

impl Stall {
    pub fn length(self) -> Duration {
        self.to.saturating_sub(self.from)
    }
}

impl Results {
    /// Adds what another thread or machine measured at the same time.
    pub fn add(&mut self, other: &Results) {
        self.measured = self.measured.max(other.measured);
        for (name, tally) in &other.by_operation {
            self.by_operation
                .entry(name.clone())
                .or_default()
                .add(tally);
        }
        measured::add_errors(&mut self.errors, &other.errors);
        self.lateness.add(&other.lateness);
        let intervals = self.timeline.len().max(other.timeline.len());
        self.timeline.resize(intervals, Interval::default());
        for (ours, theirs) in self.timeline.iter_mut().zip(&other.timeline) {
            ours.completed += theirs.completed;
            ours.p99_ns = ours.p99_ns.max(theirs.p99_ns);
            ours.max_ns = ours.max_ns.max(theirs.max_ns);
        }
        for (ours, theirs) in self.steps.iter_mut().zip(&other.steps) {
            ours.tally.add(&theirs.tally);
            ours.errors += theirs.errors;
        }
        // The server stalled only while neither had a response.
        let overlaps = self.stalls.iter().flat_map(|ours| {
            let later = &other.stalls[other.stalls.partition_point(|it| it.to <= ours.from)..];
            let meanwhile = later.iter().take_while(|theirs| theirs.from < ours.to);
            meanwhile.map(|theirs| Stall {
                from: ours.from.max(theirs.from),
                to: ours.to.min(theirs.to),
            })
        });
        self.stalls = overlaps.filter(|it| it.length() > self.stall_min).collect();
    }

    /// The latencies of all kinds of operation, in nanoseconds.
    pub fn latencies(&self) -> Histogram<u64> {
        measured::sum(self.by_operation.values().map(|it| &*it.latencies))
    }

    /// The operations that were due in the measured time and succeeded.
    pub fn operations(&self) -> u64 {
        self.by_operation
            .values()
            .map(|it| it.latencies.len())
            .sum()
    }

    /// The operations that succeeded within the measured time.
    pub fn completed(&self) -> u64 {
        self.by_operation.values().map(|it| it.completed).sum()
    }

    pub fn errors_total(&self) -> u64 {
        measured::errors_total(&self.errors)
    }

    pub fn rate_of(&self, completed: u64) -> f64 {
        completed as f64 / self.measured.as_secs_f64().max(1e-9)
    }

    pub fn per_second(&self) -> f64 {
        self.rate_of(self.completed())
    }

    /// Divides a cost of the measured time by its operations. Not finite without any.
    pub fn each(&self, cost: u64) -> f64 {
        cost as f64 / self.completed() as f64
    }
}
