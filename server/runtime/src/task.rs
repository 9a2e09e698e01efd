//! Spawns tasks and blocking calls on the calling thread's executor, whichever backend that is.

use std::pin::Pin;
use std::task::{Context, Poll};

use async_task::FallibleTask;
use engine::env::activity::Activity;
use engine::env::scheduler::Scheduler;
use glommio::task::JoinHandle;

use super::helper::Helper;
use super::run_queues::Label;
use super::{local, on_glommio};

/// A join handle. Resolves to `None` if the task was dropped with its executor. Dropping the handle
/// detaches the task.
pub struct Handle<T>(Option<Task<T>>);

enum Task<T> {
    Local(FallibleTask<T, Label>),
    Glommio(JoinHandle<T>),
}

impl<T> Future for Handle<T> {
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        match &mut self.0 {
            Some(Task::Local(task)) => Pin::new(task).poll(cx),
            Some(Task::Glommio(task)) => Pin::new(task).poll(cx),
            None => Poll::Ready(None),
        }
    }
}

impl<T> Drop for Handle<T> {
    fn drop(&mut self) {
        if let Some(Task::Local(task)) = self.0.take() {
            task.detach();
        }
    }
}

impl<T> std::fmt::Debug for Handle<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Handle")
    }
}

/// Spawns a task on the calling thread's executor. The task is only scheduled, never polled inside
/// this call, and keeps running if the handle is dropped.
pub fn spawn<T: 'static>(future: impl Future<Output = T> + 'static) -> Handle<T> {
    spawn_boxed(Activity::Consensus, Box::pin(future))
}

pub fn spawn_boxed<T: 'static>(
    activity: Activity,
    future: Pin<Box<dyn Future<Output = T>>>,
) -> Handle<T> {
    Handle(match local::try_current() {
        Some(local) => Some(Task::Local(local.spawn(activity, future))),
        None => on_glommio::current()
            .spawn(activity, future)
            .map(Task::Glommio),
    })
}

/// Calls `f` with the scheduler of the calling thread's executor.
pub fn with_scheduler<T>(f: impl FnOnce(&Scheduler) -> T) -> T {
    match local::try_current() {
        Some(local) => f(&local.ready.scheduler),
        None => f(&on_glommio::current().scheduler),
    }
}

/// Calls `f` with the executor's thread for blocking calls. `None` outside of an executor.
pub(super) fn with_helper<T>(f: impl FnOnce(&Helper) -> T) -> Option<T> {
    match local::try_current() {
        Some(local) => Some(f(local.helper())),
        None => on_glommio::try_current().map(|state| f(&state.helper)),
    }
}

/// Runs `call` on the executor's helper thread.
pub(super) async fn run_blocking<T: Send + 'static>(
    call: impl FnOnce() -> T + Send + 'static,
) -> T {
    let done = with_helper(|helper| helper.run(call));
    done.expect("only tasks of an executor use its helper")
        .await
}
