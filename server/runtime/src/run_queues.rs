//! The ready tasks of a [`local`](crate::local) executor, in one queue for each class.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use engine::env::activity::{Activity, ByClass, Class};
use engine::env::scheduler::Scheduler;
use engine::env::turn::SLICE_NS;

pub(super) type Runnable = async_task::Runnable<Activity>;

/// The turns for which one bulk task may be [favored](RunQueues::push_unfinished).
const FAVORED_TURNS_MAX: u32 = 32;

pub(super) struct RunQueues {
    pub scheduler: Scheduler,
    queues: ByClass<RefCell<VecDeque<Runnable>>>,
    /// Which of them have tasks.
    is_ready: Cell<ByClass<bool>>,
    /// Since when each has waited, while it is ready.
    since_ns: ByClass<Cell<u64>>,
    /// The place of the favored task in its queue.
    favored: Cell<Option<usize>>,
    favors: Cell<u32>,
}

impl RunQueues {
    pub fn new() -> Self {
        let scheduler = Scheduler::new(crate::monotonic::turn_ns);
        scheduler.resume();
        Self {
            scheduler,
            queues: Default::default(),
            is_ready: Cell::default(),
            since_ns: Default::default(),
            favored: Cell::new(None),
            favors: Cell::new(0),
        }
    }

    pub fn push(&self, class: Class, task: Runnable) {
        self.queues[class as usize].borrow_mut().push_back(task);
        if !self.is_ready.as_array_of_cells()[class as usize].replace(true) {
            self.since_ns[class as usize].set(self.scheduler.now_ns());
        }
    }

    /// For a task that has woken itself. One bulk task at a time gets every other bulk turn.
    /// With equal turns, lists that begin together end together, and the core then waits for
    /// all their clients.
    pub fn push_unfinished(&self, class: Class, task: Runnable) {
        let queue = &self.queues[class as usize];
        if class == Class::Bulk && self.favored.get().is_none() && queue.borrow().len() > 1 {
            self.favors.update(|count| (count + 1) % FAVORED_TURNS_MAX);
            if self.favors.get() > 0 {
                self.favored.set(Some(1));
                return queue.borrow_mut().insert(1, task);
            }
        }
        self.push(class, task);
    }

    pub fn pop(&self, class: Class) -> Option<Runnable> {
        if class == Class::Bulk {
            self.favored.update(|place| place?.checked_sub(1));
        }
        let mut queue = self.queues[class as usize].borrow_mut();
        self.is_ready.as_array_of_cells()[class as usize].set(queue.len() > 1);
        queue.pop_front()
    }

    pub fn is_empty(&self) -> bool {
        self.is_ready.get() == ByClass::<bool>::default()
    }

    pub fn has_foreground(&self) -> bool {
        let is_ready = self.is_ready.get();
        is_ready[Class::Consensus as usize] || is_ready[Class::Short as usize]
    }

    /// Runs a round of the class that is due, if any is ready.
    pub fn run_next(&self) {
        if let Some(class) = self.scheduler.choose(self.is_ready.get()) {
            self.run_round(class);
        }
    }

    /// Gives a turn to each task of `class` that is ready now, or to as many as begin in a slice.
    pub fn run_round(&self, class: Class) {
        let began_ns = self.scheduler.now_ns();
        let count = self.queues[class as usize].borrow().len();
        if count == 0 {
            return;
        }
        let since_ns = &self.since_ns[class as usize];
        self.scheduler.note_wait(class, began_ns - since_ns.get());
        for _ in 0..count {
            let task = self.pop(class).expect("only a round takes tasks");
            self.scheduler.run(class, *task.metadata(), || task.run());
            if self.scheduler.now_ns() - began_ns >= SLICE_NS {
                break;
            }
        }
        since_ns.set(self.scheduler.now_ns());
    }
}
