//! The single-threaded executor of the io_uring and epoll backends. It enters the kernel when idle,
//! and periodically while busy.
//!
//! It runs rounds of the class that its scheduler chooses. The driver is polled after each time
//! slice, and whenever only background work is left. One system call submits all queued operations
//! and fetches all completions.
//!
//! Wakers work from any thread. A local wake-up is a push onto the run queue. A remote one uses a
//! separate queue and signals the executor only if it is parked: with a ring message between
//! io_uring executors, otherwise through an eventfd.

use std::cell::{Cell, RefCell};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use async_task::{FallibleTask, ScheduleInfo, WithInfo};
use crossbeam::queue::SegQueue;
use engine::env::activity::{Activity, Class};
use engine::env::turn::SLICE_NS;
use slab::Slab;

use super::doorbell::Doorbell;
use super::driver::{Driver, Op, Operation};
use super::helper::Helper;
use super::run_queues::{Label, RunQueues, Runnable};
use super::timer_queue::TimerQueue;

/// The most rounds between two lulls; see [`wake_at_lull`].
const ROUNDS: u32 = 12;

thread_local! {
    static CURRENT: RefCell<Option<Rc<Local>>> = const { RefCell::new(None) };
}

/// The part of an executor that is shared with other threads.
struct Remote {
    /// Tasks woken by other threads.
    woken: SegQueue<Runnable>,
    /// Set at shutdown. Tasks woken afterwards never run.
    closed: AtomicBool,
    bell: Doorbell,
    /// The executor's ring descriptor, if it accepts `MSG_RING` wake-ups.
    ring: Option<RawFd>,
}

impl Remote {
    fn schedule(self: &Arc<Self>, runnable: Runnable, info: ScheduleInfo) {
        let foreign = CURRENT.try_with(|current| match &*current.borrow() {
            Some(local) if Arc::ptr_eq(&local.gate, self) => {
                match info.woken_while_running {
                    true => local.ready.push_unfinished(runnable),
                    false => local.ready.push(runnable),
                }
                None
            }
            _ => Some(runnable),
        });
        // If this thread's locals are already destroyed, the runnable was dropped with the closure.
        let Ok(Some(runnable)) = foreign else { return };
        if self.closed.load(SeqCst) {
            // Leak the task: only its own thread may drop it, and that executor has shut down.
            std::mem::forget(runnable);
            return;
        }
        self.woken.push(runnable);
        self.wake();
    }

    /// Wakes the executor if it is parked. Publish the work before calling this.
    fn wake(self: &Arc<Self>) {
        if self.bell.claim_wakeup() {
            self.unpark();
        }
    }

    fn unpark(self: &Arc<Self>) {
        let sent = CURRENT.try_with(|current| match (&*current.borrow(), self.ring) {
            (Some(local), Some(address)) if local.driver.message(address) => {
                local.note_messaged(self);
                true
            }
            _ => false,
        });
        if sent != Ok(true) {
            self.bell.ring();
        }
    }
}

/// The waker of the future passed to `block_on`.
struct Main {
    gate: Arc<Remote>,
    woken: AtomicBool,
}

impl Wake for Main {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        self.woken.store(true, SeqCst);
        self.gate.wake();
    }
}

/// Executor state accessible to its own tasks.
pub(super) struct Local {
    pub(super) driver: Rc<Driver>,
    pub(super) timers: TimerQueue,
    pub(super) ready: RunQueues,
    /// See [`wake_at_lull`].
    lulled: RefCell<Vec<Waker>>,
    /// Wakers of all unfinished tasks, so that shutdown can drop them.
    tasks: RefCell<Slab<Waker>>,
    gate: Arc<Remote>,
    /// The executors that this one has ever woken through their rings.
    messaged: RefCell<Vec<Arc<Remote>>>,
    /// Forces a driver poll after the current round.
    look: Cell<bool>,
    /// Each disk operation of the foreground holds a clone.
    pub(super) urgent_io: Rc<()>,
    helper: Helper,
    spin: Duration,
}

/// The executor of the calling thread.
///
/// # Panics
/// Outside of [`Executor::block_on`].
pub(super) fn current() -> Rc<Local> {
    try_current().expect("only tasks of an executor use its driver and timers")
}

/// The executor of the calling thread, if it runs one.
pub(super) fn try_current() -> Option<Rc<Local>> {
    CURRENT
        .try_with(|current| current.borrow().clone())
        .ok()
        .flatten()
}

/// Wakes a task when the executor is about to enter the kernel, so that one send can carry what all
/// ready tasks have to say. glommio has no such moment, and there it is woken at once.
pub fn wake_at_lull(task: Waker) {
    match try_current() {
        Some(local) => local.lulled.borrow_mut().push(task),
        None => task.wake(),
    }
}

impl Local {
    /// Requests a driver poll after the current round, even if tasks are runnable.
    pub(super) fn request_driver_poll(&self) {
        self.look.set(true);
    }

    fn note_messaged(&self, other: &Arc<Remote>) {
        self.request_driver_poll();
        let mut messaged = self.messaged.borrow_mut();
        if !messaged.iter().any(|it| Arc::ptr_eq(it, other)) {
            messaged.push(other.clone());
        }
    }

    /// Takes the driver's completions. A wake-up is claimed only once, so a failed one is repeated.
    fn reap(&self) {
        self.driver.reap();
        if self.driver.take_lost_message() {
            self.messaged.borrow().iter().for_each(|it| it.bell.ring());
        }
    }

    /// The thread for blocking calls.
    pub(super) fn helper(&self) -> &Helper {
        &self.helper
    }

    /// The future's type is erased, since a task type for each would be a tenth of the server's
    /// code.
    pub(super) fn spawn<T: 'static>(
        self: &Rc<Self>,
        activity: Activity,
        future: Pin<Box<dyn Future<Output = T>>>,
    ) -> FallibleTask<T, Label> {
        let mut tasks = self.tasks.borrow_mut();
        let entry = tasks.vacant_entry();
        let label = self.ready.label(activity, entry.key());
        let listed = TaskEntry {
            local: self.clone(),
            key: entry.key(),
        };
        let future = async move {
            let _listed = listed;
            future.await
        };
        let gate = self.gate.clone();
        let schedule = WithInfo(move |run, info| gate.schedule(run, info));
        let (runnable, task) = async_task::Builder::new()
            .metadata(label)
            .spawn_local(|_| future, schedule);
        entry.insert(runnable.waker());
        drop(tasks);
        runnable.schedule();
        task.fallible()
    }

    /// Runs tasks until `main` completes.
    fn run<T>(&self, mut main: Pin<&mut impl Future<Output = T>>, main_waker: &Arc<Main>) -> T {
        let waker = Waker::from(main_waker.clone());
        let mut cx = Context::from_waker(&waker);
        let mut bell = Bell::default();
        let scheduler = &self.ready.scheduler;
        let (mut rounds, mut polled_ns) = (0, 0);
        loop {
            if main_waker.woken.swap(false, SeqCst) {
                if let Poll::Ready(result) = main.as_mut().poll(&mut cx) {
                    if self.look.take() {
                        // A wake-up for another executor may still be queued.
                        self.driver.submit();
                        self.reap();
                    }
                    return result;
                }
                scheduler.resume();
            }
            self.take_woken();
            self.ready.run_next();
            rounds += 1;
            let is_busy = self.ready.has_brief_work() || main_waker.woken.load(SeqCst);
            if rounds >= ROUNDS || self.look.get() || !is_busy {
                rounds = 0;
                self.lull();
            } else if scheduler.now_ns() - polled_ns < SLICE_NS {
                continue;
            }
            self.look.set(false);
            if self.is_idle() && !main_waker.woken.load(SeqCst) {
                self.park(&mut bell, main_waker);
                scheduler.resume();
            } else if self.driver.has_work() {
                self.driver.submit();
                scheduler.resume();
            } else if !is_busy && Rc::strong_count(&self.urgent_io) > 1 {
                // A kernel thread completes a sync, and may need this CPU. Behind background work
                // it would wait for the next tick, which is milliseconds away.
                std::thread::yield_now();
                scheduler.resume();
            }
            polled_ns = scheduler.now_ns();
            self.reap();
            self.timers.fire();
        }
    }

    fn is_idle(&self) -> bool {
        self.ready.is_empty() && self.gate.woken.is_empty() && self.lulled.borrow().is_empty()
    }

    /// Queues the tasks that other threads have woken.
    fn take_woken(&self) {
        while !self.gate.woken.is_empty()
            && let Some(runnable) = self.gate.woken.pop()
        {
            self.ready.push(runnable);
        }
    }

    fn lull(&self) {
        if !self.lulled.borrow().is_empty() {
            self.lulled.borrow_mut().drain(..).for_each(Waker::wake);
            self.ready.run_round(Class::Consensus);
        }
    }

    /// Sleeps until a completion, a wake-up or the next timer.
    fn park(&self, bell: &mut Bell, main: &Main) {
        let woken = || !self.gate.woken.is_empty() || main.woken.load(SeqCst);
        if !self.spin.is_zero() && self.spin_for(self.spin, woken) {
            return;
        }
        bell.arm(&self.driver, self.gate.bell.fd());
        self.gate.bell.prepare_park();
        if woken() {
            self.gate.bell.finish_park();
            return;
        }
        let timeout = self
            .timers
            .next()
            .map(|next| next.saturating_duration_since(Instant::now()));
        self.driver.wait(timeout);
        self.gate.bell.finish_park();
    }

    /// Busy-polls for up to `limit`. Returns whether work arrived.
    fn spin_for(&self, limit: Duration, woken: impl Fn() -> bool) -> bool {
        let begin = Instant::now();
        self.driver.submit();
        loop {
            if woken() || self.driver.has_results() {
                return true;
            }
            if self.driver.has_work() {
                self.driver.submit();
            }
            let now = Instant::now();
            let due = self.timers.next().is_some_and(|next| next <= now);
            if due || now.duration_since(begin) >= limit {
                return due;
            }
            std::hint::spin_loop();
        }
    }
}

/// The pending read of the doorbell's eventfd, restarted after it completes.
#[derive(Default)]
struct Bell {
    reading: Option<Op<Box<u64>>>,
}

impl Bell {
    fn arm(&mut self, driver: &Rc<Driver>, fd: &OwnedFd) {
        if let Some(op) = &mut self.reading
            && Pin::new(op)
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_pending()
        {
            return;
        }
        let mut heard = Box::new(0);
        let operation = Operation::ReadEvent {
            fd: fd.as_raw_fd(),
            into: &raw mut *heard,
        };
        // SAFETY: the operation holds the boxed buffer. The gate owns the descriptor and lives as
        // long as the executor, which outlives this `Bell`.
        self.reading = Some(unsafe { driver.start(operation, heard) });
    }
}

/// Removes a task from the executor's task list on drop.
struct TaskEntry {
    local: Rc<Local>,
    key: usize,
}

impl Drop for TaskEntry {
    fn drop(&mut self) {
        let waker = self.local.tasks.borrow_mut().try_remove(self.key);
        drop(waker);
    }
}

/// A single-threaded executor, owned by the thread that runs it.
pub struct Executor(Rc<Local>);

impl Executor {
    /// Creates an executor for the calling thread that busy-polls for `spin` before parking.
    ///
    /// # Errors
    /// The process is out of file descriptors or threads.
    pub fn new(spin: Duration) -> io::Result<Self> {
        Self::on(Driver::new()?, spin)
    }

    /// The same without io_uring, for work that precedes the choice of a runtime.
    pub fn on_epoll() -> io::Result<Self> {
        Self::on(Driver::on_epoll()?, Duration::ZERO)
    }

    pub(super) fn on(driver: Driver, spin: Duration) -> io::Result<Self> {
        let driver = Rc::new(driver);
        let gate = Remote {
            woken: SegQueue::new(),
            closed: AtomicBool::new(false),
            bell: Doorbell::new()?,
            ring: driver.address(),
        };
        Ok(Self(Rc::new(Local {
            driver,
            timers: TimerQueue::default(),
            ready: RunQueues::new(),
            lulled: RefCell::default(),
            messaged: RefCell::default(),
            tasks: RefCell::default(),
            gate: Arc::new(gate),
            look: Cell::new(false),
            urgent_io: Rc::default(),
            helper: Helper::new()?,
            spin,
        })))
    }

    /// Runs `future` and all spawned tasks until `future` completes.
    ///
    /// # Panics
    /// If a task panics, which leaves the executor unusable, or if called from within an executor.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let main = Arc::new(Main {
            gate: self.0.gate.clone(),
            woken: AtomicBool::new(true),
        });
        let _entered = Entered::new(self.0.clone());
        self.0.run(pin!(future), &main)
    }
}

impl Drop for Executor {
    /// Drops all unfinished tasks.
    fn drop(&mut self) {
        if std::thread::panicking() {
            return;
        }
        let local = &self.0;
        let _entered = Entered::new(local.clone());
        while !local.tasks.borrow().is_empty() {
            let wakers: Vec<Waker> = local.tasks.borrow_mut().drain().collect();
            wakers.into_iter().for_each(Waker::wake);
            local.drop_ready();
        }
        local.gate.closed.store(true, SeqCst);
        local.drop_ready();
    }
}

impl Local {
    /// Drops all scheduled tasks and their futures.
    fn drop_ready(&self) {
        loop {
            let foreign = self.gate.woken.pop();
            let next = foreign.or_else(|| Class::ALL.iter().find_map(|it| self.ready.pop(*it)));
            if next.is_none() {
                return;
            }
        }
    }
}

/// A guard that installs an executor as the thread's current one.
struct Entered;

impl Entered {
    fn new(local: Rc<Local>) -> Self {
        engine::env::task::bind(&crate::FOR_ENGINE);
        CURRENT.with(|current| {
            let before = current.borrow_mut().replace(local);
            assert!(before.is_none(), "a thread runs one executor at a time");
        });
        Self
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        let local = CURRENT.with(|current| current.borrow_mut().take());
        // Drop outside the borrow, since destructors may access `CURRENT`.
        drop(local);
    }
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Executor")
    }
}

#[cfg(test)]
mod tests;
