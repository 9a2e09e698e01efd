//! A bounded queue with many senders and one receiver. Dropping the receiver drops what is
//! queued, so that answers waiting inside are seen as lost by those who wait for them.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};

use openraft_rt::mpsc::{self, SendError, TryRecvError};

use crate::env::signal::Signal;

/// The queue as openraft names it.
pub struct LocalMpsc;

/// Sends; clones share the queue.
pub struct MpscSender<T>(Rc<Queue<T>>);

/// Sends while some [`MpscSender`] lives.
pub struct MpscWeakSender<T>(Weak<Queue<T>>);

/// Receives.
pub struct MpscReceiver<T>(Rc<Queue<T>>);

struct Queue<T> {
    items: RefCell<VecDeque<T>>,
    capacity: usize,
    senders: Cell<usize>,
    open: Cell<bool>,
    /// The numbers of the senders that wait for room, in the order they came.
    blocked: RefCell<VecDeque<u64>>,
    /// Notified when the first of them may be able to go on.
    room: Signal,
    receiver: Cell<Option<Waker>>,
}

impl mpsc::Mpsc for LocalMpsc {
    type Sender<T> = MpscSender<T>;
    type Receiver<T> = MpscReceiver<T>;
    type WeakSender<T> = MpscWeakSender<T>;

    fn channel<T>(buffer: usize) -> (MpscSender<T>, MpscReceiver<T>) {
        let queue = Rc::new(Queue {
            items: RefCell::new(VecDeque::new()),
            capacity: buffer.max(1),
            senders: Cell::new(1),
            open: Cell::new(true),
            blocked: RefCell::default(),
            room: Signal::default(),
            receiver: Cell::new(None),
        });
        (MpscSender(queue.clone()), MpscReceiver(queue))
    }
}

impl<T> Queue<T> {
    /// Whether a sender need not wait. `turn` is its number if it is blocked.
    fn admits(&self, turn: Option<&u64>) -> bool {
        let has_room = self.items.borrow().len() < self.capacity;
        !self.open.get() || has_room && self.blocked.borrow().front() == turn
    }

    async fn wait_for_room(&self) {
        let number = self.blocked.borrow().back().map_or(0, |last| last + 1);
        self.blocked.borrow_mut().push_back(number);
        let _turn = Turn(self, number);
        let admitted = || self.admits(Some(&number)).then_some(());
        self.room.until(admitted).await;
    }

    fn pop(&self) -> Option<T> {
        let item = self.items.borrow_mut().pop_front()?;
        self.room.notify();
        Some(item)
    }

    fn wake_receiver(&self) {
        if let Some(waker) = self.receiver.take() {
            waker.wake();
        }
    }
}

/// A sender's place among the blocked ones, which a cancelled send gives up too.
struct Turn<'a, T>(&'a Queue<T>, u64);

impl<T> Drop for Turn<'_, T> {
    fn drop(&mut self) {
        self.0.blocked.borrow_mut().retain(|it| *it != self.1);
        self.0.room.notify();
    }
}

impl<T> mpsc::MpscSender<LocalMpsc, T> for MpscSender<T> {
    async fn send(&self, item: T) -> Result<(), SendError<T>> {
        if !self.0.admits(None) {
            self.0.wait_for_room().await;
        }
        if !self.0.open.get() {
            return Err(SendError(item));
        }
        self.0.items.borrow_mut().push_back(item);
        self.0.wake_receiver();
        Ok(())
    }

    fn downgrade(&self) -> MpscWeakSender<T> {
        MpscWeakSender(Rc::downgrade(&self.0))
    }
}

impl<T> Clone for MpscSender<T> {
    fn clone(&self) -> Self {
        self.0.senders.set(self.0.senders.get() + 1);
        Self(self.0.clone())
    }
}

impl<T> Drop for MpscSender<T> {
    fn drop(&mut self) {
        let left = self.0.senders.get() - 1;
        self.0.senders.set(left);
        if left == 0 {
            self.0.wake_receiver();
        }
    }
}

impl<T> mpsc::MpscWeakSender<LocalMpsc, T> for MpscWeakSender<T> {
    fn upgrade(&self) -> Option<MpscSender<T>> {
        let queue = self.0.upgrade()?;
        if queue.senders.get() == 0 {
            return None;
        }
        queue.senders.set(queue.senders.get() + 1);
        Some(MpscSender(queue))
    }
}

impl<T> Clone for MpscWeakSender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<T> mpsc::MpscReceiver<T> for MpscReceiver<T> {
    fn recv(&mut self) -> impl Future<Output = Option<T>> {
        poll_fn(|cx| {
            if let Some(item) = self.0.pop() {
                return Poll::Ready(Some(item));
            }
            if self.0.senders.get() == 0 {
                return Poll::Ready(None);
            }
            let known = self.0.receiver.take().filter(|it| it.will_wake(cx.waker()));
            let waker = known.unwrap_or_else(|| cx.waker().clone());
            self.0.receiver.set(Some(waker));
            Poll::Pending
        })
    }

    fn try_recv(&mut self) -> Result<T, TryRecvError> {
        match self.0.pop() {
            Some(item) => Ok(item),
            None if self.0.senders.get() == 0 => Err(TryRecvError::Disconnected),
            None => Err(TryRecvError::Empty),
        }
    }
}

impl<T> Drop for MpscReceiver<T> {
    fn drop(&mut self) {
        self.0.open.set(false);
        self.0.receiver.take();
        self.0.room.notify();
        let queued = self.0.items.take();
        drop(queued);
    }
}
