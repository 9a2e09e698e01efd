//! Backpressure on queued response bytes, so that a client that does not read costs bounded memory.
//! `transport` updates the meter as bytes are written or dropped; `call` and `stream` wait on it.
//! Calls in progress also reserve their estimated response size here.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// A byte counter with a high-water mark above which writers wait. Counts propagate to the parent.
#[derive(Debug)]
pub struct Meter {
    bytes: Cell<usize>,
    taken: Cell<usize>,
    mark: usize,
    parent: Option<Rc<Meter>>,
    /// Keyed by stream, so that polling twice registers only one waker.
    waiting: RefCell<BTreeMap<u64, Waker>>,
}

impl Meter {
    /// A meter whose writers wait while more than `mark` bytes are queued.
    pub fn new(mark: usize, parent: Option<Rc<Meter>>) -> Rc<Self> {
        Rc::new(Self {
            bytes: Cell::new(0),
            taken: Cell::new(0),
            mark,
            parent,
            waiting: RefCell::default(),
        })
    }

    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    /// Returns the wrapping total of bytes ever sent or dropped.
    pub(super) fn taken(&self) -> usize {
        self.taken.get()
    }

    /// Whether this meter and its parents are at or below their marks.
    pub fn has_room(&self) -> bool {
        self.bytes.get() <= self.mark && self.parent.as_ref().is_none_or(|p| p.has_room())
    }

    /// Ready when this meter and its parents are at or below their marks. `waiter` identifies the
    /// caller. Each waiter that proceeds wakes the next, which avoids a thundering herd.
    pub fn poll_room(&self, waiter: u64, cx: &mut Context<'_>) -> Poll<()> {
        if self.bytes.get() > self.mark {
            self.waiting.borrow_mut().insert(waiter, cx.waker().clone());
            if let Some(parent) = &self.parent {
                parent.wake_next();
            }
            return Poll::Pending;
        }
        if let Some(parent) = &self.parent
            && parent.poll_room(waiter, cx).is_pending()
        {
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
        if let Some(parent) = &self.parent {
            parent.forget(waiter);
        }
    }

    pub(super) fn wake_next(&self) {
        if self.bytes.get() <= self.mark {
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

    /// Subtracts bytes that were sent or dropped.
    pub(super) fn sub(&self, n: usize) {
        self.taken.set(self.taken.get().wrapping_add(n));
        self.release(n);
        if let Some(parent) = &self.parent {
            parent.sub(n);
        }
    }

    /// Subtracts reserved bytes, from this meter only and without counting them as sent.
    pub(super) fn release(&self, n: usize) {
        let before = self.bytes.get();
        debug_assert!(before >= n);
        self.bytes.set(before - n);
        if before > self.mark {
            self.wake_next();
        }
    }
}

#[cfg(test)]
mod tests;
