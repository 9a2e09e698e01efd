//! The order of a core's short tasks: the one that has had the least time goes first. A connection
//! with a few small calls thus runs at once, and one that floods gets no more than its share.
//!
//! This is start-time fair queueing. A task's *service* is the time that it has run, but never much
//! less than the *fair service*, which a task that was always ready would have had. So a task gains
//! nothing by having been idle for long, and pays nothing for what it did long ago.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::turn::SLICE_NS;

/// How far a task's service may lie behind the fair service.
const CREDIT_NS: u64 = SLICE_NS;

/// The service of a task whose last turn has [stepped back](super::turn::step_back).
const STEPPED_BACK: u64 = u64::MAX;

#[derive(Clone, Copy, Debug, Default)]
pub struct TurnCost {
    pub(super) charged_ns: u64,
    pub(super) steps_back: bool,
}

/// Ready tasks. Whoever runs them keeps the service of those that are not ready.
pub struct LeastServed<T> {
    ready: BinaryHeap<Ready<T>>,
    fair_service_ns: u64,
    arrivals: u64,
    /// Whether the task that was taken last had the least service that a task can have.
    was_fresh: bool,
}

struct Ready<T> {
    service_ns: u64,
    arrival: u64,
    task: T,
}

impl<T> Default for LeastServed<T> {
    fn default() -> Self {
        Self {
            ready: BinaryHeap::new(),
            fair_service_ns: CREDIT_NS,
            arrivals: 0,
            was_fresh: false,
        }
    }
}

impl<T> LeastServed<T> {
    #[inline]
    pub fn len(&self) -> usize {
        self.ready.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    /// Returns the service with which the task waits. That of a new task is 0 before.
    #[inline]
    pub fn push(&mut self, service_ns: u64, task: T) -> u64 {
        let service_ns = match service_ns {
            STEPPED_BACK => self.fair_service_ns + CREDIT_NS,
            _ => service_ns.max(self.fair_service_ns - CREDIT_NS),
        };
        self.arrivals += 1;
        self.ready.push(Ready {
            service_ns,
            arrival: self.arrivals,
            task,
        });
        service_ns
    }

    /// The next task and its service.
    #[inline]
    pub fn pop(&mut self) -> Option<(u64, T)> {
        let next = self.ready.pop()?;
        self.was_fresh = next.service_ns + CREDIT_NS <= self.fair_service_ns;
        self.fair_service_ns = self.fair_service_ns.max(next.service_ns);
        Some((next.service_ns, next.task))
    }

    /// Notes a turn of a task that is not in the queue. Adds it to the task's `service_ns`.
    #[inline]
    pub fn note_turn(&mut self, service_ns: &mut u64, turn: TurnCost) {
        *service_ns = match turn.steps_back {
            true => STEPPED_BACK,
            // A task that ran without queueing may still have that mark, which this clears.
            false => service_ns.wrapping_add(turn.charged_ns),
        };
        // The service of a fresh task does not raise the fair service, so an endless supply of
        // those would starve the others.
        if std::mem::take(&mut self.was_fresh) {
            self.fair_service_ns += turn.charged_ns / (self.ready.len() as u64 + 1);
        }
    }
}

impl<T> Ord for Ready<T> {
    /// The greatest runs first.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.service_ns, other.arrival).cmp(&(self.service_ns, self.arrival))
    }
}

impl<T> PartialOrd for Ready<T> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<T> PartialEq for Ready<T> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl<T> Eq for Ready<T> {}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Runs the next task for `took_ns`, and returns it with its new service.
    fn run(queue: &mut LeastServed<u32>, took_ns: impl Fn(u32) -> u64) -> (u64, u32) {
        let (mut service_ns, task) = queue.pop().unwrap();
        let turn = TurnCost {
            charged_ns: took_ns(task),
            steps_back: task > 1000,
        };
        queue.note_turn(&mut service_ns, turn);
        (service_ns, task)
    }

    #[test]
    fn small_task_passes_those_that_step_back_even_if_it_has_had_more_time() {
        let (mut queue, mut services_ns) = (LeastServed::default(), [0; 1101]);
        for round in 0..100 {
            for task in (1001..=1100).chain([0]) {
                queue.push(services_ns[task as usize], task);
            }
            for turn in 0..=100 {
                let (service_ns, task) = run(&mut queue, |it| SLICE_NS / (5 + u64::from(it)));
                services_ns[task as usize] = service_ns;
                assert!(round == 0 || (task == 0) == (turn == 0));
            }
        }
    }

    #[test]
    fn small_task_passes_a_hundred_floods_even_if_it_once_flooded() {
        let mut queue = LeastServed::default();
        for task in 0..=100 {
            queue.push(0, task);
        }
        let mut small_ns = 0;
        for turn in 0..10_000 {
            match run(&mut queue, |_| SLICE_NS) {
                (service_ns, 0) if turn > 5000 => small_ns = service_ns,
                (service_ns, task) => _ = queue.push(service_ns, task),
            }
        }
        for _ in 0..1000 {
            queue.push(small_ns, 0);
            let task;
            (small_ns, task) = run(&mut queue, |_| SLICE_NS / 50);
            assert_eq!(task, 0);
            for _ in 0..10 {
                let (service_ns, flood) = run(&mut queue, |_| SLICE_NS);
                queue.push(service_ns, flood);
            }
        }
    }

    #[test]
    fn busy_tasks_get_equal_time_whatever_their_turns() {
        let (mut queue, mut time_ns) = (LeastServed::default(), [0; 3]);
        let took_ns = |task| SLICE_NS / 10_u64.pow(task);
        for task in 0..3 {
            queue.push(0, task);
        }
        for _ in 0..111_000 {
            let (service_ns, task) = run(&mut queue, took_ns);
            time_ns[task as usize] += took_ns(task);
            queue.push(service_ns, task);
        }
        assert!(
            time_ns
                .iter()
                .all(|it| it.abs_diff(1000 * SLICE_NS) <= SLICE_NS)
        );
    }

    #[test]
    fn endless_new_tasks_do_not_starve_an_old_one() {
        let (mut queue, mut old_turns) = (LeastServed::default(), 0);
        for task in 0..10 {
            queue.push(0, task);
        }
        for _ in 0..10_000 {
            match run(&mut queue, |_| SLICE_NS) {
                (service_ns, 0) => {
                    old_turns += 1;
                    queue.push(service_ns, 0)
                }
                (_, new) => queue.push(0, new),
            };
        }
        assert!(old_turns > 300, "{old_turns}");
    }
}
