//! A single-threaded executor with seeded scheduling and virtual time. Each task belongs to a life,
//! one process lifetime of a node, so that a crash drops exactly that life's tasks, and to
//! one of that life's cores, which can be stopped or slowed.
//!
//! The executor is thread-local because the engine spawns and sleeps without a handle. `tasks` and
//! `clock` access it there; `world` steps it.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use engine::env::activity::{Activity, ByClass, Class};
use engine::env::scheduler::Scheduler;
use engine::env::turn::{self, TurnClock};
use testkit::random::{Random, mix};

use crate::sim::heap;
use crate::sim::stream::Stream;

/// Initial virtual time; large enough that subtracting from it does not underflow.
const START_NS: u64 = 1_000_000_000_000;

/// Maximum virtual time per step.
const STEP_NS: u64 = 4_000;

type Job = Pin<Box<dyn Future<Output = ()>>>;

/// Tasks that are ready to run.
type Ready = Arc<Mutex<Vec<Woken>>>;

/// A core's scheduler chooses among so many of the ready tasks, so that a step takes constant time.
const CANDIDATES: usize = 16;

/// A life, and one of its cores.
type Place = (u64, usize);

/// A ready task.
#[derive(Clone, Copy)]
struct Woken {
    id: u64,
    place: Place,
    class: Class,
}

struct Task {
    life: u64,
    core: usize,
    activity: Activity,
    /// It has waited for its turn on a slow core.
    has_waited: bool,
    /// Taken out while it runs.
    job: Option<Job>,
    waker: Arc<TaskWaker>,
}

struct TaskWaker {
    task: Woken,
    queued: AtomicBool,
    ready: Ready,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            let mut ready = self.ready.lock().unwrap_or_else(PoisonError::into_inner);
            ready.push(self.task);
        }
    }
}

pub struct Inner {
    ready: Ready,
    /// By id. Ids are not reused, since wakers outlive their tasks.
    tasks: RefCell<Vec<Option<Task>>>,
    life: Cell<u64>,
    core: Cell<usize>,
    now_ns: Cell<u64>,
    timers: RefCell<BTreeMap<(u64, u64), Waker>>,
    next_timer: Cell<u64>,
    /// Paused lives, stopped cores by (life, core), and their runnable tasks.
    paused: RefCell<BTreeSet<u64>>,
    stopped: RefCell<BTreeSet<(u64, usize)>>,
    /// A class that gets no turn on any core.
    starved: Cell<Option<Class>>,
    held: RefCell<Vec<Woken>>,
    schedulers: RefCell<BTreeMap<Place, Rc<Scheduler>>>,
    turn_clock: TurnClock,
    /// How long a task waits for each of its turns, by (life, core).
    slowed: RefCell<BTreeMap<(u64, usize), Duration>>,
    /// A disk operation may be overtaken by a timer that is at most this far away.
    disk_delay_max_ns: Cell<u64>,
    scheduling: RefCell<Random>,
    entropy: RefCell<Random>,
    trace: Cell<u64>,
    steps: Cell<u64>,
}

thread_local! {
    static CURRENT: RefCell<Option<Rc<Inner>>> = const { RefCell::new(None) };
    static TURN_NS: Cell<u64> = const { Cell::new(0) };
}

/// Moves by a random part of a slice at each reading, so that paced work yields at any step.
fn random_turn_clock() -> u64 {
    TURN_NS.set(TURN_NS.get() + 1 + mix(TURN_NS.get()) % (3 * turn::SLICE_NS / 2));
    TURN_NS.get()
}

/// The executor of this thread.
///
/// # Panics
/// If this thread has none.
pub fn current() -> Rc<Inner> {
    let current = CURRENT.with(|current| current.borrow().clone());
    current.expect("an Executor lives in this thread")
}

/// Owns this thread's executor. Dropping it drops all tasks.
pub struct Executor(Rc<Inner>);

impl Executor {
    /// Creates this thread's executor, replacing any previous one.
    pub fn new(seed: u64) -> Self {
        TURN_NS.set(mix(seed) >> 32);
        Self::with_turn_clock(seed, random_turn_clock)
    }

    /// The same with a clock for the length of turns, which take no virtual time.
    pub fn with_turn_clock(seed: u64, turn_clock: TurnClock) -> Self {
        let inner = Rc::new(Inner {
            ready: Ready::default(),
            tasks: RefCell::default(),
            life: Cell::new(0),
            core: Cell::new(0),
            now_ns: Cell::new(START_NS),
            timers: RefCell::default(),
            next_timer: Cell::new(0),
            paused: RefCell::default(),
            stopped: RefCell::default(),
            starved: Cell::new(None),
            held: RefCell::default(),
            schedulers: RefCell::default(),
            turn_clock,
            slowed: RefCell::default(),
            disk_delay_max_ns: Cell::new(u64::MAX),
            scheduling: RefCell::new(Stream::Scheduling.of(seed)),
            entropy: RefCell::new(Stream::Entropy.of(seed)),
            trace: Cell::new(0),
            steps: Cell::new(0),
        });
        CURRENT.with(|current| *current.borrow_mut() = Some(inner.clone()));
        engine::env::task::bind(&super::clock::FOR_ENGINE);
        Self(inner)
    }
}

impl std::ops::Deref for Executor {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.0.drop_tasks(|_| true);
        let former = CURRENT.with(|current| {
            let mut current = current.borrow_mut();
            let own = current.as_ref().is_some_and(|it| Rc::ptr_eq(it, &self.0));
            if own { current.take() } else { None }
        });
        drop(former);
    }
}

impl Inner {
    pub fn now_ns(&self) -> u64 {
        self.now_ns.get()
    }

    /// A random number for the engine.
    pub fn entropy(&self) -> u64 {
        self.entropy.borrow_mut().bits()
    }

    /// A hash over every step so far: same seed, same trace.
    pub fn trace(&self) -> u64 {
        self.trace.get()
    }

    pub fn steps(&self) -> u64 {
        self.steps.get()
    }

    /// Sets the life of tasks that are spawned from outside any task.
    pub fn set_life(&self, life: u64) {
        self.life.set(life);
    }

    /// Spawns a task in the current life, on the current core.
    pub fn spawn(&self, activity: Activity, job: engine::env::task::Task) {
        let id = self.tasks.borrow().len() as u64;
        let waker = self.new_waker(Woken {
            id,
            place: (self.life.get(), self.core.get()),
            class: activity.class(),
        });
        let task = Task {
            life: self.life.get(),
            core: self.core.get(),
            activity,
            has_waited: false,
            job: Some(job),
            waker: waker.clone(),
        };
        self.tasks.borrow_mut().push(Some(task));
        waker.wake();
    }

    fn new_waker(&self, task: Woken) -> Arc<TaskWaker> {
        Arc::new(TaskWaker {
            task,
            queued: AtomicBool::new(false),
            ready: self.ready.clone(),
        })
    }

    /// As [`Inner::spawn`], in the given life.
    pub fn spawn_in(&self, life: u64, job: impl Future<Output = ()> + 'static) {
        let outer = self.life.replace(life);
        self.spawn(turn::activity(), Box::pin(job));
        self.life.set(outer);
    }

    /// Calls `work`, whose tasks are spawned on `core`.
    pub fn on_core<T>(&self, core: usize, work: impl FnOnce() -> T) -> T {
        let outer = self.core.replace(core);
        let output = work();
        self.core.set(outer);
        output
    }

    /// Drops all tasks of a life, as a crash does.
    pub fn kill(&self, life: u64) {
        self.drop_tasks(|of| of == life);
    }

    /// Suspends this life's tasks until [`Inner::resume`]. Time keeps advancing.
    pub fn pause(&self, life: u64) {
        self.paused.borrow_mut().insert(life);
    }

    /// As [`Inner::pause`], for one core.
    pub fn stop_core(&self, life: u64, core: usize) {
        self.stopped.borrow_mut().insert((life, core));
    }

    /// Makes a core's tasks wait for each turn, as behind other work, until [`Inner::resume`].
    pub fn slow_core(&self, life: u64, core: usize, wait: Duration) {
        self.slowed.borrow_mut().insert((life, core), wait);
    }

    /// Gives the tasks of `class` no turn until [`Inner::resume`], as behind countless others.
    pub fn starve(&self, class: Class) {
        self.starved.set(Some(class));
    }

    /// Resumes all lives and cores, at full speed.
    pub fn resume(&self) {
        self.paused.borrow_mut().clear();
        self.stopped.borrow_mut().clear();
        self.slowed.borrow_mut().clear();
        self.starved.set(None);
        let mut ready = self.ready.lock().unwrap_or_else(PoisonError::into_inner);
        ready.append(&mut self.held.borrow_mut());
    }

    fn drop_tasks(&self, doomed: impl Fn(u64) -> bool) {
        let count = self.tasks.borrow().len();
        for id in 0..count {
            // Release the borrow first: dropping a task runs destructors and may wake others.
            let task = self.tasks.borrow_mut()[id].take_if(|task| doomed(task.life));
            drop(task);
        }
    }

    /// Runs a task, completes a disk operation or advances time. `disk` completes one operation and
    /// returns whether there was any. Returns false if no further progress is possible.
    pub fn step(&self, disk: &dyn Fn() -> bool) -> bool {
        self.steps.set(self.steps.get() + 1);
        let (passed, disk_first, jump) = {
            let mut scheduling = self.scheduling.borrow_mut();
            let passed = scheduling.below(STEP_NS);
            (passed, scheduling.one_in(4), scheduling.one_in(16))
        };
        self.pass(self.now_ns() + passed);
        if disk_first && disk() {
            self.note(1);
            return true;
        }
        if let Some(task) = self.choose() {
            self.note(task.id << 2 | 2);
            self.run(task);
            return true;
        }
        if jump && self.is_timer_within(self.disk_delay_max_ns.get()) && self.jump() {
            return true;
        }
        if disk() {
            self.note(1);
            return true;
        }
        self.jump()
    }

    /// A slow disk operation lasts until the next timer, which on an idle lone member may be a
    /// client's deadline. From now on, a timer further away than `delay` waits for the disk.
    pub fn limit_disk_delay(&self, delay: Duration) {
        self.disk_delay_max_ns.set(delay.as_nanos() as u64);
    }

    fn is_timer_within(&self, time_ns: u64) -> bool {
        let next = self.timers.borrow().keys().next().copied();
        next.is_some_and(|(at_ns, _)| at_ns.saturating_sub(self.now_ns()) <= time_ns)
    }

    /// Gives each ready task a turn, in the order of waking and in no time, and after each calls
    /// `ended` with its life. Returns false if none was ready.
    pub fn run_ready(&self, mut ended: impl FnMut(u64)) -> bool {
        let ready = std::mem::take(&mut *self.ready.lock().unwrap_or_else(PoisonError::into_inner));
        for task in &ready {
            self.run(*task);
            ended(task.place.0);
        }
        !ready.is_empty()
    }

    /// Advances time to the next timer. Returns false if there is none.
    pub fn jump(&self) -> bool {
        let next = self.timers.borrow().keys().next().copied();
        let Some((at, _)) = next else { return false };
        self.pass(at.max(self.now_ns()));
        self.note(3);
        true
    }

    fn pass(&self, now_ns: u64) {
        self.now_ns.set(now_ns);
        loop {
            let due = {
                let mut timers = self.timers.borrow_mut();
                let first = timers.first_entry();
                first
                    .filter(|first| first.key().0 <= now_ns)
                    .map(|first| first.remove())
            };
            match due {
                Some(waker) => waker.wake(),
                None => return,
            }
        }
    }

    /// Picks a core at random, its class by its scheduler, and a task of that at random.
    fn choose(&self) -> Option<Woken> {
        let mut ready = self.ready.lock().unwrap_or_else(PoisonError::into_inner);
        if ready.is_empty() {
            return None;
        }
        let first = self.scheduling.borrow_mut().below(ready.len() as u64) as usize;
        let place = ready[first].place;
        let mut candidates = ByClass::<Option<usize>>::default();
        for at in (first..ready.len()).chain(0..first).take(CANDIDATES) {
            if ready[at].place == place {
                candidates[ready[at].class as usize].get_or_insert(at);
            }
        }
        let class = self
            .scheduler(place)
            .choose(candidates.map(|it| it.is_some()))?;
        Some(ready.swap_remove(candidates[class as usize]?))
    }

    fn scheduler(&self, place: Place) -> Rc<Scheduler> {
        let new = || Rc::new(Scheduler::new(self.turn_clock));
        self.schedulers
            .borrow_mut()
            .entry(place)
            .or_insert_with(new)
            .clone()
    }

    fn run(&self, woken: Woken) {
        let id = woken.id;
        let (mut job, waker, activity, (life, core)) = {
            let mut tasks = self.tasks.borrow_mut();
            // A dropped task may still be in the ready queue.
            let Some(task) = &mut tasks[id as usize] else {
                return;
            };
            let place = (task.life, task.core);
            if self.starved.get() == Some(woken.class)
                || self.paused.borrow().contains(&task.life)
                || self.stopped.borrow().contains(&place)
            {
                return self.held.borrow_mut().push(woken);
            }
            if !std::mem::take(&mut task.has_waited)
                && let Some(wait) = self.slowed.borrow().get(&place)
            {
                task.has_waited = true;
                // Its own waker counts it as queued, and so cannot cut the wait short.
                let turn_ns = self.now_ns() + wait.as_nanos() as u64;
                self.add_timer(turn_ns, self.new_waker(woken).into());
                return;
            }
            let Some(job) = task.job.take() else { return };
            (job, task.waker.clone(), task.activity, place)
        };
        waker.queued.store(false, Ordering::Relaxed);
        let outer = (self.life.replace(life), self.core.replace(core));
        let waker = Waker::from(waker);
        let scheduler = self.scheduler(woken.place);
        scheduler.resume();
        heap::charge_members(life != 0);
        let poll = || job.as_mut().poll(&mut Context::from_waker(&waker));
        let done = scheduler.run(woken.class, activity, poll).is_ready();
        heap::charge_members(false);
        let ended = {
            let mut tasks = self.tasks.borrow_mut();
            match &mut tasks[id as usize] {
                Some(task) if !done => {
                    task.job = Some(job);
                    None
                }
                task => Some((job, task.take())),
            }
        };
        drop(ended);
        self.life.set(outer.0);
        self.core.set(outer.1);
    }

    fn note(&self, what: u64) {
        self.trace
            .set(mix(self.trace.get() ^ mix(what) ^ self.now_ns()));
    }

    /// Registers a timer and returns its key for [`Inner::cancel_timer`].
    pub fn add_timer(&self, at_ns: u64, waker: Waker) -> (u64, u64) {
        let number = self.next_timer.get();
        self.next_timer.set(number + 1);
        self.timers.borrow_mut().insert((at_ns, number), waker);
        (at_ns, number)
    }

    /// Removes a timer; a no-op if it has fired.
    pub fn cancel_timer(&self, timer: (u64, u64)) {
        let waker = self.timers.borrow_mut().remove(&timer);
        drop(waker);
    }
}
