//! Records what all threads measure: latencies, watch lag, errors and a timeline of writes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant, SystemTime};

use hdrhistogram::Histogram;

use crate::client::Status;
use crate::measured::{self, Errors, Latencies, histogram, note};
use crate::model::{Resource, Storm, Verb};

/// Number of recent revisions whose acknowledgement is kept: over a minute of 100,000 nodes.
const ACKS: i64 = 1 << 20;
/// The lag of an event that precedes its acknowledgement.
const LAG_MIN: Duration = Duration::from_micros(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A write, from when it was due to its acknowledgement.
    Write(Verb),
    Get,
    /// A full list that fills a cache.
    List,
    Count,
    /// Until the cache has caught up with the server.
    ConsistentRead,
    /// From a write's acknowledgement to its event in a cache.
    Lag,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Kind::Write(verb) => verb.name(),
            Kind::Get => "get",
            Kind::List => "list",
            Kind::Count => "count",
            Kind::ConsistentRead => "consistent read",
            Kind::Lag => "watch lag",
        }
    }

    pub fn is_write(self) -> bool {
        matches!(self, Kind::Write(_))
    }
}

/// What a latency is of. `None` stands for all idle resources.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series(pub Kind, pub Option<Resource>);

impl Series {
    pub fn resource(self) -> &'static str {
        self.1.map_or("idle resources", Resource::name)
    }

    pub fn name(self) -> String {
        format!("{} of {}", self.0.name(), self.resource())
    }
}

/// A point of the timeline. Latencies are in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub struct Second {
    pub end: f64,
    /// The same moment by the host's clock.
    pub ended_at: SystemTime,
    pub writes_per_second: f64,
    /// The calls of any kind that have failed since the load's setup began.
    pub errors_total: u64,
    pub p50: u64,
    pub p99: u64,
    pub max: u64,
    pub lag_max: u64,
}

/// The latencies within a part of the run.
#[derive(Clone, Debug)]
pub struct Window {
    pub writes: Histogram<u64>,
    pub lag: Histogram<u64>,
}

impl Window {
    pub fn new() -> Window {
        Window {
            writes: histogram(),
            lag: histogram(),
        }
    }
}

/// An apiserver's counters, summed over all caches and restarts.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub struct Counts {
    /// Watch events that were missing, out of order or at odds with the cache.
    pub gaps: u64,
    /// Times a broken watch was resumed.
    pub resumes: u64,
    pub events: u64,
    /// Completed lists, including the initial ones.
    pub lists: u64,
    pub compactions: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Measured {
    /// In nanoseconds.
    pub latencies: BTreeMap<Series, Histogram<u64>>,
    /// What was done when the load ended. Rates leave out the backlog that was cleared later.
    pub in_time: BTreeMap<Series, u64>,
    pub operations_in_time: u64,
    pub seconds: f64,
    pub errors: Errors,
    /// Calls that succeeded.
    pub operations: u64,
    /// Work that was abandoned, or skipped because earlier work was still in flight.
    pub missed: u64,
    /// Pod replacements that found no pod that was not being replaced.
    pub skipped: u64,
    /// Failed compares, caused by another client or by an earlier attempt of the same write.
    pub conflicts: u64,
    /// Objects found missing or older than their last acknowledged write.
    pub lost: u64,
    /// Total objects returned by lists.
    pub listed: u64,
    /// Overdue lists still running at the end, recorded with their elapsed time.
    pub unfinished: u64,
    pub restarts: u64,
    pub expired_events: u64,
    pub apiservers: Vec<Counts>,
    /// Each storm, with its length in seconds.
    pub storms: Vec<(Storm, f64, Window)>,
    pub timeline: Vec<Second>,
    /// Compactions, relists and storms: start and end in seconds, and a label.
    pub marks: Vec<(f64, f64, String)>,
}

#[derive(Clone, Copy)]
struct Ack {
    revision: i64,
    resource: Resource,
    at: Instant,
}

pub struct Record {
    pub measured: Measured,
    /// The generator's own delay, from due time to start.
    pub lateness: Latencies,
    /// The latencies of the storm in progress.
    pub storm: Option<Window>,
    second: Window,
    /// A ring, by revision.
    acks: Vec<Option<Ack>>,
    /// Each resource's highest acknowledged revision.
    newest: [i64; Resource::ALL.len()],
}

impl Record {
    pub fn new(apiservers: usize) -> Record {
        Record {
            measured: Measured {
                apiservers: vec![Counts::default(); apiservers],
                ..Measured::default()
            },
            lateness: Latencies::default(),
            storm: None,
            second: Window::new(),
            acks: vec![None; ACKS as usize],
            newest: Default::default(),
        }
    }

    pub fn latency(&mut self, kind: Kind, resource: Option<Resource>, latency: Duration) {
        let series = self.measured.latencies.entry(Series(kind, resource));
        note(series.or_insert_with(histogram), latency);
        for window in self.storm.iter_mut().chain([&mut self.second]) {
            match kind {
                Kind::Write(_) => note(&mut window.writes, latency),
                Kind::Lag => note(&mut window.lag, latency),
                _ => {}
            }
        }
    }

    /// Notes that work begins which was due at `due`.
    pub fn begin(&mut self, due: Instant) {
        self.lateness.note(measured::nanos(due.elapsed()));
    }

    /// Counts a call as an operation or as an error.
    pub fn call<T>(&mut self, result: Result<T, Status>) -> Option<T> {
        match &result {
            Ok(_) => self.measured.operations += 1,
            Err(status) => measured::failed(&mut self.measured.errors, status),
        }
        result.ok()
    }

    pub fn newest(&self, resource: Resource) -> i64 {
        self.newest[resource as usize]
    }

    fn ack(&self, revision: i64) -> Option<Ack> {
        self.acks[revision.rem_euclid(ACKS) as usize]
    }

    pub fn acknowledged(&mut self, resource: Resource, revision: i64) {
        // A server that gives out a revision twice has lost the first write.
        let is_repeat = self
            .ack(revision)
            .is_some_and(|ack| ack.revision == revision);
        self.measured.lost += u64::from(is_repeat);
        self.newest[resource as usize] = self.newest(resource).max(revision);
        let at = Instant::now();
        self.acks[revision.rem_euclid(ACKS) as usize] = Some(Ack {
            revision,
            resource,
            at,
        });
    }

    /// Whether a write of `resource` is known to lie between two revisions.
    pub fn has_write_between(&self, resource: Resource, after: i64, before: i64) -> bool {
        let before = before.min(self.newest(resource) + 1);
        let is_write = |revision| {
            let ack = self.ack(revision);
            ack.is_some_and(|ack| (ack.revision, ack.resource) == (revision, resource))
        };
        (after.max(before - ACKS) + 1..before).any(is_write)
    }

    /// Records the watch lag of an event. A cache serves no clients while listing, so lag starts no
    /// earlier than `listed_at`.
    pub fn watched(&mut self, resource: Resource, revision: i64, listed_at: Instant) {
        // A newer entry in the ring gives a lower bound.
        let ack = self.ack(revision).filter(|ack| ack.revision >= revision);
        let lag = ack.map_or(Duration::ZERO, |ack| ack.at.max(listed_at).elapsed());
        self.latency(Kind::Lag, Some(resource), lag.max(LAG_MIN));
    }

    /// Adds a point to the timeline, `end` seconds into the run.
    pub fn tick(&mut self, end: f64) {
        let Window { writes, lag } = std::mem::replace(&mut self.second, Window::new());
        let start = self.measured.timeline.last().map_or(0.0, |last| last.end);
        self.measured.timeline.push(Second {
            end,
            ended_at: SystemTime::now(),
            writes_per_second: writes.len() as f64 / (end - start),
            errors_total: self.measured.errors.values().map(|it| it.0).sum(),
            p50: writes.value_at_quantile(0.5),
            p99: writes.value_at_quantile(0.99),
            max: writes.max(),
            lag_max: lag.max(),
        });
    }

    /// Notes what was done in the `seconds` that the load lasted.
    pub fn end_load(&mut self, seconds: f64) {
        let measured = &mut self.measured;
        let done = measured.latencies.iter();
        measured.in_time = done.map(|(series, of)| (*series, of.len())).collect();
        measured.operations_in_time = measured.operations;
        measured.seconds = seconds;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_lag_is_measured_from_acknowledgement() {
        let (mut record, listed_at) = (Record::new(1), Instant::now());
        record.acknowledged(Resource::Pods, 12);
        record.acknowledged(Resource::Pods, 10);
        std::thread::sleep(Duration::from_millis(2));
        for revision in [10, 11, 12, 13, 10 + ACKS] {
            record.watched(Resource::Pods, revision, listed_at);
        }
        record.watched(Resource::Pods, 10, listed_at + Duration::from_secs(3600));
        let lags = &record.measured.latencies[&Series(Kind::Lag, Some(Resource::Pods))];
        assert_eq!(lags.len(), 6);
        assert_eq!(lags.count_between(2_000_000, measured::LONGEST_NS), 2);
    }
}
