//! The per-core signal to close client connections. `node` raises it, and the core's accept loops
//! and connections watch it.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

#[derive(Clone, Debug, Default)]
pub struct Drain(Rc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    begun: Cell<bool>,
    next: Cell<u64>,
    waiting: RefCell<BTreeMap<u64, Waker>>,
    guests: Cell<usize>,
    host: RefCell<Option<Waker>>,
}

impl Drain {
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts the drain. It cannot be undone.
    pub fn begin(&self) {
        self.0.begun.set(true);
        let waiting = self.0.waiting.take();
        waiting.into_values().for_each(Waker::wake);
    }

    pub fn begun(&self) -> bool {
        self.0.begun.get()
    }

    /// Registers a connection that the drain must wait for, until the guard is dropped.
    pub fn guest(&self) -> DrainGuard {
        self.0.guests.set(self.0.guests.get() + 1);
        DrainGuard(self.clone())
    }

    pub async fn left(&self) {
        poll_fn(|cx| {
            if self.0.guests.get() == 0 {
                return Poll::Ready(());
            }
            self.0.host.replace(Some(cx.waker().clone()));
            Poll::Pending
        })
        .await;
    }

    /// Waits for the signal.
    pub async fn begins(&self) {
        let watch = self.watch();
        poll_fn(|cx| watch.poll(cx)).await;
    }

    pub fn watch(&self) -> Watch {
        let id = self.0.next.get();
        self.0.next.set(id + 1);
        Watch {
            drain: self.clone(),
            id,
        }
    }
}

/// Guard for a connection that the drain waits for.
#[derive(Debug)]
pub struct DrainGuard(Drain);

impl Drop for DrainGuard {
    fn drop(&mut self) {
        let inner = &self.0.0;
        inner.guests.set(inner.guests.get() - 1);
        if inner.guests.get() == 0
            && let Some(host) = inner.host.take()
        {
            host.wake();
        }
    }
}

#[derive(Debug)]
pub struct Watch {
    drain: Drain,
    id: u64,
}

impl Watch {
    pub fn poll(&self, cx: &mut Context<'_>) -> Poll<()> {
        if self.drain.begun() {
            return Poll::Ready(());
        }
        let mut waiting = self.drain.0.waiting.borrow_mut();
        match waiting.get(&self.id) {
            Some(waker) if waker.will_wake(cx.waker()) => {}
            _ => {
                waiting.insert(self.id, cx.waker().clone());
            }
        }
        Poll::Pending
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.drain.0.waiting.borrow_mut().remove(&self.id);
    }
}
