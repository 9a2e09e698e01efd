//! Tracks silent connections, either new or idle between requests. When there are too many the
//! oldest is closed, so that a flood of them cannot lock other clients out.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::io;
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

#[derive(Debug)]
pub struct Silent {
    max: usize,
    waiting: RefCell<VecDeque<Rc<Slot>>>,
}

#[derive(Debug, Default)]
struct Slot {
    evicted: Cell<bool>,
    waker: RefCell<Option<Waker>>,
}

impl Silent {
    pub fn new(max: usize) -> Rc<Self> {
        Rc::new(Self {
            max,
            waiting: RefCell::default(),
        })
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.borrow().len()
    }

    /// Registers a connection as silent until the guard is dropped.
    pub fn enter(&self) -> Waiting<'_> {
        let slot = Rc::new(Slot::default());
        self.waiting.borrow_mut().push_back(slot.clone());
        if self.len() > self.max {
            self.evict();
        }
        Waiting { silent: self, slot }
    }

    /// Signals the oldest silent connection to close. Returns false if there is none.
    pub fn evict(&self) -> bool {
        let Some(oldest) = self.waiting.borrow_mut().pop_front() else {
            return false;
        };
        oldest.evicted.set(true);
        if let Some(waker) = oldest.waker.take() {
            waker.wake();
        }
        true
    }
}

/// A connection's entry in the silent list.
#[derive(Debug)]
pub struct Waiting<'a> {
    silent: &'a Silent,
    slot: Rc<Slot>,
}

impl Waiting<'_> {
    /// Awaits the read `heard`. Returns `None` if `over` resolves first.
    ///
    /// # Errors
    /// The read fails, `timeout` expires or the connection is evicted.
    pub async fn hear<T>(
        &self,
        heard: impl Future<Output = io::Result<T>>,
        timeout: impl Future<Output = ()>,
        over: impl Future<Output = ()>,
    ) -> io::Result<Option<T>> {
        let (mut heard, mut timeout, mut over) = (pin!(heard), pin!(timeout), pin!(over));
        poll_fn(|cx| {
            // The slot was already given away, so eviction wins over pending input.
            if self.slot.evicted.get() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            if let Poll::Ready(heard) = heard.as_mut().poll(cx) {
                return Poll::Ready(heard.map(Some));
            }
            if over.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Ok(None));
            }
            self.slot.waker.replace(Some(cx.waker().clone()));
            if timeout.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            Poll::Pending
        })
        .await
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let mut waiting = self.silent.waiting.borrow_mut();
        if let Some(at) = waiting.iter().position(|s| Rc::ptr_eq(s, &self.slot)) {
            waiting.remove(at);
        }
    }
}
