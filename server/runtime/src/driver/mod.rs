//! The per-executor I/O driver: submits operations and wakes their tasks on completion. Files and
//! sockets start operations, and `local` decides when to enter the kernel.
//!
//! The backend is chosen when the executor is created: [`uring`] if possible, or [`epoll`] with
//! worker threads for files if io_uring is missing or forbidden, as in most containers.
//!
//! An operation owns the memory that the kernel accesses until it completes. Dropping its future
//! cancels it, but the memory is freed only after the kernel reports completion.

use std::any::Any;
use std::cell::RefCell;
use std::io;
use std::mem;
use std::os::fd::RawFd;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use slab::Slab;

use self::epoll::Epoll;
use self::uring::Uring;

pub(crate) use self::operation::Operation;
pub(crate) use self::workers::BlockingCall;

mod epoll;
mod operation;
mod uring;
mod workers;

/// How long dropping the driver waits for operations that cannot be cancelled.
const LAST_WAIT: Duration = Duration::from_secs(2);

/// The state of an operation.
enum Slot {
    Waiting(Option<Waker>),
    Done(i32),
    /// The future was dropped. Holds the resources that the kernel may still access.
    Orphan(#[expect(dead_code, reason = "held until the kernel is done")] Box<dyn Any>),
}

enum Backend {
    Uring(Uring),
    Epoll(Epoll),
}

/// An I/O driver, usable only by the thread that created it.
pub(super) struct Driver {
    backend: Backend,
    slots: RefCell<Slab<Slot>>,
}

impl Driver {
    /// Creates a driver on io_uring, falling back to epoll.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub(super) fn new() -> io::Result<Self> {
        Self::on_uring().or_else(|error| {
            tracing::info!(%error, "io_uring is unavailable; falling back to epoll");
            Self::on_epoll()
        })
    }

    /// # Errors
    /// io_uring is unavailable. The OS error gives the reason.
    pub(super) fn on_uring() -> io::Result<Self> {
        Uring::new().map(|uring| Self::of(Backend::Uring(uring)))
    }

    /// # Errors
    /// The process is out of file descriptors.
    pub(super) fn on_epoll() -> io::Result<Self> {
        Epoll::new().map(|epoll| Self::of(Backend::Epoll(epoll)))
    }

    fn of(backend: Backend) -> Self {
        Self {
            backend,
            slots: RefCell::default(),
        }
    }

    /// The ring descriptor that other executors can wake with `MSG_RING`, if supported.
    pub(super) fn address(&self) -> Option<RawFd> {
        match &self.backend {
            Backend::Uring(uring) => uring.address(),
            Backend::Epoll(_) => None,
        }
    }

    /// Queues a wake-up for the ring at `address`, sent with the next submission. Returns false if
    /// this driver cannot send ring messages.
    pub(super) fn message(&self, address: RawFd) -> bool {
        match &self.backend {
            Backend::Uring(uring) if uring.address().is_some() => {
                uring.message(address);
                true
            }
            _ => false,
        }
    }

    /// Whether a [`Driver::message`] has failed since the last call.
    pub(super) fn take_lost_message(&self) -> bool {
        matches!(&self.backend, Backend::Uring(uring) if uring.has_lost_message.take())
    }

    /// Starts an operation and keeps `hold` alive until it completes.
    ///
    /// # Safety
    /// All memory that `operation` points to must be owned by `hold`, at an address that does not
    /// change when `hold` is moved, and descriptors must stay open as long as `hold` lives.
    pub(super) unsafe fn start<T: 'static>(
        self: &Rc<Self>,
        operation: Operation,
        hold: T,
    ) -> Op<T> {
        let key = self.slots.borrow_mut().insert(Slot::Waiting(None));
        match &self.backend {
            Backend::Uring(uring) => uring.start(operation, key),
            Backend::Epoll(epoll) => epoll.start(operation, key),
        }
        Op {
            driver: self.clone(),
            key,
            hold: Some(hold),
        }
    }

    /// Waits until `fd` is ready for one of the poll(2) `events`.
    pub(super) fn ready(self: &Rc<Self>, fd: RawFd, events: i16) -> Op<()> {
        // SAFETY: a poll references no memory. If the descriptor is closed and reused, the worst
        // case is spurious readiness, which callers tolerate.
        unsafe { self.start(Operation::Poll { fd, events }, ()) }
    }

    /// Whether entering the kernel may submit operations or deliver completions.
    pub(super) fn has_work(&self) -> bool {
        match &self.backend {
            Backend::Uring(uring) => uring.has_work(),
            // epoll needs a system call to find out.
            Backend::Epoll(_) => true,
        }
    }

    /// Whether completions are ready to be reaped.
    pub(super) fn has_results(&self) -> bool {
        match &self.backend {
            Backend::Uring(uring) => uring.has_results(),
            Backend::Epoll(epoll) => epoll.has_results(),
        }
    }

    /// Submits queued operations and waits up to `timeout` for a completion.
    pub(super) fn wait(&self, timeout: Option<Duration>) {
        match &self.backend {
            Backend::Uring(uring) => uring.enter(1, timeout),
            Backend::Epoll(epoll) => epoll.enter(timeout),
        }
    }

    /// Submits queued operations and collects completions without blocking.
    pub(super) fn submit(&self) {
        match &self.backend {
            Backend::Uring(uring) => uring.enter(0, None),
            Backend::Epoll(epoll) => epoll.enter(Some(Duration::ZERO)),
        }
    }

    /// Processes all available completions and wakes their tasks.
    pub(super) fn reap(&self) {
        loop {
            let result = match &self.backend {
                Backend::Uring(uring) => uring.result(),
                Backend::Epoll(epoll) => epoll.result(),
            };
            let Some((key, result)) = result else { return };
            self.complete(key, result);
        }
    }

    fn complete(&self, key: usize, result: i32) {
        let mut slots = self.slots.borrow_mut();
        let Some(slot) = slots.get_mut(key) else {
            return;
        };
        match mem::replace(slot, Slot::Done(result)) {
            Slot::Waiting(waker) => {
                drop(slots);
                if let Some(waker) = waker {
                    waker.wake();
                }
            }
            orphan => {
                slots.remove(key);
                // Release the borrow first: dropping a held file may re-enter the driver.
                drop(slots);
                drop(orphan);
            }
        }
    }

    fn poll(&self, key: usize, cx: &mut Context<'_>) -> Poll<i32> {
        let mut slots = self.slots.borrow_mut();
        match &mut slots[key] {
            Slot::Waiting(Some(waker)) if waker.will_wake(cx.waker()) => Poll::Pending,
            Slot::Waiting(waker) => {
                *waker = Some(cx.waker().clone());
                Poll::Pending
            }
            Slot::Done(result) => {
                let result = *result;
                slots.remove(key);
                Poll::Ready(result)
            }
            Slot::Orphan(_) => unreachable!("an operation is polled by its owner"),
        }
    }

    fn abandon(&self, key: usize, hold: Box<dyn Any>) {
        let mut slots = self.slots.borrow_mut();
        if matches!(slots[key], Slot::Done(_)) {
            slots.remove(key);
            drop(slots);
            drop(hold);
            return;
        }
        let is_over = match &self.backend {
            Backend::Uring(uring) => {
                uring.cancel(key);
                false
            }
            Backend::Epoll(epoll) => epoll.cancel(key),
        };
        let before = match is_over {
            true => slots.remove(key),
            false => mem::replace(&mut slots[key], Slot::Orphan(hold)),
        };
        drop(slots);
        drop(before);
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        let begin = std::time::Instant::now();
        if self.has_work() {
            self.submit();
        }
        while !self.slots.borrow().is_empty() && begin.elapsed() < LAST_WAIT {
            self.wait(Some(Duration::from_millis(10)));
            self.reap();
        }
        // Leak the remaining buffers, since the kernel may still write to them.
        for slot in self.slots.borrow_mut().drain() {
            mem::forget(slot);
        }
    }
}

/// An in-flight operation, cancelled on drop.
pub(super) struct Op<T: 'static> {
    driver: Rc<Driver>,
    key: usize,
    hold: Option<T>,
}

impl<T: Unpin + 'static> Future for Op<T> {
    /// The kernel's result and the resources that the operation held.
    type Output = (io::Result<u32>, T);

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let result = std::task::ready!(self.driver.poll(self.key, cx));
        let hold = self
            .hold
            .take()
            .expect("a complete operation is not polled");
        let result = u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result));
        Poll::Ready((result, hold))
    }
}

impl<T: 'static> Drop for Op<T> {
    fn drop(&mut self) {
        if let Some(hold) = self.hold.take() {
            self.driver.abandon(self.key, Box::new(hold));
        }
    }
}

impl<T> std::fmt::Debug for Op<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Op")
            .field("key", &self.key)
            .finish_non_exhaustive()
    }
}
