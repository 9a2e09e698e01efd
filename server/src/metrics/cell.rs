//! Counters, gauges and histograms with one writer and any number of readers.
//!
//! The writer adds with a relaxed load and store, which is as cheap as a plain variable. Readers
//! never see a torn value, but get no consistent snapshot across values. Two writers would lose
//! updates, so each block of metrics belongs to one core.

use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

impl Counter {
    pub fn inc(&self) {
        self.add(1);
    }

    pub fn add(&self, n: u64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(n), Relaxed);
    }

    /// Stores a total that is counted elsewhere. Only the owning core may call this.
    pub fn set(&self, sum: u64) {
        self.0.store(sum, Relaxed);
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

#[derive(Debug, Default)]
pub struct Gauge(AtomicI64);

impl Gauge {
    /// Sets the value. Any thread may call this, provided none calls `add`.
    pub fn set(&self, value: i64) {
        self.0.store(value, Relaxed);
    }

    pub fn add(&self, n: i64) {
        self.0.store(self.0.load(Relaxed).wrapping_add(n), Relaxed);
    }

    pub fn get(&self) -> i64 {
        self.0.load(Relaxed)
    }
}

/// Upper bounds of a histogram's buckets, ascending. Durations are in nanoseconds.
pub type Bounds = [u64];

/// The most buckets of any histogram, excluding `+Inf`.
const BUCKETS: usize = 24;

const MS: u64 = 1_000_000;

// etcd's buckets.
pub const DISK_BOUNDS: [u64; 14] = growing(MS, 1);
pub const RANGE_BOUNDS: [u64; 20] = growing(MS / 10, 1);
pub const ROUND_TRIP_BOUNDS: [u64; 16] = growing(MS / 10, 1);
pub const DEFRAG_BOUNDS: [u64; 13] = growing(100 * MS, 1);
pub const SNAPSHOT_BOUNDS: [u64; 17] = growing(10 * MS, 1);
pub const HASH_BOUNDS: [u64; 15] = growing(10 * MS, 1);
pub const SWEEP_BOUNDS: [u64; 14] = growing(100 * MS, 1);
pub const STEP_BOUNDS: [u64; 13] = growing(MS, 1);
pub const INDEX_STEP_BOUNDS: [u64; 14] = growing(MS / 2, 1);
pub const TTL_BOUNDS: [u64; 24] = growing(1, 1);

/// etcd's buckets for requests, from 1 ms, and four below them.
pub const CALL_BOUNDS: [u64; 18] = {
    let mut bounds = growing(MS / 10, 1);
    bounds.split_at_mut(4).1.copy_from_slice(&DISK_BOUNDS);
    bounds
};

/// Fine-grained buckets: 1 us quadrupled up to 67 s.
pub const FINE_BOUNDS: [u64; 14] = growing(1_000, 2);

/// The default buckets of Prometheus' library, 5 ms to 10 s, and three above them.
pub const HANDLING_BOUNDS: [u64; 14] = {
    let mut bounds = [
        5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000,
    ];
    let mut i = 0;
    while i < bounds.len() {
        bounds[i] *= MS;
        i += 1;
    }
    bounds
};

/// Exponential bounds: each is the previous one shifted left by `bits`.
const fn growing<const N: usize>(first: u64, bits: usize) -> [u64; N] {
    assert!(N <= BUCKETS);
    let mut bounds = [0; N];
    let mut i = 0;
    while i < N {
        bounds[i] = first << (i * bits);
        i += 1;
    }
    bounds
}

#[derive(Debug)]
pub struct Histogram {
    bounds: &'static Bounds,
    /// Observations per bucket. Not cumulative, unlike the exported values.
    counts: [Counter; BUCKETS + 1],
    sum_ns: Counter,
}

impl Histogram {
    pub fn new(bounds: &'static Bounds) -> Self {
        Self {
            bounds,
            counts: Default::default(),
            sum_ns: Counter::default(),
        }
    }

    pub fn snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::empty(self.bounds);
        snapshot.add(self);
        snapshot
    }

    pub fn observe(&self, duration: Duration) {
        self.observe_ns(u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX));
    }

    pub fn observe_ns(&self, ns: u64) {
        let bucket = self
            .bounds
            .iter()
            .position(|bound| ns <= *bound)
            .unwrap_or(BUCKETS);
        self.counts[bucket].inc();
        self.sum_ns.add(ns);
    }
}

/// The sum of several histograms.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Snapshot {
    pub bounds: &'static Bounds,
    /// Observations per bucket; the last bucket is `+Inf`.
    pub counts: [u64; BUCKETS + 1],
    pub sum_ns: u64,
}

impl Snapshot {
    pub fn empty(bounds: &'static Bounds) -> Self {
        Self {
            bounds,
            counts: [0; BUCKETS + 1],
            sum_ns: 0,
        }
    }

    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    pub fn mean_ns(&self) -> Option<u64> {
        self.sum_ns.checked_div(self.count())
    }

    /// The lowest bound that covers `percent` of the observations. `None` for `+Inf`.
    pub fn bound_ns(&self, percent: u64) -> Option<u64> {
        let (wanted, mut below) = ((self.count() * percent).div_ceil(100), 0);
        let bucket = self.counts.iter().position(|count| {
            below += count;
            below >= wanted
        });
        self.bounds.get(bucket?).copied()
    }

    /// Adds or subtracts another snapshot with the same bounds.
    #[must_use]
    pub fn combine(&self, other: &Self, by: fn(u64, u64) -> u64) -> Self {
        Self {
            bounds: self.bounds,
            counts: std::array::from_fn(|at| by(self.counts[at], other.counts[at])),
            sum_ns: by(self.sum_ns, other.sum_ns),
        }
    }

    pub fn add(&mut self, histogram: &Histogram) {
        debug_assert_eq!(
            self.bounds, histogram.bounds,
            "merged histograms have the same bounds"
        );
        for (sum, count) in self.counts.iter_mut().zip(&histogram.counts) {
            *sum += count.get();
        }
        self.sum_ns = self.sum_ns.wrapping_add(histogram.sum_ns.get());
    }
}
