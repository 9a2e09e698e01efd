//! Records a run's latencies, errors and timeline.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use super::schedule::Schedule;
use crate::client::Status;
use crate::measured::{self, Errors, histogram, note};

const PIECES: u32 = 300;
const PIECE_MIN: Duration = Duration::from_millis(100);

/// Minimum gap between responses that is reported as a stall.
const STALL_MIN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Piece {
    pub operations: u64,
    pub p99_ns: u64,
    pub max_ns: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Stall {
    /// Offset from the start of the measurement window.
    pub at: Duration,
    pub took: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Window {
    from: Instant,
    to: Instant,
}

/// Collects results. An operation counts if it was due within the measurement window, regardless of
/// when it completed.
pub struct Record {
    window: Cell<Option<Window>>,
    piece_length: Cell<Duration>,
    /// Latencies in nanoseconds, by operation name.
    pub latencies: RefCell<BTreeMap<&'static str, Histogram<u64>>>,
    /// Count and last message of failed operations, by status code name.
    pub errors: RefCell<Errors>,
    /// Timeline intervals. The last one is still open.
    pieces: RefCell<Vec<Piece>>,
    piece: RefCell<Histogram<u64>>,
    last_end: Cell<Option<Instant>>,
    pub stalls: RefCell<Vec<Stall>>,
    /// A longer gap between responses is a stall.
    apart: Cell<Duration>,
    /// Open-loop send delay (due to sent) in nanoseconds. Excludes operations held back by the
    /// in-flight limit.
    pub lateness: RefCell<Histogram<u64>>,
    steps: RefCell<Steps>,
}

impl Default for Record {
    fn default() -> Record {
        Record::new()
    }
}

impl Record {
    /// Creates an empty record, which ignores everything until [`Record::begin`].
    pub fn new() -> Record {
        Record {
            window: Cell::new(None),
            piece_length: Cell::new(PIECE_MIN),
            latencies: RefCell::default(),
            errors: RefCell::default(),
            pieces: RefCell::default(),
            piece: RefCell::new(histogram()),
            last_end: Cell::new(None),
            stalls: RefCell::default(),
            apart: Cell::new(STALL_MIN),
            lateness: RefCell::new(histogram()),
            steps: RefCell::default(),
        }
    }

    /// Sets the measurement window to start at `from` and last for `length`.
    pub fn begin(&self, from: Instant, length: Duration, schedule: &Schedule) {
        let every = schedule.least().map_or(0.0, |rate| 1.0 / rate);
        let every = Duration::from_secs_f64(every);
        *self.steps.borrow_mut() = Steps::new(schedule, length);
        self.window.set(Some(Window {
            from,
            to: from + length,
        }));
        self.piece_length.set((length / PIECES).max(PIECE_MIN));
        self.apart.set(STALL_MIN.max(every * 10));
        self.last_end.set(Some(from));
    }

    /// Ends the measurement window early, at `at`.
    pub fn end(&self, at: Instant) {
        if let Some(window) = self.window.get() {
            let to = window.to.min(at);
            self.window.set(Some(Window { to, ..window }));
        }
    }

    pub fn measured(&self) -> Duration {
        self.window
            .get()
            .map_or(Duration::ZERO, |w| w.to.saturating_duration_since(w.from))
    }

    fn counts(&self, due: Instant) -> Option<Window> {
        self.window.get().filter(|w| w.from <= due && due < w.to)
    }

    pub fn sent(&self, due: Instant) {
        if self.counts(due).is_some() {
            note(&mut self.lateness.borrow_mut(), due.elapsed());
        }
    }

    pub fn took(&self, name: &'static str, due: Instant) {
        self.took_since(name, due, due);
    }

    /// Like [`Record::took`], but measures the latency from `since`.
    pub fn took_since(&self, name: &'static str, due: Instant, since: Instant) {
        self.took_until(name, due, since, Instant::now());
    }

    /// Like [`Record::took_since`], for an operation that completed at `now`.
    fn took_until(&self, name: &'static str, due: Instant, since: Instant, now: Instant) {
        let Some(window) = self.counts(due) else {
            return;
        };
        let latency = now.saturating_duration_since(since);
        let mut all = self.latencies.borrow_mut();
        note(all.entry(name).or_insert_with(histogram), latency);
        let end = now.saturating_duration_since(window.from);
        let mut steps = self.steps.borrow_mut();
        steps.took(due - window.from, end, latency);
        self.course(window, now, latency);
    }

    fn course(&self, window: Window, now: Instant, latency: Duration) {
        let since = now.saturating_duration_since(window.from);
        let place = (since.as_nanos() / self.piece_length.get().as_nanos()) as usize;
        if now < window.to {
            let mut pieces = self.pieces.borrow_mut();
            if place >= pieces.len() {
                self.close_piece(&mut pieces);
                pieces.resize(place + 1, Piece::default());
            }
            note(&mut self.piece.borrow_mut(), latency);
        }
        let last = self.last_end.replace(Some(now)).unwrap_or(now);
        self.stall(window, last, now);
    }

    fn close_piece(&self, pieces: &mut [Piece]) {
        let mut piece = self.piece.borrow_mut();
        if let Some(last) = pieces.last_mut() {
            *last = Piece {
                operations: piece.len(),
                p99_ns: piece.value_at_quantile(0.99),
                max_ns: piece.max(),
            };
        }
        piece.reset();
    }

    pub fn failed(&self, status: &Status, due: Instant) {
        if let Some(window) = self.counts(due) {
            measured::failed(&mut self.errors.borrow_mut(), status);
            self.steps.borrow_mut().failed(due - window.from);
        }
    }

    /// Finishes the record. A gap that lasts to the end of the window also counts as a stall.
    pub fn close(&self) {
        if let (Some(window), Some(last)) = (self.window.get(), self.last_end.get()) {
            self.stall(window, last, window.to);
        }
    }

    fn stall(&self, window: Window, last: Instant, next: Instant) {
        let took = next.saturating_duration_since(last);
        if took > self.apart.get() {
            let at = last.saturating_duration_since(window.from);
            self.stalls.borrow_mut().push(Stall { at, took });
        }
    }

    /// The steps that were started. Empty for a constant rate.
    pub fn steps(&self) -> Vec<Step> {
        self.steps.borrow().begun(self.measured())
    }

    /// Returns the timeline's interval length and its intervals.
    pub fn pieces(&self) -> (Duration, Vec<Piece>) {
        let mut pieces = self.pieces.borrow_mut();
        if !self.piece.borrow().is_empty() {
            self.close_piece(&mut pieces);
        }
        (self.piece_length.get(), pieces.clone())
    }

    pub fn all(&self) -> Histogram<u64> {
        measured::sum(self.latencies.borrow().values())
    }

    pub fn errors_total(&self) -> u64 {
        measured::errors_total(&self.errors.borrow())
    }
}

#[derive(Clone, Debug)]
pub struct Step {
    /// Offset from the start of the run.
    pub at: Duration,
    /// Duration of the step, truncated if the run ended during it.
    pub length: Duration,
    /// Target operations per second; the average for a ramp.
    pub asked: f64,
    /// Latencies of the operations due in this step, in nanoseconds.
    pub latencies: Histogram<u64>,
    pub errors: u64,
    /// Responses received during this step, regardless of due time.
    pub answers: u64,
}

impl Step {
    pub fn reached(&self) -> f64 {
        self.answers as f64 / self.length.as_secs_f64()
    }
}

/// The equal-length steps of a run. Empty for a constant rate.
#[derive(Clone, Debug, Default)]
pub struct Steps {
    length: Duration,
    all: Vec<Step>,
}

impl Steps {
    pub fn new(schedule: &Schedule, length: Duration) -> Steps {
        let parts = schedule.parts();
        let each = length / u32::try_from(parts.len().max(1)).unwrap_or(u32::MAX);
        let step = |(number, asked): (u32, f64)| Step {
            at: each * number,
            length: each,
            asked,
            latencies: histogram(),
            errors: 0,
            answers: 0,
        };
        Steps {
            length,
            all: (0..).zip(parts).map(step).collect(),
        }
    }

    /// The step that contains offset `since`.
    fn at(&mut self, since: Duration) -> Option<&mut Step> {
        if since >= self.length || self.all.is_empty() {
            return None;
        }
        let count = self.all.len();
        // Rounding can put the first operation of a step 1 ns before the step starts.
        let place = (since.as_nanos() + 1) * count as u128 / self.length.as_nanos();
        self.all.get_mut((place as usize).min(count - 1))
    }

    /// Records a successful operation. `due` and `end` are offsets from the start of the run.
    pub fn took(&mut self, due: Duration, end: Duration, latency: Duration) {
        if let Some(step) = self.at(end) {
            step.answers += 1;
        }
        if let Some(step) = self.at(due) {
            note(&mut step.latencies, latency);
        }
    }

    pub fn failed(&mut self, due: Duration) {
        if let Some(step) = self.at(due) {
            step.errors += 1;
        }
    }

    /// The steps that started within `measured`, with the last one truncated to fit.
    pub fn begun(&self, measured: Duration) -> Vec<Step> {
        let begun = self.all.iter().filter(|step| step.at < measured).cloned();
        let cut = |step: Step| Step {
            length: step.length.min(measured - step.at),
            ..step
        };
        begun.map(cut).collect()
    }
}

#[cfg(test)]
mod tests;
