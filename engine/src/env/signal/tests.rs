//! Tests that no wake-up is lost, however requests interleave with a worker's steps.

use std::cell::Cell;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use super::*;

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// A task that is polled only after it has been woken.
struct Task {
    future: Pin<Box<dyn Future<Output = ()>>>,
    woken: Arc<Woken>,
}

impl Task {
    fn new(future: impl Future<Output = ()> + 'static) -> Self {
        let woken = Arc::new(Woken(AtomicBool::new(true)));
        Self {
            future: Box::pin(future),
            woken,
        }
    }

    /// Polls the task if it has been woken. Returns whether it did.
    fn step(&mut self) -> bool {
        if !self.woken.0.swap(false, Ordering::Relaxed) {
            return false;
        }
        let waker = Waker::from(self.woken.clone());
        let _ = self.future.as_mut().poll(&mut Context::from_waker(&waker));
        true
    }
}

/// Yields once.
async fn turn() {
    let mut given = false;
    poll_fn(|cx| {
        if std::mem::replace(&mut given, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[derive(Default)]
struct Bench {
    wanted: Cell<u32>,
    done: Cell<u32>,
    notify: Notify,
}

/// Mimics the background tasks: drains the work, yielding for each item and again before waiting.
async fn work(bench: Rc<Bench>) {
    loop {
        while bench.wanted.get() > 0 {
            bench.wanted.set(bench.wanted.get() - 1);
            turn().await;
            bench.done.set(bench.done.get() + 1);
        }
        turn().await;
        bench.notify.notified().await;
    }
}

/// Runs the worker, submitting a request before each step listed in `requests` (idle steps count).
/// Returns whether all requests were handled.
fn all_done(requests: &[u32]) -> bool {
    let bench = Rc::new(Bench::default());
    let mut task = Task::new(work(bench.clone()));
    for at in 0..24 {
        for _ in requests.iter().filter(|request| **request == at) {
            bench.wanted.set(bench.wanted.get() + 1);
            bench.notify.notify();
        }
        task.step();
    }
    while task.step() {}
    bench.done.get() as usize == requests.len()
}

#[test]
fn no_wakeup_is_lost_at_any_step() {
    for first in 0..16 {
        assert!(all_done(&[first]), "one request before step {first}");
        for second in first..16 {
            for third in second..16 {
                let requests = [first, second, third];
                assert!(all_done(&requests), "requests before steps {requests:?}");
            }
        }
    }
}

#[test]
fn notify_wakes_all_waiters() {
    let shared = Rc::new((Signal::default(), Cell::new(0)));
    let waiter = |wanted: u32| {
        let shared = shared.clone();
        Task::new(async move {
            let look = || (shared.1.get() >= wanted).then_some(());
            shared.0.until(look).await;
            shared.1.set(shared.1.get() + 10);
        })
    };
    let mut tasks = [waiter(1), waiter(1), waiter(2)];
    tasks.iter_mut().for_each(|task| assert!(task.step()));
    shared.1.set(1);
    shared.0.notify();
    tasks.iter_mut().for_each(|task| assert!(task.step()));
    assert_eq!(shared.1.get(), 31);
}

#[test]
fn dropped_waiters_are_removed() {
    let signal = Signal::default();
    let mut context = Context::from_waker(Waker::noop());
    let mut stays = Box::pin(signal.until(|| None::<()>));
    assert!(stays.as_mut().poll(&mut context).is_pending());
    for _ in 0..3 {
        let mut gone = Box::pin(signal.until(|| None::<()>));
        assert!(gone.as_mut().poll(&mut context).is_pending());
        assert!(gone.as_mut().poll(&mut context).is_pending());
    }
    assert_eq!(signal.waiting.borrow().len(), 1);
    signal.notify();
    assert!(stays.as_mut().poll(&mut context).is_pending());
    assert_eq!(signal.waiting.borrow().len(), 1);
}
