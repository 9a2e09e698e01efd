//! The ready tasks of a [`local`](crate::local) executor, in one queue for each class.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;

use engine::env::activity::{Activity, ByClass, Class};
use engine::env::least_served::LeastServed;
use engine::env::scheduler::Scheduler;
use engine::env::turn::{self, SLICE_NS};

pub(super) type Runnable = async_task::Runnable<Label>;

/// What the queues know of a task.
#[derive(Clone, Copy)]
pub(super) struct Label {
    activity: Activity,
    /// A small number that no other living task has.
    key: usize,
}

pub(super) struct RunQueues {
    pub scheduler: Scheduler,
    /// In the order of waking. That of the short class stays empty.
    queues: ByClass<RefCell<VecDeque<Runnable>>>,
    short: RefCell<LeastServed<Runnable>>,
    /// The class of each short task's next turn, and its service, by its key.
    standings: RefCell<Vec<(Class, u64)>>,
    /// The short task that has just woken itself. It is queued once its turn has been charged.
    unfinished: Cell<Option<Runnable>>,
    /// Whether the last round of short work has used up its slice.
    is_flooded: Cell<bool>,
    /// Which classes have tasks.
    is_ready: Cell<ByClass<bool>>,
    /// Since when each class has waited, while it is ready.
    since_ns: ByClass<Cell<u64>>,
}

impl RunQueues {
    pub fn new() -> Self {
        let scheduler = Scheduler::new(crate::monotonic::turn_ns);
        scheduler.resume();
        Self {
            scheduler,
            queues: Default::default(),
            short: RefCell::default(),
            standings: RefCell::default(),
            unfinished: Cell::new(None),
            is_flooded: Cell::new(false),
            is_ready: Cell::default(),
            since_ns: Default::default(),
        }
    }

    /// Labels a new task.
    pub fn label(&self, activity: Activity, key: usize) -> Label {
        if activity.class() == Class::Short {
            let standings = &mut *self.standings.borrow_mut();
            standings.resize(standings.len().max(key + 1), (Class::Short, 0));
            standings[key] = (Class::Short, 0);
        }
        Label { activity, key }
    }

    pub fn push(&self, task: Runnable) {
        let Label { activity, key } = *task.metadata();
        let (class, service_ns) = match activity.class() {
            Class::Short => self.standings.borrow()[key],
            class => (class, 0),
        };
        if class == Class::Short {
            self.short.borrow_mut().push(service_ns, task);
        } else {
            self.queues[class as usize].borrow_mut().push_back(task);
        }
        if !self.is_ready.as_array_of_cells()[class as usize].replace(true) {
            self.since_ns[class as usize].set(self.scheduler.now_ns());
        }
    }

    /// For a task that has woken itself.
    pub fn push_unfinished(&self, task: Runnable) {
        match task.metadata().activity.class() {
            Class::Short => self.unfinished.set(Some(task)),
            _ => self.push(task),
        }
    }

    pub fn pop(&self, class: Class) -> Option<Runnable> {
        self.is_ready.as_array_of_cells()[class as usize].set(self.len(class) > 1);
        if class != Class::Short {
            return self.queues[class as usize].borrow_mut().pop_front();
        }
        let (service_ns, task) = self.short.borrow_mut().pop()?;
        self.standings.borrow_mut()[task.metadata().key].1 = service_ns;
        Some(task)
    }

    fn len(&self, class: Class) -> usize {
        match class {
            Class::Short => self.short.borrow().len(),
            _ => self.queues[class as usize].borrow().len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.is_ready.get() == ByClass::<bool>::default()
    }

    /// Whether work is ready that will soon end. A flood of short work does not, so what waits for
    /// a lull must not wait for that.
    pub fn has_brief_work(&self) -> bool {
        let is_ready = self.is_ready.get();
        is_ready[Class::Consensus as usize]
            || is_ready[Class::Short as usize] && !self.is_flooded.get()
    }

    /// Runs a round of the class that is due, if any is ready.
    pub fn run_next(&self) {
        if let Some(class) = self.scheduler.choose(self.is_ready.get()) {
            self.run_round(class);
        }
    }

    /// Gives `class` a turn for each task that it has ready now, or as many as begin in a slice.
    pub fn run_round(&self, class: Class) {
        let (began_ns, count) = (self.scheduler.now_ns(), self.len(class));
        if count == 0 {
            return;
        }
        let since_ns = &self.since_ns[class as usize];
        self.scheduler.note_wait(class, began_ns - since_ns.get());
        for _ in 0..count {
            let task = self.pop(class).expect("only a round takes tasks");
            let (label, turn_began_ns) = (*task.metadata(), self.scheduler.now_ns());
            self.scheduler.run(class, label.activity, || task.run());
            let took_ns = self.scheduler.now_ns() - turn_began_ns;
            let is_short = label.activity.class() == Class::Short;
            if is_short && self.charge(class, label, took_ns) && self.is_flooded.get() {
                // What small tasks have for other members goes out before the flood's next slice.
                return since_ns.set(self.scheduler.now_ns());
            }
            if self.scheduler.now_ns() - began_ns >= SLICE_NS {
                break;
            }
        }
        since_ns.set(self.scheduler.now_ns());
        if class == Class::Short {
            self.is_flooded.set(since_ns.get() - began_ns >= SLICE_NS);
        }
    }

    /// Ends a short task's turn in `class`. Returns whether it was small, and a busy one is next.
    fn charge(&self, class: Class, Label { activity, key }: Label, took_ns: u64) -> bool {
        let (_, mut service_ns) = self.standings.borrow()[key];
        let is_busy_next =
            class == Class::Short && self.short.borrow_mut().note_turn(&mut service_ns, took_ns);
        self.standings.borrow_mut()[key] = (turn::next_class(activity), service_ns);
        if let Some(task) = self.unfinished.take() {
            self.push(task);
        }
        is_busy_next
    }
}
