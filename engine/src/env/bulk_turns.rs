//! Gives one future turns in two classes. A connection carries both short and bulk requests, and
//! each must run in the class of what it is, whatever else the connection does or did.
//!
//! The future's own task is short work. What would do bulk work in such a turn *parks* instead, and
//! a second task polls the same future in the class of bulk work for as long as anything is parked.

use std::cell::RefCell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::activity::Activity;
use super::task::{Task, spawn_as};
use super::turn;

struct Shared {
    /// `None` once it has ended.
    future: Option<Task>,
    /// The future is always polled with the waker of its own task, so what wakes it is short work.
    short_task: Waker,
    /// The second task lives for as long as this has any.
    parked: Vec<Waker>,
}

/// Runs `future`, whose bulk work gets turns of its own. Spawn this as [`Activity::Request`].
pub async fn run(future: Task) {
    let short_task = poll_fn(|cx| Poll::Ready(cx.waker().clone())).await;
    let shared = Rc::new(RefCell::new(Shared {
        future: Some(future),
        short_task,
        parked: Vec::new(),
    }));
    poll_fn(|_| {
        let own = &mut *shared.borrow_mut();
        let (had_parked, polled) = (!own.parked.is_empty(), own.poll(false));
        if !had_parked && !own.parked.is_empty() {
            let shared = Rc::downgrade(&shared);
            let turns = poll_fn(move |cx| match shared.upgrade() {
                Some(shared) => shared.borrow_mut().take_bulk_turn(cx),
                None => Poll::Ready(()),
            });
            spawn_as(Activity::LargeRead, turns);
        }
        polled
    })
    .await;
}

impl Shared {
    fn poll(&mut self, is_bulk_turn: bool) -> Poll<()> {
        let Some(future) = &mut self.future else {
            return Poll::Ready(());
        };
        let poll = || (future.as_mut()).poll(&mut Context::from_waker(&self.short_task));
        turn::parking(is_bulk_turn, &mut self.parked, poll).map(|()| self.future = None)
    }

    fn take_bulk_turn(&mut self, cx: &Context<'_>) -> Poll<()> {
        self.parked.drain(..).for_each(Waker::wake);
        // Short requests that run in this turn must not pass its class on to other cores.
        if turn::enter(Activity::Request, || self.poll(true)).is_ready() {
            self.short_task.wake_by_ref();
        } else if !self.parked.is_empty() {
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }
}
