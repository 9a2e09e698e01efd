//! Records latencies by resource and kind, watch lag, errors by code, and a timeline of writes.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::model::{Resource, Verb};
use crate::client::Status;
use crate::measured::{self, Errors, histogram, note};

/// Number of recent revisions whose acknowledgement time is kept for computing watch lag.
const ACKS: usize = 1 << 22;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Kind {
    /// A write, from when it was due to its acknowledgement.
    Write(Verb),
    Get,
    /// A full list that fills a cache.
    List,
    Count,
    /// A consistent read, until the cache has caught up with the server.
    Fresh,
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
            Kind::Fresh => "consistent read",
            Kind::Lag => "watch lag",
        }
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Second {
    pub writes: u64,
    /// The p99 and maximum write latency in nanoseconds.
    pub p99: u64,
    pub max: u64,
    /// Maximum watch lag in nanoseconds.
    pub lag: u64,
}

/// When each revision was acknowledged.
#[derive(Default)]
struct Acks {
    first: i64,
    times: VecDeque<Option<Instant>>,
    newest: BTreeMap<Resource, i64>,
}

#[derive(Clone, Debug)]
pub struct Measured {
    /// In nanoseconds.
    pub latencies: BTreeMap<(Kind, Resource), Histogram<u64>>,
    /// The generator's send delay: nanoseconds from due time to send.
    pub lateness: Histogram<u64>,
    pub errors: Errors,
    pub operations: u64,
    /// Writes abandoned at their time limit or skipped because earlier ones were still in flight.
    pub missed: u64,
    /// Failed compares, caused by another client or by an earlier attempt of the same write.
    pub conflicts: u64,
    /// Objects found missing or older than their last acknowledged write.
    pub lost: u64,
    /// Total objects returned by lists.
    pub listed: u64,
    /// Overdue lists still running at the end, recorded with their elapsed time.
    pub unfinished: u64,
    pub timeline: Vec<Second>,
}

impl Default for Measured {
    fn default() -> Measured {
        Measured {
            latencies: BTreeMap::new(),
            lateness: histogram(),
            errors: Errors::new(),
            operations: 0,
            missed: 0,
            conflicts: 0,
            lost: 0,
            listed: 0,
            unfinished: 0,
            timeline: Vec::new(),
        }
    }
}

pub struct Record {
    on: Cell<bool>,
    pub measured: RefCell<Measured>,
    /// Write latencies and maximum watch lag of the current second.
    now: RefCell<(Histogram<u64>, u64)>,
    acks: RefCell<Acks>,
}

impl Record {
    /// Creates an empty record with measuring turned off.
    pub fn new() -> Record {
        Record {
            on: Cell::new(false),
            measured: RefCell::default(),
            now: RefCell::new((histogram(), 0)),
            acks: RefCell::default(),
        }
    }

    /// Returns the measurements and resets them for the next phase.
    pub fn take(&self) -> Measured {
        self.now.replace((histogram(), 0));
        self.measured.take()
    }

    pub fn measure(&self, on: bool) {
        self.on.set(on);
    }

    pub fn is_on(&self) -> bool {
        self.on.get()
    }

    /// Records the time since `due` as a latency.
    pub fn took(&self, kind: Kind, resource: Resource, due: Instant) {
        self.latency(kind, resource, due.elapsed());
    }

    fn latency(&self, kind: Kind, resource: Resource, latency: Duration) {
        if !self.on.get() {
            return;
        }
        let all = &mut self.measured.borrow_mut().latencies;
        let of_kind = all.entry((kind, resource)).or_insert_with(histogram);
        note(of_kind, latency);
        match kind {
            Kind::Write(_) => note(&mut self.now.borrow_mut().0, latency),
            Kind::Lag => {
                let longest = &mut self.now.borrow_mut().1;
                *longest = measured::nanos(latency).max(*longest);
            }
            _ => {}
        }
    }

    pub fn sent(&self, due: Instant) {
        if self.on.get() {
            note(&mut self.measured.borrow_mut().lateness, due.elapsed());
        }
    }

    pub fn called(&self) {
        self.bump(|measured| &mut measured.operations);
    }

    pub fn failed(&self, status: &Status) {
        if self.on.get() {
            measured::failed(&mut self.measured.borrow_mut().errors, status);
        }
    }

    /// Increments a counter if measuring is on.
    pub fn bump(&self, counter: fn(&mut Measured) -> &mut u64) {
        if self.on.get() {
            *counter(&mut self.measured.borrow_mut()) += 1;
        }
    }

    /// Revision of the resource's latest acknowledged write, or 0.
    pub fn newest(&self, resource: Resource) -> i64 {
        let acks = self.acks.borrow();
        acks.newest.get(&resource).copied().unwrap_or(0)
    }

    /// Records the time at which the write at `revision` was acknowledged.
    pub fn acknowledged(&self, resource: Resource, revision: i64) {
        let acks = &mut *self.acks.borrow_mut();
        let newest = acks.newest.entry(resource).or_insert(revision);
        *newest = revision.max(*newest);
        if acks.times.is_empty() {
            acks.first = revision;
        }
        let Ok(at) = usize::try_from(revision - acks.first) else {
            return;
        };
        // A large jump means other clients are writing too. Reset instead of filling the gap.
        if at > acks.times.len() + ACKS {
            acks.times.clear();
            acks.first = revision;
            acks.times.push_back(Some(Instant::now()));
            return;
        }
        if at >= acks.times.len() {
            acks.times.resize(at + 1, None);
        }
        acks.times[at] = Some(Instant::now());
        while acks.times.len() > ACKS {
            acks.times.pop_front();
            acks.first += 1;
        }
    }

    /// Records the watch lag of an event. It is zero if the event precedes its acknowledgement or
    /// the run. A cache serves no clients while listing, so lag starts no earlier than `listed`,
    /// the end of its last list.
    pub fn seen(&self, resource: Resource, revision: i64, listed: Option<Instant>) {
        let lag = {
            let acks = self.acks.borrow();
            let at = usize::try_from(revision - acks.first).ok();
            let acknowledged = at.and_then(|at| acks.times.get(at).copied().flatten());
            acknowledged.map_or(Duration::ZERO, |at| at.max(listed.unwrap_or(at)).elapsed())
        };
        self.latency(Kind::Lag, resource, lag);
    }

    /// Appends the current second to the timeline and starts the next.
    pub fn tick(&self) {
        if !self.on.get() {
            return;
        }
        let (writes, lag) = &mut *self.now.borrow_mut();
        self.measured.borrow_mut().timeline.push(Second {
            writes: writes.len(),
            p99: writes.value_at_quantile(0.99),
            max: writes.max(),
            lag: *lag,
        });
        writes.reset();
        *lag = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn watch_lag_is_measured_from_acknowledgement() {
        let record = Record::new();
        record.measure(true);
        record.acknowledged(Resource::Pods, 10);
        record.acknowledged(Resource::Pods, 12);
        std::thread::sleep(Duration::from_millis(2));
        for revision in [10, 11, 12, 13, 3] {
            record.seen(Resource::Pods, revision, None);
        }
        record.seen(Resource::Pods, 10, Some(Instant::now()));
        let latencies = record.take().latencies;
        let lags = &latencies[&(Kind::Lag, Resource::Pods)];
        assert_eq!(lags.len(), 6);
        assert_eq!(lags.count_between(2_000_000, measured::LONGEST_NS), 2);
    }

    #[test]
    fn nothing_is_recorded_during_warmup() {
        let record = Record::new();
        record.took(Kind::Get, Resource::Pods, Instant::now());
        record.failed(&Status::unavailable("gone"));
        let measured = record.take();
        assert!(measured.latencies.is_empty() && measured.errors.is_empty());
    }
}
