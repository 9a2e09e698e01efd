//! Where operations wait for the disk, which cannot give one back once it has it. All cores share
//! the disk, and so this queue.
//!
//! Bulk work and upkeep get little of the disk at a time, so that the log and a get's page do not
//! wait behind them. The two classes take turns, and so do the readers within each, however many
//! operations one has waiting. The reads of short calls wait only behind [`SHORT_BYTES_MAX`] of
//! their own kind.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use engine::env::activity::Class;
use engine::env::reader::Reader;

use super::depth::Depth;
use crate::monotonic::now_ns;
use crate::timer::within;

/// If no operation has begun for this long, one more may. A hung operation, or one on a hung core,
/// thus stops no others.
const STALLED: Duration = Duration::from_millis(500);

/// What short calls may have on the disk. It is read in vain if their clients leave.
const SHORT_BYTES_MAX: usize = 4 << 20;

/// The line of short calls, after those of bulk work and upkeep.
const SHORT: usize = 2;

static QUEUE: LazyLock<Mutex<Queue>> = LazyLock::new(Mutex::default);

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Queue {
    depth: Depth,
    /// The background operations that may run, and how many of them are on the disk.
    admitted: u64,
    running: u64,
    /// The bytes of the reads of short calls that may run.
    short_bytes: usize,
    /// When each of the two kinds was last admitted.
    admitted_at_ns: [u64; 2],
    waiting: [Line; SHORT + 1],
    /// Which of the two background lines was served last.
    last_line: usize,
    last_number: u64,
}

/// An operation's reader, and its number.
type Key = (Reader, u64);

#[derive(Default)]
struct Line {
    /// Each operation with its bytes.
    waiting: BTreeMap<Key, (usize, Waker)>,
    /// The reader that was served last.
    served: Option<Reader>,
}

impl Line {
    /// The first operation of the next reader in the circle.
    fn pop(&mut self) -> Option<(usize, Waker)> {
        let after = |served| self.waiting.range((served, u64::MAX)..).next();
        let (&key, _) = (self.served.and_then(after)).or_else(|| self.waiting.first_key_value())?;
        self.served = Some(key.0);
        self.waiting.remove(&key)
    }
}

impl Queue {
    fn admit(&mut self, line: usize, bytes: usize) {
        match line {
            SHORT => self.short_bytes += bytes,
            _ => self.admitted += 1,
        }
        self.admitted_at_ns[usize::from(line == SHORT)] = now_ns();
    }

    /// It wakes under the lock, so that no task can end and leave another thread its last waker.
    fn admit_waiting(&mut self) {
        while self.short_bytes < SHORT_BYTES_MAX
            && let Some((bytes, task)) = self.waiting[SHORT].pop()
        {
            self.admit(SHORT, bytes);
            task.wake();
        }
        while self.admitted < self.depth.get() {
            if !self.waiting[1 - self.last_line].waiting.is_empty() {
                self.last_line = 1 - self.last_line;
            }
            let Some((bytes, task)) = self.waiting[self.last_line].pop() else {
                return;
            };
            self.admit(self.last_line, bytes);
            task.wake();
        }
    }
}

/// An operation's place in the queue, and then on the disk.
pub(super) struct Place {
    line: usize,
    key: Key,
    bytes: usize,
    /// When a background operation began, and how many then ran.
    begun: Option<(u64, u64)>,
}

impl Place {
    /// Waits until an operation may begin. `bytes` matters only for the read of a short call.
    pub async fn wait(class: Class, bytes: usize) -> Self {
        let mut place = Self::enter(class, bytes);
        while (within(STALLED, poll_fn(|cx| place.poll_admitted(cx))).await).is_none() {
            place.pass_if_stalled();
        }
        if place.line != SHORT {
            let queue = &mut *queue();
            queue.running += 1;
            place.begun = Some((now_ns(), queue.running));
        }
        place
    }

    fn enter(class: Class, bytes: usize) -> Self {
        let (line, reader) = match class {
            // Short calls go in the order in which they came.
            Class::Short => (SHORT, Reader(0)),
            _ => (usize::from(class == Class::Upkeep), Reader::current()),
        };
        let queue = &mut *queue();
        queue.last_number += 1;
        let key = (reader, queue.last_number);
        (queue.waiting[line].waiting).insert(key, (bytes, Waker::noop().clone()));
        queue.admit_waiting();
        Self {
            line,
            key,
            bytes,
            begun: None,
        }
    }

    fn poll_admitted(&self, cx: &Context<'_>) -> Poll<()> {
        let line = &mut queue().waiting[self.line];
        let Some((_, task)) = line.waiting.get_mut(&self.key) else {
            return Poll::Ready(());
        };
        task.clone_from(cx.waker());
        Poll::Pending
    }

    fn pass_if_stalled(&self) {
        let queue = &mut *queue();
        let admitted_at_ns = queue.admitted_at_ns[usize::from(self.line == SHORT)];
        let is_stalled = Duration::from_nanos(now_ns() - admitted_at_ns) >= STALLED;
        if is_stalled && queue.waiting[self.line].waiting.remove(&self.key).is_some() {
            queue.admit(self.line, self.bytes);
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queue = queue();
        if queue.waiting[self.line].waiting.remove(&self.key).is_some() {
            return;
        }
        match self.line {
            SHORT => queue.short_bytes -= self.bytes,
            _ => queue.admitted -= 1,
        }
        if let Some((began_ns, depth)) = self.begun {
            queue.running -= 1;
            // One stall says little about the next operations.
            let took_ns = (now_ns() - began_ns).min(STALLED.as_nanos() as u64 / 4);
            queue.depth.note(depth, took_ns);
        }
        queue.admit_waiting();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_range_waits_for_one_read_of_each_list() {
        let mut line = Line::default();
        let add = |line: &mut Line, reader, number| {
            let key = (Reader(reader), number);
            line.waiting.insert(key, (0, Waker::noop().clone()));
        };
        for number in 0..6 * 32 {
            add(&mut line, 2 * (number % 6), number);
        }
        line.pop();
        for small in [1, 5, 11] {
            add(&mut line, small, 1000);
            let mut waited = 0;
            while line.pop().is_some() && line.served != Some(Reader(small)) {
                waited += 1;
            }
            assert!(waited <= 6, "{waited} reads");
        }
    }
}
