//! Where the reads and writes of bulk work and upkeep wait for the disk, so that the log and a
//! get's page do not wait behind them. All cores share the disk, and so this queue. The two classes
//! take turns, and so do the readers within each, however many operations one has waiting.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use engine::env::activity::Class;
use engine::env::reader::Reader;

use super::depth::Depth;
use crate::monotonic::now_ns;
use crate::timer::within;

/// If no operation has begun for this long, one more may. A hung operation, or one on a hung core,
/// thus stops no others.
const STALLED: Duration = Duration::from_millis(500);

static QUEUE: LazyLock<Mutex<Queue>> = LazyLock::new(Mutex::default);

fn queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

#[derive(Default)]
struct Queue {
    depth: Depth,
    /// The operations that may run, and how many of them are on the disk.
    admitted: u64,
    running: u64,
    admitted_at_ns: u64,
    /// Bulk work and upkeep.
    waiting: [Line; 2],
    /// Which of the two lines was served last.
    last_line: usize,
    last_number: u64,
}

/// An operation's reader, and its number.
type Key = (Reader, u64);

#[derive(Default)]
struct Line {
    waiting: BTreeMap<Key, Waker>,
    /// The reader that was served last.
    served: Option<Reader>,
}

impl Line {
    /// The first operation of the next reader in the circle.
    fn pop(&mut self) -> Option<Waker> {
        let after = |served| self.waiting.range((served, u64::MAX)..).next();
        let (&key, _) = (self.served.and_then(after)).or_else(|| self.waiting.first_key_value())?;
        self.served = Some(key.0);
        self.waiting.remove(&key)
    }
}

impl Queue {
    fn admit(&mut self) {
        self.admitted += 1;
        self.admitted_at_ns = now_ns();
    }

    /// Admits the next one if there is room, and returns its task.
    fn admit_next(&mut self) -> Option<Waker> {
        if self.admitted >= self.depth.get() {
            return None;
        }
        if !self.waiting[1 - self.last_line].waiting.is_empty() {
            self.last_line = 1 - self.last_line;
        }
        let task = self.waiting[self.last_line].pop()?;
        self.admit();
        Some(task)
    }
}

/// An operation's place in the queue, and then on the disk.
pub(super) struct Place {
    line: usize,
    key: Key,
    /// When it began, and how many then ran.
    begun: Option<(u64, u64)>,
}

impl Place {
    /// Waits until an operation of a background class may begin.
    pub async fn wait(class: Class) -> Self {
        let (mut place, is_admitted) = Self::enter(class);
        if !is_admitted {
            while within(STALLED, place.admission()).await.is_none() {
                place.pass_if_stalled();
            }
        }
        let queue = &mut *queue();
        queue.running += 1;
        place.begun = Some((now_ns(), queue.running));
        place
    }

    fn enter(class: Class) -> (Self, bool) {
        let queue = &mut *queue();
        queue.last_number += 1;
        let line = usize::from(class == Class::Upkeep);
        let key = (Reader::current(), queue.last_number);
        let is_admitted = queue.admitted < queue.depth.get();
        if is_admitted {
            queue.admit();
        } else {
            queue.waiting[line]
                .waiting
                .insert(key, Waker::noop().clone());
        }
        (
            Self {
                line,
                key,
                begun: None,
            },
            is_admitted,
        )
    }

    fn admission(&self) -> impl Future<Output = ()> {
        poll_fn(
            |cx| match queue().waiting[self.line].waiting.get_mut(&self.key) {
                Some(task) => {
                    task.clone_from(cx.waker());
                    Poll::Pending
                }
                None => Poll::Ready(()),
            },
        )
    }

    fn pass_if_stalled(&self) {
        let queue = &mut *queue();
        let is_stalled = Duration::from_nanos(now_ns() - queue.admitted_at_ns) >= STALLED;
        if is_stalled && queue.waiting[self.line].waiting.remove(&self.key).is_some() {
            queue.admit();
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        let mut queue = queue();
        if queue.waiting[self.line].waiting.remove(&self.key).is_some() {
            return;
        }
        queue.admitted -= 1;
        if let Some((began_ns, depth)) = self.begun {
            queue.running -= 1;
            // One stall says little about the next operations.
            let took_ns = (now_ns() - began_ns).min(STALLED.as_nanos() as u64 / 4);
            queue.depth.note(depth, took_ns);
        }
        // Under the lock, no waiting task can end and leave this thread its last waker.
        while let Some(task) = queue.admit_next() {
            task.wake();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_range_waits_for_one_read_of_each_list() {
        let mut line = Line::default();
        let add = |line: &mut Line, reader, number| {
            let key = (Reader::Range(reader), number);
            line.waiting.insert(key, Waker::noop().clone());
        };
        for number in 0..6 * 32 {
            add(&mut line, 2 * (number % 6), number);
        }
        line.pop();
        for small in [1, 5, 11] {
            add(&mut line, small, 1000);
            let mut waited = 0;
            while line.pop().is_some() && line.served != Some(Reader::Range(small)) {
                waited += 1;
            }
            assert!(waited <= 6, "{waited} reads");
        }
    }
}
