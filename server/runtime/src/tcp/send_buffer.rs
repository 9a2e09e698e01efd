//! What a stream has gathered for its socket.
//!
//! A flush may leave a few bytes to the executor, which sends them in the system call with which it
//! goes to sleep. That saves a call, and whoever the bytes wake does not preempt this thread. If
//! the socket is full by then, a task sends the rest.

use std::cell::{Cell, Ref, RefCell};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::rc::{Rc, Weak};

use async_task::FallibleTask;
use rustix::net::SendFlags;

use crate::driver::Outgoing;
use crate::local;

/// Never block and never raise SIGPIPE.
pub(super) const SEND_FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// The most that is left to the executor, and the capacity that an empty buffer retains.
const SMALL_BYTES: usize = 16 << 10;

#[derive(Debug)]
pub(super) struct SendBuffer {
    /// `None` on glommio.
    socket: Option<Rc<OwnedFd>>,
    bytes: RefCell<Vec<u8>>,
    /// So many of them count as flushed.
    promised: Cell<usize>,
    /// The executor is going to send them.
    is_listed: Cell<bool>,
    /// Sends what the executor could not.
    rest: RefCell<Option<FallibleTask<()>>>,
}

impl SendBuffer {
    pub fn new(socket: Option<Rc<OwnedFd>>) -> Rc<Self> {
        Rc::new(Self {
            socket,
            bytes: RefCell::default(),
            promised: Cell::new(0),
            is_listed: Cell::new(false),
            rest: RefCell::default(),
        })
    }

    pub fn len(&self) -> usize {
        self.bytes.borrow().len()
    }

    pub fn push(&self, more: &[u8]) {
        self.bytes.borrow_mut().extend_from_slice(more);
    }

    /// Drops the first `sent` bytes.
    pub fn advance(&self, sent: usize) {
        let bytes = &mut *self.bytes.borrow_mut();
        self.promised.update(|it| it.saturating_sub(sent));
        bytes.drain(..sent);
        if bytes.is_empty() && bytes.capacity() > SMALL_BYTES {
            // Keep idle connections small, at the cost of reallocating after each large flush.
            *bytes = Vec::new();
        }
    }

    /// Leaves the bytes to the executor. Returns false if the caller has to send them.
    pub fn flush_later(self: &Rc<Self>) -> bool {
        let is_behind = self.promised.get() > 0 && !self.is_listed.get();
        let is_taken = (1..=SMALL_BYTES).contains(&self.len())
            && !is_behind
            && (self.is_listed.get() || local::current().send_later(Rc::<Self>::downgrade(self)));
        if is_taken {
            self.is_listed.set(true);
            self.promised.set(self.len());
        }
        is_taken
    }

    /// Returns whether promised bytes have to wait for the socket. The stream learns of a failure
    /// when it next reads or sends.
    fn send_promised(&self) -> bool {
        while self.promised.get() > 0 {
            let promised = ..self.promised.get();
            let sent = rustix::net::send(self.socket(), &self.bytes()[promised], SEND_FLAGS);
            match sent {
                Ok(bytes) => self.advance(bytes),
                Err(error) => return error.kind() == io::ErrorKind::WouldBlock,
            }
        }
        false
    }

    async fn send_rest(this: Weak<Self>) {
        let writable = |this: Rc<Self>| {
            let socket = this.send_promised().then(|| this.socket().as_raw_fd())?;
            Some(local::current().driver.ready(socket, libc::POLLOUT))
        };
        while let Some(writable) = this.upgrade().and_then(writable) {
            // The next send shows what is wrong.
            let _ = writable.await;
        }
    }
}

impl Outgoing for SendBuffer {
    fn socket(&self) -> BorrowedFd<'_> {
        let socket = self.socket.as_ref();
        socket.expect("nothing is left to glommio").as_fd()
    }

    fn bytes(&self) -> Ref<'_, [u8]> {
        Ref::map(self.bytes.borrow(), Vec::as_slice)
    }

    fn on_sent(self: Rc<Self>, bytes: usize) {
        assert!(self.is_listed.take(), "a buffer is listed once");
        self.advance(bytes);
        if self.promised.get() > 0 {
            let rest = Box::pin(Self::send_rest(Rc::downgrade(&self)));
            self.rest
                .replace(local::try_current().map(|it| it.spawn(rest)));
        }
    }
}

impl Drop for SendBuffer {
    fn drop(&mut self) {
        self.send_promised();
    }
}
