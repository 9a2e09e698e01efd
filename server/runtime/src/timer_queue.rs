//! The per-executor timer queue.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use slab::Slab;

/// Timers ordered by deadline. `local` fires the expired ones after each driver poll and never
/// parks past the next deadline.
#[derive(Default)]
pub(super) struct TimerQueue {
    order: RefCell<BTreeSet<(Instant, usize)>>,
    /// Each timer's waker, or `None` once it has fired.
    waiting: RefCell<Slab<Option<Waker>>>,
}

impl TimerQueue {
    pub(super) fn next(&self) -> Option<Instant> {
        self.order.borrow().first().map(|first| first.0)
    }

    /// Fires all expired timers.
    pub(super) fn fire(&self) {
        if self.order.borrow().is_empty() {
            return;
        }
        let now = Instant::now();
        loop {
            let key = match self.order.borrow_mut() {
                mut order if order.first().is_some_and(|first| first.0 <= now) => {
                    order.pop_first().map(|first| first.1)
                }
                _ => None,
            };
            let Some(key) = key else { return };
            let waker = self.waiting.borrow_mut()[key].take();
            if let Some(waker) = waker {
                waker.wake();
            }
        }
    }

    /// Adds a timer and returns its key, which must be released with [`TimerQueue::leave`].
    pub(super) fn enter(&self, deadline: Instant, waker: &Waker) -> usize {
        let key = self.waiting.borrow_mut().insert(Some(waker.clone()));
        self.order.borrow_mut().insert((deadline, key));
        key
    }

    /// Whether the timer `key` has fired; if not, `cx` is woken when it does.
    pub(super) fn poll(&self, key: usize, cx: &mut Context<'_>) -> Poll<()> {
        match &mut self.waiting.borrow_mut()[key] {
            None => Poll::Ready(()),
            Some(waker) => {
                waker.clone_from(cx.waker());
                Poll::Pending
            }
        }
    }

    /// Removes a timer, fired or not.
    pub(super) fn leave(&self, deadline: Instant, key: usize) {
        self.order.borrow_mut().remove(&(deadline, key));
        let waker = self.waiting.borrow_mut().remove(key);
        // Drop outside the borrow: this may free a task that owns other timers.
        drop(waker);
    }
}
