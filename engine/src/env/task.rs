//! Ways to start a task, and to have it yield or wait, on the executor that the thread is bound to.

use std::cell::Cell;
use std::pin::{Pin, pin};
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Either, LocalBoxFuture, select};

use super::activity::Activity;
use super::turn;
use crate::ids::CoreId;

/// From one core's periodic work to the next one's.
const CORE_OFFSET: Duration = Duration::from_millis(31);

pub type Task = LocalBoxFuture<'static, ()>;

/// An executor's implementations of [`spawn_as`], [`sleep`] and [`now_ns`].
pub struct Executor {
    pub spawn: fn(Activity, Task),
    pub sleep: fn(Duration) -> Task,
    pub now_ns: fn() -> u64,
}

thread_local! {
    static EXECUTOR: Cell<Option<&'static Executor>> = const { Cell::new(None) };
}

/// Makes this thread's tasks run on `executor`.
pub fn bind(executor: &'static Executor) {
    EXECUTOR.set(Some(executor));
}

fn executor() -> &'static Executor {
    let bound = EXECUTOR.get();
    #[cfg(test)]
    let bound = bound.or(Some(&super::tests::EXECUTOR));
    bound.expect("an executor binds its thread before it runs a task")
}

/// Spawns one of the member's own brief tasks, in the class of consensus.
pub fn spawn(task: impl Future<Output = ()> + 'static) {
    spawn_as(Activity::Consensus, task);
}

/// Spawns a detached task on this core. It does not run before the caller yields.
pub fn spawn_as(activity: Activity, task: impl Future<Output = ()> + 'static) {
    spawn_boxed(activity, Box::pin(task));
}

pub fn spawn_boxed(activity: Activity, task: Task) {
    (executor().spawn)(activity, task);
}

/// Resolves after `duration`. A zero duration yields until the runtime has polled its I/O ring.
pub fn sleep(duration: Duration) -> Task {
    (executor().sleep)(duration)
}

/// The time by which [`sleep`] goes, in nanoseconds since an arbitrary fixed point.
pub fn now_ns() -> u64 {
    (executor().now_ns)()
}

/// The output of `future`, or `None` if it takes longer than `limit`.
pub(crate) async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    match select(pin!(future), sleep(limit)).await {
        Either::Left((output, _)) => Some(output),
        Either::Right(_) => None,
    }
}

/// Lets the other ready tasks of this class run first. Long work uses [`turn::pace`] instead.
pub async fn yield_now() {
    sleep(Duration::ZERO).await;
}

/// Sleeps for about `period`, until a moment at which the other periodic tasks of `core` wake too.
/// Each core has its own moments, so that their work does not come all at once.
pub fn next_period(period: Duration, core: CoreId) -> Task {
    let least = period / 2;
    let earliest = Duration::from_nanos(now_ns()) + least + CORE_OFFSET * core.0.into();
    let past = Duration::from_nanos((earliest.as_nanos() % period.as_nanos()) as u64);
    sleep(least + period - past)
}

/// Builds a future in its box. `Box::pin` would copy all of it, although a future that has not
/// begun is mostly room for later.
#[inline(always)]
pub fn boxed<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), make()))
}

/// Begins `task` at once, and spawns it only if it has to wait or is background work.
pub(crate) fn start<F: Future<Output = ()> + 'static>(task: impl FnOnce() -> F) {
    let mut task = boxed(task);
    let activity = turn::activity();
    if activity.class().is_background() || task.as_mut().now_or_never().is_none() {
        spawn_boxed(activity, task);
    }
}
