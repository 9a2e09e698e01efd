//! Backpressure on queued response bytes, so that a client that does not read costs bounded memory.
//! `transport` updates the meter as bytes are written or dropped; `call` and `stream` wait on it.
//! Calls in progress also reserve their estimated response size here.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// A byte counter with a high-water mark above which writers wait. Its bytes also count in the
/// parent, which does not hold its writers back.
#[derive(Debug)]
pub struct Meter {
    bytes: Cell<usize>,
    mark: Cell<usize>,
    parent: Option<Rc<Meter>>,
    /// Keyed by stream, so that polling twice registers only one waker.
    waiting: RefCell<BTreeMap<u64, Waker>>,
}

impl Meter {
    /// A meter whose writers wait while more than `mark` bytes are queued.
    pub fn new(mark: usize, parent: Option<Rc<Meter>>) -> Rc<Self> {
        Rc::new(Self {
            bytes: Cell::new(0),
            mark: Cell::new(mark),
            parent,
            waiting: RefCell::default(),
        })
    }

    /// Only while no writer waits.
    pub fn set_mark(&self, mark: usize) {
        self.mark.set(mark);
    }

    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub fn has_room(&self) -> bool {
        self.has_room_with(0)
    }

    /// Whether there would be room with `more` bytes.
    pub fn has_room_with(&self, more: usize) -> bool {
        self.bytes.get() + more <= self.mark.get()
    }

    pub fn is_half_full(&self) -> bool {
        self.bytes.get() > self.mark.get() / 2
    }

    pub fn is_parent_full(&self) -> bool {
        self.parent.as_ref().is_some_and(|it| !it.has_room())
    }

    /// Ready when this meter is at or below its mark. `waiter` identifies the caller. Each waiter
    /// that proceeds wakes the next, which avoids a thundering herd.
    pub fn poll_room(&self, waiter: u64, cx: &mut Context<'_>) -> Poll<()> {
        if !self.has_room() {
            self.waiting.borrow_mut().insert(waiter, cx.waker().clone());
            return Poll::Pending;
        }
        // The waiter is still registered if something else woke it.
        self.waiting.borrow_mut().remove(&waiter);
        self.wake_next();
        Poll::Ready(())
    }

    pub fn forget(&self, waiter: u64) {
        let waited = self.waiting.borrow_mut().remove(&waiter).is_some();
        if !waited {
            // The waiter may have consumed a wake-up, so pass it on.
            self.wake_next();
        }
    }

    pub(super) fn wake_next(&self) {
        if self.bytes.get() <= self.mark.get() {
            // End the borrow first: waking may run code that registers again.
            let next = self.waiting.borrow_mut().pop_first();
            if let Some((_, waker)) = next {
                waker.wake();
            }
        }
    }

    pub(super) fn add(&self, n: usize) {
        self.bytes.set(self.bytes.get() + n);
        if let Some(parent) = &self.parent {
            parent.add(n);
        }
    }

    /// Subtracts bytes that were sent, dropped or only reserved.
    pub(super) fn sub(&self, n: usize) {
        if let Some(parent) = &self.parent {
            parent.sub(n);
        }
        let before = self.bytes.get();
        debug_assert!(before >= n);
        self.bytes.set(before - n);
        if before > self.mark.get() {
            self.wake_next();
        }
    }
}

/// Calls that wait for a condition which their connection checks in each turn.
#[derive(Debug, Default)]
pub(super) struct Parked(RefCell<BTreeMap<u32, Waker>>);

impl Parked {
    /// Ready if the condition `holds`.
    pub fn poll(&self, id: u32, holds: bool, cx: &Context<'_>) -> Poll<()> {
        if holds {
            return Poll::Ready(());
        }
        self.0.borrow_mut().insert(id, cx.waker().clone());
        Poll::Pending
    }

    pub fn is_empty(&self) -> bool {
        self.0.borrow().is_empty()
    }

    pub fn forget(&self, id: u32) {
        self.0.borrow_mut().remove(&id);
    }

    pub fn wake_all(&self) {
        self.0.take().into_values().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests;
