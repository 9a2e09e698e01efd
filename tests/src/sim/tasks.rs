//! Tasks and time on the simulated executor.

use std::cell::RefCell;
use std::fmt;
use std::pin::{Pin, pin};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use engine::env::turn;

use crate::sim::executor::{self, Executor, Inner};

/// A task ended without a result: its node crashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TaskGone;

impl fmt::Display for TaskGone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the task's node crashed")
    }
}

/// A timeout expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("timed out")
    }
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX / 4)
}

/// Waits for a point in virtual time.
pub struct Sleep {
    deadline_ns: u64,
    timer: Option<(u64, u64)>,
    executor: Weak<Inner>,
}

impl Sleep {
    fn until(deadline_ns: u64) -> Self {
        Self {
            deadline_ns,
            timer: None,
            executor: Rc::downgrade(&executor::current()),
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let Some(executor) = self.executor.upgrade() else {
            return Poll::Pending;
        };
        if let Some(timer) = self.timer.take() {
            executor.cancel_timer(timer);
        }
        if executor.now_ns() >= self.deadline_ns {
            return Poll::Ready(());
        }
        self.timer = Some(executor.add_timer(self.deadline_ns, cx.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        if let Some((timer, executor)) = self.timer.take().zip(self.executor.upgrade()) {
            executor.cancel_timer(timer);
        }
    }
}

/// A future with a timeout.
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    sleep: Sleep,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(cx) {
            return Poll::Ready(Ok(output));
        }
        pin!(&mut self.sleep).poll(cx).map(|()| Err(Elapsed))
    }
}

/// State shared between a task and its join handle.
struct JoinState<T> {
    output: Option<T>,
    over: bool,
    waker: Option<Waker>,
}

/// Waits for a spawned task. Dropping it detaches the task.
pub struct JoinHandle<T>(Rc<RefCell<JoinState<T>>>);

impl<T> JoinHandle<T> {
    /// Takes the task's result if it has finished.
    pub fn take(&self) -> Option<T> {
        self.0.borrow_mut().output.take()
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, TaskGone>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut left = self.0.borrow_mut();
        if let Some(output) = left.output.take() {
            return Poll::Ready(Ok(output));
        }
        if left.over {
            return Poll::Ready(Err(TaskGone));
        }
        left.waker = Some(cx.waker().clone());
        Poll::Pending
    }
}

/// Wakes the join handle when the task finishes or is dropped.
struct Ending<T>(Rc<RefCell<JoinState<T>>>);

impl<T> Drop for Ending<T> {
    fn drop(&mut self) {
        let waker = {
            let mut left = self.0.borrow_mut();
            left.over = true;
            left.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }
}

/// Spawns a task in the current life.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + 'static,
    F::Output: 'static,
{
    let (handle, task) = joined(future);
    executor::current().spawn(turn::activity(), Box::pin(task));
    handle
}

/// Spawns a task on core 0 of the given life.
pub fn spawn_in<F>(life: u64, future: F) -> JoinHandle<F::Output>
where
    F: Future + 'static,
    F::Output: 'static,
{
    spawn_on(life, 0, future)
}

/// Spawns a task on a core of the given life.
pub fn spawn_on<F>(life: u64, core: usize, future: F) -> JoinHandle<F::Output>
where
    F: Future + 'static,
    F::Output: 'static,
{
    let (handle, task) = joined(future);
    let executor = executor::current();
    executor.on_core(core, || executor.spawn_in(life, task));
    handle
}

fn joined<F>(future: F) -> (JoinHandle<F::Output>, impl Future<Output = ()>)
where
    F: Future + 'static,
    F::Output: 'static,
{
    let left = Rc::new(RefCell::new(JoinState {
        output: None,
        over: false,
        waker: None,
    }));
    let ending = Ending(left.clone());
    let task = async move {
        let output = future.await;
        ending.0.borrow_mut().output = Some(output);
    };
    (JoinHandle(left), task)
}

/// Whether the future of [`run`] was woken.
#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The virtual time.
pub fn now() -> Duration {
    Duration::from_nanos(executor::current().now_ns())
}

/// Sleeps for `duration` of virtual time.
pub fn sleep(duration: Duration) -> Sleep {
    Sleep::until(executor::current().now_ns().saturating_add(nanos(duration)))
}

/// Limits `future` to `duration` of virtual time.
pub fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    Timeout {
        future: Box::pin(future),
        sleep: sleep(duration),
    }
}

/// Runs `future` to completion on a new executor.
pub fn run<T>(future: impl Future<Output = T>) -> T {
    let executor = Executor::new(0);
    let mut future = pin!(future);
    let woken = Arc::new(Woken(AtomicBool::new(true)));
    let waker = Waker::from(woken.clone());
    loop {
        if woken.0.swap(false, Ordering::Relaxed)
            && let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker))
        {
            return output;
        }
        if !executor.step(&|| false) {
            // Only another thread can wake anything now.
            std::thread::yield_now();
        }
    }
}

#[cfg(test)]
mod tests;
