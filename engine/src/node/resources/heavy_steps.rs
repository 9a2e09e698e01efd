//! Interleaves the heavy work of one core, so that a short request waits for at most one step.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::task::{Poll, Waker};

use crate::env::task::yield_now;

/// FIFO scheduler for heavy work on one core. Runs one step per executor turn.
#[derive(Debug, Default)]
pub struct Steps {
    last: Cell<u64>,
    /// Keyed by ticket number. The lowest runs next.
    waiting: RefCell<BTreeMap<u64, Option<Waker>>>,
}

impl Steps {
    /// Waits until all earlier steps and all other ready tasks have run.
    pub(crate) async fn next(&self) {
        let number = self.last.get() + 1;
        self.last.set(number);
        self.waiting.borrow_mut().insert(number, None);
        let place = Ticket {
            steps: self,
            number,
        };
        poll_fn(|cx| {
            let mut waiting = self.waiting.borrow_mut();
            if waiting.first_key_value().map(|(first, _)| *first) == Some(number) {
                return Poll::Ready(());
            }
            waiting.insert(number, Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
        yield_now().await;
        drop(place);
    }
}

struct Ticket<'a> {
    steps: &'a Steps,
    number: u64,
}

impl Drop for Ticket<'_> {
    fn drop(&mut self) {
        let mut waiting = self.steps.waiting.borrow_mut();
        waiting.remove(&self.number);
        if let Some(mut first) = waiting.first_entry()
            && let Some(waker) = first.get_mut().take()
        {
            waker.wake();
        }
    }
}
