//! A core's busiest prefixes and slowest requests of the last minutes, for the status page. They
//! hold keys, so they never appear in `/metrics`. Most requests only pass [`Activity::select`].

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use super::cell::Counter;

/// How far the status page looks back.
pub const WINDOW: Duration = Duration::from_secs(300);
const MINUTE: Duration = Duration::from_secs(60);

/// Length of the lists of prefixes and of slow requests.
const LISTED: usize = 10;

/// Prefixes counted per core and minute.
const PREFIXES_MAX: usize = 128;
const PREFIX_BYTES_MAX: usize = 64;

/// Each second this many requests are sampled, and half as many whenever their number doubles.
const SAMPLES: u64 = 64;

/// Requests that move this much are always sampled: a few of them may be most of the traffic.
const LARGE_BYTES: usize = 256 << 10;

/// Estimated use of a prefix.
#[derive(Clone, Copy, Debug, Default)]
pub struct Load {
    pub reads: u64,
    pub writes: u64,
    pub bytes: u64,
}

impl Load {
    pub fn requests(&self) -> u64 {
        self.reads + self.writes
    }

    fn add(&mut self, other: Self) {
        self.reads += other.reads;
        self.writes += other.writes;
        self.bytes += other.bytes;
    }
}

#[derive(Clone, Debug)]
pub struct SlowRequest {
    pub ended: SystemTime,
    pub took: Duration,
    pub method: &'static str,
    pub code: &'static str,
    pub request: String,
    pub user: String,
    pub remote: String,
    /// Where the time went.
    pub phases: String,
}

#[derive(Debug)]
struct Minute {
    began: Instant,
    /// Each with its rank in the Space-Saving algorithm.
    prefixes: BTreeMap<Vec<u8>, (u64, Load)>,
    slowest: Vec<SlowRequest>,
}

/// Only its core writes this.
#[derive(Debug, Default)]
pub struct Activity {
    second_ends_ns: Counter,
    /// Requests in this second.
    seen: Counter,
    random: Counter,
    /// The duration from which a request is among this minute's slowest.
    slow_ns: Counter,
    /// The newest first.
    minutes: Mutex<VecDeque<Minute>>,
}

impl Activity {
    /// Returns the number of requests that this one stands for, or `None` if it is not sampled.
    pub fn select(&self, now_ns: u64, bytes: usize) -> Option<u64> {
        if now_ns >= self.second_ends_ns.get() {
            self.second_ends_ns.set(now_ns + 1_000_000_000);
            self.seen.set(0);
            self.this_minute(|_| {});
        }
        if bytes >= LARGE_BYTES {
            return Some(1);
        }
        let weight = (self.seen.get() / SAMPLES + 1).next_power_of_two();
        self.seen.inc();
        // A linear congruential generator. Taking every nth would miss clients that take turns.
        let random = self.random.get().wrapping_mul(6_364_136_223_846_793_005);
        self.random.set(random.wrapping_add(1));
        ((random >> 40) & (weight - 1) == 0).then_some(weight)
    }

    pub fn count(&self, key: &[u8], load: Load) {
        let prefix = prefix(key);
        self.this_minute(|Minute { prefixes, .. }| {
            if let Some((rank, known)) = prefixes.get_mut(prefix) {
                *rank += load.requests();
                return known.add(load);
            }
            let mut rank = 0;
            if prefixes.len() == PREFIXES_MAX
                && let Some((least, (its_rank, _))) = prefixes.iter().min_by_key(|(_, it)| it.0)
            {
                let least = least.clone();
                rank = *its_rank;
                prefixes.remove(&least);
            }
            prefixes.insert(prefix.to_vec(), (rank + load.requests(), load));
        });
    }

    pub fn is_among_slowest(&self, took_ns: u64) -> bool {
        took_ns >= self.slow_ns.get()
    }

    pub fn note_slow(&self, request: SlowRequest) {
        self.this_minute(|Minute { slowest, .. }| {
            slowest.push(request);
            keep_slowest(slowest);
            if let Some(last) = slowest.get(LISTED - 1) {
                // In a growing queue, each request is a little slower than the one before.
                let ns = last.took.as_nanos() as u64;
                self.slow_ns.set(ns + ns / 16);
            }
        });
    }

    fn this_minute(&self, change: impl FnOnce(&mut Minute)) {
        let mut minutes = self.minutes.lock().unwrap_or_else(PoisonError::into_inner);
        if minutes
            .front()
            .is_none_or(|it| it.began.elapsed() >= MINUTE)
        {
            minutes.retain(|it| it.began.elapsed() < WINDOW);
            minutes.push_front(Minute {
                began: Instant::now(),
                prefixes: BTreeMap::new(),
                slowest: Vec::new(),
            });
            self.slow_ns.set(0);
        }
        change(&mut minutes[0]);
    }
}

/// The activity of all cores within [`WINDOW`].
#[derive(Debug)]
pub struct Summary {
    pub busiest: Vec<(Vec<u8>, Load)>,
    pub slowest: Vec<SlowRequest>,
}

impl Summary {
    pub fn of<'a>(cores: impl Iterator<Item = &'a Activity>) -> Self {
        let mut prefixes = BTreeMap::<Vec<u8>, Load>::new();
        let mut slowest = Vec::new();
        for core in cores {
            let minutes = core.minutes.lock().unwrap_or_else(PoisonError::into_inner);
            for minute in minutes.iter().filter(|it| it.began.elapsed() < WINDOW) {
                slowest.extend_from_slice(&minute.slowest);
                for (prefix, (_, load)) in &minute.prefixes {
                    prefixes.entry(prefix.clone()).or_default().add(*load);
                }
            }
        }
        keep_slowest(&mut slowest);
        let mut busiest = Vec::from_iter(prefixes);
        busiest.sort_by_key(|(_, load)| Reverse(load.requests()));
        busiest.truncate(LISTED);
        Self { busiest, slowest }
    }
}

fn keep_slowest(requests: &mut Vec<SlowRequest>) {
    requests.sort_by_key(|it| Reverse(it.took));
    requests.truncate(LISTED);
}

/// Up to two directories of `key`, such as `/registry/pods/`. A key without any is its own prefix.
fn prefix(key: &[u8]) -> &[u8] {
    let key = &key[..key.len().min(PREFIX_BYTES_MAX)];
    let ends = memchr::memchr2_iter(b'/', b':', key).filter(|at| *at > 0);
    ends.take(2).last().map_or(key, |end| &key[..=end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_samples_find_a_busy_prefix_among_countless_others() {
        let (activity, mut samples) = (Activity::default(), 0);
        // Ten seconds, at 100,000 requests a second.
        for n in 0..1_000_000 {
            let Some(reads) = activity.select(n * 10_000, 100) else {
                continue;
            };
            let key = match n % 4 {
                1 => format!("/a/b/c/{n}"),
                _ => n.to_string(),
            };
            activity.count(
                key.as_bytes(),
                Load {
                    reads,
                    ..Load::default()
                },
            );
            samples += 1;
        }
        assert!(samples < 5000, "{samples}");
        activity.this_minute(|it| assert!(it.prefixes.len() <= PREFIXES_MAX));
        let (prefix, load) = &Summary::of([&activity].into_iter()).busiest[0];
        assert_eq!(prefix, b"/a/b/");
        assert!((190_000..310_000).contains(&load.reads), "{load:?}");
    }
}
