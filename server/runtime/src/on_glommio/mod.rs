//! The backend on glommio: its executor, placement, tasks and timers here, its sockets in `socket`
//! and its direct I/O in `file`. The helper thread, the mailboxes and the watchdog are the same on
//! every backend.
//!
//! glommio polls I/O and timers only when no task is runnable or its preemption timer expires. That
//! timer must be long: if it expires before the first task of a round has run, the executor parks
//! although tasks are runnable. So each class has a task queue with shares, but glommio cannot
//! take the core from a busy one. A class pauses instead when it has used its part of a cycle.

pub(crate) mod file;
mod line;
pub(crate) mod socket;

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use engine::env::activity::{Activity, ByClass, Class};
use engine::env::scheduler::{FULL_SHARES, Scheduler};
use engine::env::turn::{self, SLICE_NS};
use glommio::task::JoinHandle;
use glommio::timer::Timer;
use glommio::{
    GlommioError, Latency, LocalExecutor, LocalExecutorBuilder, Placement, Shares, TaskQueueHandle,
};

use self::line::{Line, Place};
use crate::helper::Helper;

/// The time that a class with full shares may take before I/O and timers get a turn.
const CYCLE_NS: u64 = 2 * SLICE_NS;

/// Longer than any gap between a node's timers. One of them has thus expired too whenever this one
/// has, which keeps the executor from parking.
const PREEMPT_AFTER: Duration = Duration::from_secs(2);

/// Registered buffers per executor. They count against the limit on locked memory; larger transfers
/// use the heap.
const IO_MEMORY_BYTES: usize = 1 << 20;

thread_local! {
    static CURRENT: RefCell<Option<Rc<State>>> = const { RefCell::new(None) };
}

/// What the tasks of one executor share.
pub(crate) struct State {
    pub helper: Helper,
    /// False while the executor is dropped. Destructors may still spawn then.
    is_running: Cell<bool>,
    pub scheduler: Scheduler,
    queues: OnceCell<ByClass<TaskQueueHandle>>,
    /// The time that each class has taken of this cycle, or owes from the last.
    spent_ns: ByClass<Cell<u64>>,
    /// When each class ran out of its time in this cycle.
    paused_ns: ByClass<Cell<Option<u64>>>,
    lines: ByClass<Line>,
    /// Completed pauses.
    pauses: Cell<u64>,
    paused: RefCell<Vec<Waker>>,
    /// The task that ends pauses, while none is under way.
    pauser: Cell<Option<Waker>>,
    /// Devices for which `file` has turned IOPOLL off.
    devices: RefCell<BTreeSet<u64>>,
}

/// What a task keeps between its turns.
struct Task {
    activity: Activity,
    /// That of its next turn.
    class: Class,
    /// The time that a short task has had. It stays 0 for the others, which take turns.
    service_ns: u64,
    place: Option<Rc<Place>>,
}

impl Task {
    fn new(activity: Activity) -> Self {
        Self {
            activity,
            class: activity.class(),
            service_ns: 0,
            place: None,
        }
    }
}

/// The glommio executor of the calling thread, if it has one.
pub(crate) fn try_current() -> Option<Rc<State>> {
    let current = CURRENT.try_with(|current| current.borrow().clone());
    current.ok().flatten()
}

/// # Panics
/// Outside of an executor.
pub(crate) fn current() -> Rc<State> {
    try_current().expect("only tasks of an executor spawn, sleep and do I/O")
}

impl State {
    /// Schedules `future` without polling it. `None` if the executor is being dropped.
    pub fn spawn<T: 'static>(
        self: Rc<Self>,
        activity: Activity,
        mut future: Pin<Box<dyn Future<Output = T>>>,
    ) -> Option<JoinHandle<T>> {
        if !self.is_running.get() {
            return None;
        }
        let mut task = Task::new(activity);
        let queue = self
            .queues
            .get_or_init(|| Class::ALL.map(|it| self.new_queue(it)))[activity.class() as usize];
        let task = poll_fn(move |cx| self.poll_within_budget(&mut task, future.as_mut(), cx));
        // `spawn_local` would poll it at once.
        let task = glommio::spawn_local_into(task, queue);
        task.ok().map(glommio::Task::detach)
    }

    fn new_queue(&self, class: Class) -> TaskQueueHandle {
        let shares = Shares::Static(self.scheduler.shares(class) as usize);
        glommio::executor().create_task_queue(shares, Latency::NotImportant, class.name())
    }

    fn budget_ns(&self, class: Class) -> u64 {
        CYCLE_NS * self.scheduler.shares(class) / FULL_SHARES
    }

    fn has_budget(&self, class: Class) -> bool {
        self.spent_ns[class as usize].get() < self.budget_ns(class)
    }

    fn poll_within_budget<T>(
        &self,
        task: &mut Task,
        future: Pin<&mut (impl Future<Output = T> + ?Sized)>,
        cx: &mut Context<'_>,
    ) -> Poll<T> {
        let class = task.class;
        let line = &self.lines[class as usize];
        match &task.place {
            Some(place) if place.is_called.get() => task.place = None,
            Some(_) => return Poll::Pending,
            None if line.is_empty() && self.has_budget(class) => {}
            None => {
                task.place = Some(line.join(&mut task.service_ns, cx.waker()));
                self.note_pause(class);
                self.ask_for_cycle();
                return Poll::Pending;
            }
        }
        self.scheduler.resume();
        let began_ns = self.scheduler.now_ns();
        let polled = self.scheduler.run(class, task.activity, || future.poll(cx));
        let took_ns = self.scheduler.now_ns() - began_ns;
        self.spent_ns[class as usize].update(|ns| ns + took_ns.min(CYCLE_NS));
        if class == Class::Short {
            line.note_turn(&mut task.service_ns, took_ns);
        }
        task.class = turn::next_class(task.activity);
        if task.class != class {
            task.service_ns = 0;
        }
        self.call_next(class);
        polled
    }

    fn call_next(&self, class: Class) {
        let line = &self.lines[class as usize];
        if self.has_budget(class) {
            line.call_next();
        } else if !line.is_empty() {
            self.note_pause(class);
        }
    }

    fn note_pause(&self, class: Class) {
        self.paused_ns[class as usize].update(|since| since.or(Some(self.scheduler.now_ns())));
    }

    fn begin_cycle(&self) {
        for class in Class::ALL {
            self.spent_ns[class as usize].update(|ns| ns.saturating_sub(self.budget_ns(class)));
            if let Some(since_ns) = self.paused_ns[class as usize].take() {
                self.scheduler
                    .note_wait(class, self.scheduler.now_ns() - since_ns);
            }
            self.call_next(class);
        }
    }

    /// Wakes `cx` once the other runnable tasks have run and glommio has polled for I/O.
    fn pause(&self, cx: &Context<'_>) {
        self.paused.borrow_mut().push(cx.waker().clone());
        self.ask_for_cycle();
    }

    fn ask_for_cycle(&self) {
        if let Some(pauser) = self.pauser.take() {
            pauser.wake();
        }
    }

    async fn end_pauses(self: Rc<Self>) {
        loop {
            let is_wanted = |cx: &mut Context<'_>| match self.paused.borrow().is_empty()
                && self.lines.iter().all(Line::is_empty)
            {
                true => {
                    self.pauser.set(Some(cx.waker().clone()));
                    Poll::Pending
                }
                false => Poll::Ready(()),
            };
            poll_fn(is_wanted).await;
            // A timer that has expired by its first poll is never registered, so try a longer one.
            let mut delay = Duration::from_micros(1);
            let mut timer = Timer::new(delay);
            while futures::future::poll_immediate(&mut timer).await.is_some() {
                delay *= 2;
                timer = Timer::new(delay);
            }
            let mut has_yielded = false;
            poll_fn(|cx| match std::mem::replace(&mut has_yielded, true) {
                true => Pin::new(&mut timer).poll(cx),
                false => Poll::Pending,
            })
            .await;
            self.begin_cycle();
            self.pauses.update(|pauses| pauses + 1);
            self.paused.take().into_iter().for_each(Waker::wake);
        }
    }
}

/// A started [`Sleep`](crate::timer::Sleep).
pub(crate) enum Sleeping {
    Timer(Timer),
    /// The deadline has passed. Waits for more than this many pauses to complete.
    Pause(Rc<State>, u64),
}

impl Sleeping {
    /// Arranges for `cx` to be woken at `deadline`, or after a pause if that has passed.
    pub fn start(deadline: Instant, cx: &mut Context<'_>) -> Self {
        let state = current();
        let mut timer = Timer::new(deadline.saturating_duration_since(Instant::now()));
        if Pin::new(&mut timer).poll(cx).is_pending() {
            return Self::Timer(timer);
        }
        state.pause(cx);
        let pauses = state.pauses.get();
        Self::Pause(state, pauses)
    }

    pub fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self {
            Self::Timer(timer) => Pin::new(timer).poll(cx).map(drop),
            Self::Pause(state, pauses) if state.pauses.get() > *pauses => Poll::Ready(()),
            Self::Pause(state, _) => {
                state.pause(cx);
                Poll::Pending
            }
        }
    }
}

/// A glommio executor, owned by the thread that runs it.
pub(crate) struct Executor {
    /// `None` only during the drop.
    executor: Option<LocalExecutor>,
    state: Rc<State>,
    has_pauser: Cell<bool>,
}

impl Executor {
    /// Creates an executor for the calling thread. It spins before parking only on a given `cpu`.
    /// glommio panics without io_uring, so check for that first.
    ///
    /// # Errors
    /// The process is out of descriptors, threads or locked memory.
    pub fn new(cpu: Option<usize>, spin: Duration) -> io::Result<Self> {
        let executor = LocalExecutorBuilder::new(cpu.map_or(Placement::Unbound, Placement::Fixed))
            .io_memory(IO_MEMORY_BYTES)
            .preempt_timer(PREEMPT_AFTER)
            .spin_before_park(spin)
            .make();
        Ok(Self {
            executor: Some(executor.map_err(os_error)?),
            state: Rc::new(State {
                helper: Helper::new()?,
                is_running: Cell::new(true),
                scheduler: Scheduler::new(crate::monotonic::turn_ns),
                queues: OnceCell::new(),
                spent_ns: Default::default(),
                paused_ns: Default::default(),
                lines: Default::default(),
                pauses: Cell::new(0),
                paused: RefCell::default(),
                pauser: Cell::new(None),
                devices: RefCell::default(),
            }),
            has_pauser: Cell::new(false),
        })
    }

    /// Runs `future` and all spawned tasks until `future` completes.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let executor = self.executor.as_ref().expect("it is not being dropped");
        let _entered = Entered::new(&self.state);
        executor.run(async {
            if !self.has_pauser.replace(true) {
                glommio::spawn_local(self.state.clone().end_pauses()).detach();
            }
            let (mut task, mut future) = (Task::new(Activity::Consensus), pin!(future));
            poll_fn(|cx| {
                self.state
                    .poll_within_budget(&mut task, future.as_mut(), cx)
            })
            .await
        })
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        self.state.is_running.set(false);
        let _entered = Entered::new(&self.state);
        drop(self.executor.take());
    }
}

/// A guard that makes an executor the thread's current one.
struct Entered;

impl Entered {
    fn new(state: &Rc<State>) -> Self {
        engine::env::task::bind(&crate::FOR_ENGINE);
        CURRENT.set(Some(state.clone()));
        Self
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        drop(CURRENT.take());
    }
}

/// Unwraps the operating system's error, whose number decides whether to retry.
fn os_error(error: GlommioError<()>) -> io::Error {
    match error {
        GlommioError::IoError(source) | GlommioError::EnhancedIoError { source, .. } => source,
        other => io::Error::other(other.to_string()),
    }
}
