//! Records one thread's latencies, errors and timeline.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use super::results::{Interval, Results, Stall, Step, Tally};
use super::schedule::Schedule;
use crate::client::Status;
use crate::measured::{Latencies, nanos};

const INTERVALS: u32 = 300;
const INTERVAL_MIN: Duration = Duration::from_millis(100);
const STALL_MIN: Duration = Duration::from_millis(100);

/// Shared by the tasks of a thread. Ignores everything outside a measurement.
#[derive(Default)]
pub struct Record(RefCell<Option<Window>>);

impl Record {
    /// Measures from `from` on, for `length`.
    pub(super) fn begin(&self, from: Instant, length: Duration, schedule: &Schedule) {
        let ten_apart = schedule.least().map_or(0.0, |rate| 10.0 / rate);
        let results = Results {
            measured: length,
            interval: (length / INTERVALS).max(INTERVAL_MIN),
            stall_min: STALL_MIN.max(Duration::from_secs_f64(ten_apart)),
            steps: vec![Step::default(); schedule.parts().len()],
            ..Results::default()
        };
        self.0.replace(Some(Window {
            from,
            to: from + length,
            length,
            tallies: Vec::new(),
            interval: Latencies::default(),
            interval_end: results.interval,
            last_response: Duration::ZERO,
            results,
        }));
    }

    fn with(&self, change: impl FnOnce(&mut Window)) {
        if let Some(window) = &mut *self.0.borrow_mut() {
            change(window);
        }
    }

    /// Ends the measured time at `at`, if that is early.
    pub(super) fn end(&self, at: Instant) {
        self.with(|window| window.to = at.clamp(window.from, window.to));
    }

    pub(super) fn sent(&self, due: Instant) {
        self.with(|window| {
            if window.contains(due) {
                window.results.lateness.note(nanos(due.elapsed()));
            }
        });
    }

    /// Notes an operation that succeeded at `now`, and whose latency runs from `since`.
    pub fn took(&self, name: &'static str, due: Instant, since: Instant, now: Instant) {
        self.with(|window| window.took((name, 1), due, nanos(now - since), now));
    }

    /// The same for `count` operations that were sent together when they were `due`.
    pub(super) fn all_took(&self, name: &'static str, count: u64, due: Instant, now: Instant) {
        self.with(|window| window.took((name, count), due, nanos(now - due), now));
    }

    pub fn failed(&self, status: &Status, due: Instant, count: u64) {
        self.with(|window| {
            if window.contains(due) {
                let (errors, last) = window.results.errors.entry(status.name()).or_default();
                *errors += count;
                last.clone_from(&status.message);
                if let Some(step) = window.step(due) {
                    step.errors += count;
                }
            }
        });
    }

    /// Ends the measurement.
    pub(super) fn take(&self) -> Results {
        self.0.take().map(Window::close).unwrap_or_default()
    }
}

/// A measurement in progress.
struct Window {
    from: Instant,
    to: Instant,
    /// As planned, even if `to` has moved.
    length: Duration,
    results: Results,
    /// So few that a search beats a map.
    tallies: Vec<(&'static str, Tally)>,
    /// The latencies of the timeline's open interval.
    interval: Latencies,
    interval_end: Duration,
    last_response: Duration,
}

impl Window {
    fn contains(&self, at: Instant) -> bool {
        self.from <= at && at < self.to
    }

    fn step(&mut self, at: Instant) -> Option<&mut Step> {
        let last = self.results.steps.len().checked_sub(1)?;
        // Rounding can put the first operation of a step 1 ns before the step starts.
        let place = ((at - self.from).as_nanos() + 1) * (last as u128 + 1) / self.length.as_nanos();
        self.results.steps.get_mut(last.min(place as usize))
    }

    fn took(
        &mut self,
        (name, count): (&'static str, u64),
        due: Instant,
        latency_ns: u64,
        now: Instant,
    ) {
        if now < self.from || due >= self.to {
            return;
        }
        let place = self.tallies.iter().position(|(known, _)| *known == name);
        let place = place.unwrap_or_else(|| {
            self.tallies.push((name, Tally::default()));
            self.tallies.len() - 1
        });
        if self.contains(due) {
            self.tallies[place]
                .1
                .latencies
                .note_times(latency_ns, count);
            if let Some(step) = self.step(due) {
                step.tally.latencies.note_times(latency_ns, count);
            }
        }
        if self.contains(now) {
            self.tallies[place].1.completed += count;
            if let Some(step) = self.step(now) {
                step.tally.completed += count;
            }
            self.advance(now - self.from);
            self.interval.note_times(latency_ns, count);
        }
    }

    /// Moves the timeline to `at`, the offset of a response or of the end.
    fn advance(&mut self, at: Duration) {
        while self.interval_end < at {
            self.close_interval();
        }
        let from = std::mem::replace(&mut self.last_response, at);
        if at > from + self.results.stall_min {
            self.results.stalls.push(Stall { from, to: at });
        }
    }

    fn close_interval(&mut self) {
        self.results.timeline.push(Interval {
            completed: self.interval.len(),
            p99_ns: self.interval.value_at_quantile(0.99),
            max_ns: self.interval.max(),
        });
        self.interval.reset();
        self.interval_end += self.results.interval;
    }

    fn close(mut self) -> Results {
        self.results.measured = self.to - self.from;
        self.advance(self.results.measured);
        self.close_interval();
        let tallies = self.tallies.into_iter();
        self.results.by_operation = tallies.map(|(name, tally)| (name.into(), tally)).collect();
        self.results
    }
}

#[cfg(test)]
mod tests;
