//! The order of a core's short tasks: the one that has had the least time goes first. A connection
//! with a few small calls thus runs at once, and one that floods gets no more than its share.
//!
//! This is start-time fair queueing. A task's *service* is the time that it has run, but never far
//! from the *fair service*, which a task that was always ready would have had. So a task gains
//! nothing by having been idle for long, and pays little if the thread was suspended in its turn.

use std::collections::BTreeMap;

use super::turn::SLICE_NS;

/// How far a task's service may lie behind the fair service, or ahead of it.
const CREDIT_NS: u64 = SLICE_NS;

/// Ready tasks. Whoever runs them keeps the service of those that are not ready.
pub struct LeastServed<T> {
    /// By their service, and then in the order of their arrival.
    ready: BTreeMap<(u64, u64), T>,
    fair_service_ns: u64,
    arrivals: u64,
    /// Whether the task that was taken last had the least service that a task can have.
    was_fresh: bool,
}

impl<T> Default for LeastServed<T> {
    fn default() -> Self {
        Self {
            ready: BTreeMap::new(),
            fair_service_ns: CREDIT_NS,
            arrivals: 0,
            was_fresh: false,
        }
    }
}

impl<T> LeastServed<T> {
    pub fn len(&self) -> usize {
        self.ready.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ready.is_empty()
    }

    /// Returns the service with which the task waits. That of a new task is 0 before.
    pub fn push(&mut self, service_ns: u64, task: T) -> u64 {
        let service_ns = service_ns.clamp(
            self.fair_service_ns - CREDIT_NS,
            self.fair_service_ns + CREDIT_NS,
        );
        self.arrivals += 1;
        self.ready.insert((service_ns, self.arrivals), task);
        service_ns
    }

    /// The next task and its service.
    pub fn pop(&mut self) -> Option<(u64, T)> {
        let ((service_ns, _), task) = self.ready.pop_first()?;
        self.was_fresh = service_ns + CREDIT_NS <= self.fair_service_ns;
        self.fair_service_ns = self.fair_service_ns.max(service_ns);
        Some((service_ns, task))
    }

    /// Notes the turn that has just ended, of a task that is not in the queue. Adds it to
    /// the task's `service_ns`. Returns whether that task was a small one, and a busy one is next.
    pub fn note_turn(&mut self, service_ns: &mut u64, took_ns: u64) -> bool {
        let was_fresh = std::mem::take(&mut self.was_fresh);
        let is_busy_next = (self.ready.first_key_value())
            .is_some_and(|(next, _)| was_fresh && next.0 + CREDIT_NS / 2 > self.fair_service_ns);
        *service_ns += took_ns;
        // The service of a fresh task does not raise the fair service, so an endless supply of
        // those would starve the others.
        if was_fresh {
            self.fair_service_ns += took_ns.min(CREDIT_NS) / (self.ready.len() as u64 + 1);
        }
        is_busy_next
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// Runs the next task for `took_ns`, and returns it with its new service.
    fn run(queue: &mut LeastServed<u32>, took_ns: impl Fn(u32) -> u64) -> (u64, u32) {
        let (mut service_ns, task) = queue.pop().unwrap();
        queue.note_turn(&mut service_ns, took_ns(task));
        (service_ns, task)
    }

    #[test]
    fn task_that_was_suspended_in_its_turn_waits_for_about_a_slice_of_each_other() {
        let mut queue = LeastServed::default();
        for task in 0..=10 {
            queue.push(0, task);
        }
        let took_ns = |task| if task == 0 { 20 * SLICE_NS } else { SLICE_NS };
        let turns = (0..1000).map(|_| {
            let (service_ns, task) = run(&mut queue, took_ns);
            queue.push(service_ns, task);
            task
        });
        let turns = Vec::from_iter(turns);
        assert!(turns.windows(35).all(|it| it.contains(&0)), "{turns:?}");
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
    fn only_the_last_small_task_before_a_flood_ends_a_round() {
        let (mut queue, mut flood_ns) = (LeastServed::default(), 0);
        for round in 0..10 {
            queue.push(flood_ns, "flood");
            queue.push(0, "small");
            queue.push(0, "small");
            let ends = [(); 3].map(|()| {
                let (mut service_ns, task) = queue.pop().unwrap();
                let took_ns = if task == "flood" { SLICE_NS } else { 1000 };
                let ends = queue.note_turn(&mut service_ns, took_ns);
                flood_ns = flood_ns.max(service_ns);
                (task, ends)
            });
            let wanted = [("small", false), ("small", true), ("flood", false)];
            assert!(round < 2 || ends == wanted, "{ends:?}");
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
