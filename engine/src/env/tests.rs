//! The executor of unit tests. Tasks run on the test's thread in the order of their wake-ups,
//! and only while the test waits. Time is virtual, and moves once all tasks have stalled.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::LocalBoxFuture;

use super::activity::Activity;
use super::task::Executor;
use super::turn;
use super::{Clock, Entropy};

/// The virtual time after which [`run`] gives up.
const PATIENCE_NS: u64 = 60_000_000_000;

/// The Unix time at which every test begins.
pub const BEGAN_UNIX_US: i64 = 1_800_000_000_000_000;

/// A slot is empty while its task runs, and once it has ended.
type Tasks = Vec<Option<LocalBoxFuture<'static, ()>>>;
type Timers = BTreeMap<u64, Vec<oneshot::Sender<()>>>;

thread_local! {
    // Dropping these two with the thread would wake tasks, when `READY` may be gone.
    static TASKS: RefCell<ManuallyDrop<Tasks>> = RefCell::default();
    static TIMERS: RefCell<ManuallyDrop<Timers>> = RefCell::default();
    static READY: RefCell<VecDeque<usize>> = RefCell::default();
    static NOW_NS: Cell<u64> = const { Cell::new(1) };
    static DRAWS: Cell<u64> = const { Cell::new(0) };
}

#[derive(Clone, Copy)]
pub struct TestEnv;

pub(super) static EXECUTOR: Executor = Executor {
    spawn: |_, task| {
        TASKS.with_borrow_mut(|tasks| {
            READY.with_borrow_mut(|ready| ready.push_back(tasks.len()));
            tasks.push(Some(task));
        });
    },
    sleep: |duration| {
        let (timer, expired) = oneshot::channel();
        let due_ns = NOW_NS.get().saturating_add(duration.as_nanos() as u64);
        TIMERS.with_borrow_mut(|timers| timers.entry(due_ns).or_default().push(timer));
        Box::pin(expired.map(drop))
    },
    now_ns: || NOW_NS.get(),
};

impl Clock for TestEnv {
    fn now_ns(&self) -> u64 {
        NOW_NS.get()
    }

    fn unix_us(&self) -> Option<i64> {
        Some(BEGAN_UNIX_US + (NOW_NS.get() / 1000) as i64)
    }
}

impl Entropy for TestEnv {
    fn next_u64(&self) -> u64 {
        DRAWS.set(DRAWS.get() + 1);
        DRAWS.get().wrapping_mul(0x9e37_79b9_7f4a_7c15)
    }
}

/// Runs all tasks until `future` ends.
#[track_caller]
pub fn run<F: Future>(future: F) -> F::Output {
    run_for(PATIENCE_NS, &mut Box::pin(future)).expect("it still waits")
}

/// Runs all tasks for `ms`, in which `future` must not end, and returns it.
#[track_caller]
pub fn waits_ms<F: Future>(ms: u64, future: F) -> Pin<Box<F>> {
    let mut future = Box::pin(future);
    let output = run_for(ms * 1_000_000, &mut future);
    assert!(output.is_none(), "it did not wait");
    future
}

/// Runs all tasks for `ms`. With 0, they run until they have stalled.
pub fn pass_ms(ms: u64) {
    drop(waits_ms(ms, std::future::pending::<()>()));
}

/// Ends all tasks without running their destructors, as the end of a process does.
pub fn kill_tasks() {
    TASKS.with_borrow_mut(|tasks| tasks.iter_mut().for_each(|it| std::mem::forget(it.take())));
}

fn run_for<F: Future>(ns: u64, future: &mut Pin<Box<F>>) -> Option<F::Output> {
    let end_ns = NOW_NS.get() + ns;
    loop {
        if let Some(output) = future.now_or_never() {
            return Some(output);
        }
        if let Some(id) = READY.with_borrow_mut(VecDeque::pop_front) {
            poll_task(id);
            continue;
        }
        let next_ns = TIMERS.with_borrow(|timers| timers.keys().next().copied());
        NOW_NS.set(next_ns.unwrap_or(end_ns).min(end_ns));
        // Dropping a timer wakes its sleeper.
        TIMERS.with_borrow_mut(|timers| timers.remove(&NOW_NS.get()))?;
    }
}

fn poll_task(id: usize) {
    let waker = Waker::from(Arc::new(TaskWaker(id)));
    let mut context = Context::from_waker(&waker);
    if let Some(mut task) = TASKS.with_borrow_mut(|tasks| tasks[id].take())
        && shortest_turn(|| task.poll_unpin(&mut context)).is_pending()
    {
        TASKS.with_borrow_mut(|tasks| tasks[id] = Some(task));
    }
}

/// A turn whose slice is used up from the start, so that paced work yields at each step.
fn shortest_turn<T>(poll: impl FnOnce() -> T) -> T {
    turn::begin(Activity::Consensus, || u64::MAX, 0);
    let output = poll();
    turn::end();
    output
}

struct TaskWaker(usize);

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        READY.with_borrow_mut(|ready| ready.push_back(self.0));
    }
}
