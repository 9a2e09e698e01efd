//! Backpressure on queued response bytes, so that a client that does not read costs bounded memory.
//! The connection updates a meter as bytes are written or dropped, and its calls wait on it. A
//! response that is admitted counts before it is queued.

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

    pub fn set_mark(&self, mark: usize) {
        if self.mark.replace(mark) < mark {
            self.wake_next();
        }
    }

    /// Counts `bytes` that are yet to be queued, until the result is dropped.
    pub fn reserve(self: &Rc<Self>, bytes: usize) -> Reserved {
        self.add(bytes);
        Reserved(self.clone(), bytes)
    }

    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub fn has_room(&self) -> bool {
        self.bytes.get() <= self.mark.get()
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

    fn wake_next(&self) {
        if self.bytes.get() <= self.mark.get() {
            // End the borrow first: waking may run code that registers again.
            let next = self.waiting.borrow_mut().pop_first();
            if let Some((_, waker)) = next {
                waker.wake();
            }
        }
    }

    pub fn add(&self, n: usize) {
        self.bytes.set(self.bytes.get() + n);
        if let Some(parent) = &self.parent {
            parent.add(n);
        }
    }

    /// Subtracts bytes that were sent, dropped or only reserved.
    pub fn sub(&self, n: usize) {
        if let Some(parent) = &self.parent {
            parent.sub(n);
        }
        let before = self.bytes.get();
        assert!(before >= n, "a meter counts what it is told to subtract");
        self.bytes.set(before - n);
        if before > self.mark.get() {
            self.wake_next();
        }
    }
}

/// See [`Meter::reserve`].
#[derive(Debug)]
pub struct Reserved(Rc<Meter>, usize);

impl Reserved {
    pub fn bytes(&self) -> usize {
        self.1
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.0.sub(self.1);
    }
}

/// Calls that wait for a condition which their connection checks in each turn.
#[derive(Debug, Default)]
pub struct Parked(RefCell<BTreeMap<u32, Waker>>);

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
