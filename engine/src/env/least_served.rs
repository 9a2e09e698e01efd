//! The order of a core's short tasks: the one that has had the least time goes first. A connection
//! with a few small calls thus runs at once, and one that floods gets no more than its share.
//!
//! This is start-time fair queueing. A task's *service* is the time that it has run, but never far
//! from the *fair service*, which a task that was always ready would have had. So a task gains
//! nothing by having been idle for long, and pays little if the thread was suspended in its turn.
//!
//! Tasks that have [stepped back](turn::step_back) take turns in a line of their own. It runs when
//! no other task is ready, and has half of the time if others always are.

use std::collections::{BTreeMap, VecDeque};

use super::turn::{self, SLICE_NS};

/// How far a task's service may lie behind the fair service, or ahead of it.
const CREDIT_NS: u64 = SLICE_NS;

/// How far the line's time may be ahead of the other tasks' time, or behind it.
const LINE_LEAD_NS: i64 = 8 * SLICE_NS as i64;

/// Stands for the service of a task that has stepped back.
const STEPPED_BACK: u64 = u64::MAX;

/// Ready tasks. Whoever runs them keeps the service of those that are not ready.
pub struct LeastServed<T> {
    /// By their service, and then in the order of their arrival.
    ready: BTreeMap<(u64, u64), T>,
    fair_service_ns: u64,
    arrivals: u64,
    line: VecDeque<T>,
    /// How much more time the line has had than the other tasks.
    line_lead_ns: i64,
    /// Whether the task that was taken last had the least service that a task can have.
    was_fresh: bool,
    was_in_line: bool,
}

impl<T> Default for LeastServed<T> {
    fn default() -> Self {
        Self {
            ready: BTreeMap::new(),
            fair_service_ns: CREDIT_NS,
            arrivals: 0,
            line: VecDeque::new(),
            line_lead_ns: 0,
            was_fresh: false,
            was_in_line: false,
        }
    }
}

impl<T> LeastServed<T> {
    pub fn len(&self) -> usize {
        self.ready.len() + self.line.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the service with which the task waits. That of a new task is 0 before.
    pub fn push(&mut self, service_ns: u64, task: T) -> u64 {
        if service_ns == STEPPED_BACK {
            self.line.push_back(task);
            return self.fair_service_ns;
        }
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
        let is_line_due = self.ready.is_empty() || self.line_lead_ns < 0;
        self.was_in_line = is_line_due && !self.line.is_empty();
        if self.was_in_line {
            return Some((self.fair_service_ns, self.line.pop_front()?));
        }
        let ((service_ns, _), task) = self.ready.pop_first()?;
        self.was_fresh = service_ns + CREDIT_NS <= self.fair_service_ns;
        self.fair_service_ns = self.fair_service_ns.max(service_ns);
        Some((service_ns, task))
    }

    /// Notes the turn that has just ended, of a task that is not in the queue. Adds it to
    /// the task's `service_ns`. Returns whether that task was a small one, and a busy one is next.
    pub fn note_turn(&mut self, service_ns: &mut u64, took_ns: u64) -> bool {
        // A turn that steps back is the line's, or small tasks would pay for the start of a burst.
        let is_of_line = std::mem::take(&mut self.was_in_line) || turn::has_stepped_back();
        let was_fresh = std::mem::take(&mut self.was_fresh) && !is_of_line;
        let is_busy_next = match self.ready.first_key_value() {
            Some((next, _)) => was_fresh && next.0 + CREDIT_NS / 2 > self.fair_service_ns,
            None => !is_of_line && !self.line.is_empty(),
        };
        let lead_ns = match is_of_line {
            true => self.line_lead_ns + took_ns as i64,
            // An empty line gains no claim.
            false if self.line.is_empty() => (self.line_lead_ns - took_ns as i64).max(0),
            false => self.line_lead_ns - took_ns as i64,
        };
        self.line_lead_ns = lead_ns.clamp(-LINE_LEAD_NS, LINE_LEAD_NS);
        *service_ns = match turn::has_stepped_back() {
            true => STEPPED_BACK,
            // This clears that mark of a task that has run without queueing.
            false => service_ns.wrapping_add(took_ns),
        };
        // The service of a fresh task does not raise the fair service, so an endless supply of
        // those would starve the others. The line counts as one such task.
        if was_fresh || is_of_line {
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
    fn small_task_passes_those_that_step_back_even_if_it_has_had_more_time() {
        let (mut queue, mut services_ns) = (LeastServed::default(), [0; 101]);
        for round in 0..100 {
            for task in (0..=100).rev() {
                queue.push(services_ns[task as usize], task);
            }
            for place in 0..=100 {
                let (service_ns, task) = run(&mut queue, |task| {
                    turn::begin(turn::activity(), || 0, 0);
                    (task > 0).then(turn::step_back);
                    SLICE_NS / (5 + u64::from(task))
                });
                services_ns[task as usize] = service_ns;
                assert!(round == 0 || (task == 0) == (place == 0));
            }
        }
    }

    /// Runs the next task for `took_ns`. Those from `first_in_line` on step back.
    fn run_some_in_line(
        queue: &mut LeastServed<u32>,
        first_in_line: u32,
        took_ns: impl Fn(u32) -> u64,
    ) -> (u64, u32) {
        run(queue, |task| {
            turn::begin(turn::activity(), || 0, 0);
            (task >= first_in_line).then(turn::step_back);
            took_ns(task)
        })
    }

    #[test]
    fn small_task_passes_the_line_at_each_of_its_many_turns() {
        let (mut queue, mut small_ns) = (LeastServed::default(), 0);
        for task in 1..=100 {
            queue.push(STEPPED_BACK, task);
        }
        for _ in 0..1000 {
            for _ in 0..2 {
                let (service_ns, task) = run_some_in_line(&mut queue, 1, |_| SLICE_NS / 4);
                queue.push(service_ns, task);
            }
            queue.push(small_ns, 0);
            let task;
            (small_ns, task) = run_some_in_line(&mut queue, 1, |_| SLICE_NS / 4);
            assert_eq!(task, 0);
        }
    }

    #[test]
    fn small_task_does_not_pay_for_the_turn_in_which_another_steps_back() {
        let mut queue = LeastServed::default();
        for (service_ns, task) in [(STEPPED_BACK, 1), (0, 2), (0, 0)] {
            queue.push(service_ns, task);
        }
        let order = [(); 3].map(|()| run_some_in_line(&mut queue, 1, |_| SLICE_NS).1);
        assert_eq!(order, [2, 0, 1]);
    }

    #[test]
    fn line_and_busy_tasks_have_half_of_the_time_each() {
        for (busy, in_line) in [(1, 1), (100, 1), (1, 100), (100, 100)] {
            let (mut queue, mut time_ns) = (LeastServed::default(), [0; 2]);
            let took_ns = |task| if task < busy { SLICE_NS } else { SLICE_NS / 10 };
            for task in 0..busy + in_line {
                queue.push(if task < busy { 0 } else { STEPPED_BACK }, task);
            }
            for _ in 0..11_000 {
                let (service_ns, task) = run_some_in_line(&mut queue, busy, took_ns);
                time_ns[usize::from(task < busy)] += took_ns(task);
                queue.push(service_ns, task);
            }
            assert!(time_ns[0].abs_diff(time_ns[1]) <= SLICE_NS, "{time_ns:?}");
        }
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
