//! Counts the bytes of calls, writes or responses from their admission until they are gone.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

/// Its bytes also count in the `parent`: those of a stream in its connection, and those of a
/// connection in its core.
#[derive(Debug, Default)]
pub struct Meter {
    bytes: Cell<usize>,
    parent: Option<Rc<Meter>>,
    /// A stream's sender, and the bytes that it waits for the meter to fall to.
    waiter: RefCell<Option<(usize, Waker)>>,
}

impl Meter {
    pub fn within(parent: &Rc<Self>) -> Rc<Self> {
        Rc::new(Self {
            parent: Some(parent.clone()),
            ..Self::default()
        })
    }

    /// Counts `bytes` until the result is dropped.
    pub fn reserve(self: &Rc<Self>, bytes: usize) -> Reserved {
        self.add(bytes);
        Reserved(self.clone(), bytes)
    }

    pub fn bytes(&self) -> usize {
        self.bytes.get()
    }

    pub fn poll_at_most(&self, bytes: usize, cx: &Context<'_>) -> Poll<()> {
        if self.bytes() <= bytes {
            return Poll::Ready(());
        }
        self.waiter.replace(Some((bytes, cx.waker().clone())));
        Poll::Pending
    }

    pub fn add(&self, bytes: usize) {
        self.bytes.update(|all| all + bytes);
        self.parent.as_ref().inspect(|it| it.add(bytes));
    }

    /// Subtracts bytes that were sent, dropped or only reserved.
    pub fn sub(&self, bytes: usize) {
        assert!(bytes <= self.bytes(), "a meter counts what it subtracts");
        self.bytes.update(|all| all - bytes);
        self.parent.as_ref().inspect(|it| it.sub(bytes));
        if let Some((_, task)) = self.waiter.borrow_mut().take_if(|it| self.bytes() <= it.0) {
            task.wake();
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

    pub fn resize(&mut self, bytes: usize) {
        self.0.add(bytes);
        self.0.sub(std::mem::replace(&mut self.1, bytes));
    }

    /// Resizes to `bytes`, and returns whether those exceed `small` while the meter exceeds `most`.
    pub fn is_too_much(&mut self, bytes: usize, small: usize, most: usize) -> bool {
        self.resize(bytes);
        bytes > small && self.0.bytes() > most
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        self.0.sub(self.1);
    }
}
