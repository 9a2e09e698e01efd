//! Gives one future turns in two classes. A connection carries both short and bulk requests, and
//! each must run in the class of what it is, whatever else the connection does or did.
//!
//! The future's own task is short work. What would do bulk work in such a turn *parks* instead, and
//! a second task polls the same future in the class of bulk work for as long as anything is parked.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll, Waker};

use super::activity::Activity;
use super::task::{Task, spawn_as};
use super::turn::{self, BulkTurns};

struct Shared {
    /// `None` once it has ended.
    future: RefCell<Option<Task>>,
    /// The future is always polled with the waker of its own task, so what wakes it is short work.
    short_task: Waker,
    parked: RefCell<Vec<Waker>>,
    has_bulk_task: Cell<bool>,
    is_bulk_turn: Cell<bool>,
}

/// Runs `future`, whose bulk work gets turns of its own. Spawn this as [`Activity::Request`].
pub async fn run(future: Task) {
    let shared = Rc::new(Shared {
        future: RefCell::new(Some(future)),
        short_task: poll_fn(|cx| Poll::Ready(cx.waker().clone())).await,
        parked: RefCell::default(),
        has_bulk_task: Cell::new(false),
        is_bulk_turn: Cell::new(false),
    });
    poll_fn(|_| shared.poll()).await;
}

impl BulkTurns for Shared {
    fn is_bulk_turn(&self) -> bool {
        self.is_bulk_turn.get()
    }

    fn park(self: Rc<Self>, waker: &Waker) {
        let mut parked = self.parked.borrow_mut();
        if !parked.last().is_some_and(|last| last.will_wake(waker)) {
            parked.push(waker.clone());
        }
        if !self.has_bulk_task.replace(true) {
            let shared = Rc::downgrade(&self);
            let turns = poll_fn(move |cx| Self::take_bulk_turn(&shared, cx));
            spawn_as(Activity::LargeRead, turns);
        }
    }
}

impl Shared {
    fn poll(self: &Rc<Self>) -> Poll<()> {
        let mut future = self.future.borrow_mut();
        let Some(running) = &mut *future else {
            return Poll::Ready(());
        };
        let mut cx = Context::from_waker(&self.short_task);
        let polled = turn::with_bulk_turns(self.clone(), || running.as_mut().poll(&mut cx));
        polled.map(|()| *future = None)
    }

    fn take_bulk_turn(shared: &Weak<Self>, cx: &Context<'_>) -> Poll<()> {
        let Some(shared) = shared.upgrade() else {
            return Poll::Ready(());
        };
        shared.parked.take().into_iter().for_each(Waker::wake);
        // Short requests that run in this turn must not pass its class on to other cores.
        shared.is_bulk_turn.set(true);
        let polled = turn::enter(Activity::Request, || shared.poll());
        shared.is_bulk_turn.set(false);
        if polled.is_ready() {
            shared.short_task.wake_by_ref();
        } else if !shared.parked.borrow().is_empty() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        shared.has_bulk_task.set(false);
        Poll::Ready(())
    }
}
