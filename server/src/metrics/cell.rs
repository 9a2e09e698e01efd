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

/// Upper bounds of a histogram's buckets, in nanoseconds, ascending.
pub type Bounds = [u64; BUCKETS];

/// Number of histogram buckets, excluding `+Inf`.
pub const BUCKETS: usize = 14;

/// etcd's buckets for disk latencies: 1 ms doubled up to 8.192 s.
pub const DISK_BOUNDS: Bounds = growing(1_000_000, 1);

/// RPC latency buckets, the first of etcd's range buckets: 0.1 ms doubled up to 0.8 s.
pub const CALL_BOUNDS: Bounds = growing(100_000, 1);

/// Fine-grained buckets: 1 us quadrupled up to 67 s.
pub const FINE_BOUNDS: Bounds = growing(1_000, 2);

/// The default buckets of Prometheus' library, 5 ms to 10 s, and three above them.
pub const HANDLING_BOUNDS: Bounds = {
    let ms = [
        5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 50_000, 100_000,
    ];
    let mut bounds: Bounds = ms;
    let mut i = 0;
    while i < BUCKETS {
        bounds[i] *= 1_000_000;
        i += 1;
    }
    bounds
};

/// Exponential bounds: each is the previous one shifted left by `bits`.
const fn growing(first: u64, bits: usize) -> Bounds {
    let mut bounds = [0; BUCKETS];
    let mut i = 0;
    while i < BUCKETS {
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
