//! Batched all-to-all message queues between a node's cores. The engine sends through `env::Mail`
//! and the core loop receives.
//!
//! Messages collect in a local outbox per destination. The first one wakes a flusher task, which
//! runs after the tasks that were already runnable and sends each outbox as one batch. No timer is
//! involved, so a single message is not held back.
//!
//! Waking a parked executor is the expensive part, so it happens at most once per batch and only if
//! the receiver is waiting. The executor already skips the signal unless parked, so the mailbox
//! needs no flag of its own.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use crossbeam::queue::SegQueue;
use crossbeam::utils::CachePadded;
use engine::env::Mail;
use engine::ids::CoreId;
use futures::task::AtomicWaker;

use super::executor::spawn_scheduled;

/// A vector that has grown beyond this many messages is not kept.
const SPARE_MESSAGES_MAX: usize = 1024;

/// One core's incoming queue. It has no bound of its own because the senders limit outstanding
/// requests (`limits::CORE_REQUESTS_MAX`).
struct Inbox<M> {
    batches: SegQueue<Batch<M>>,
    receiver: AtomicWaker,
}

/// The messages from one core to another in one flush.
enum Batch<M> {
    One(M),
    Many(Vec<M>),
}

/// Creates a node's mailboxes before its executors start.
pub struct Mailboxes;

/// One core's unopened mailbox. Move it to that core's executor and open it there.
pub struct Mailbox<M> {
    core: CoreId,
    inboxes: Arc<[CachePadded<Inbox<M>>]>,
}

/// Sends to any core, preserving order per destination. Clones share the outboxes.
pub struct MailboxSender<M>(Rc<Outboxes<M>>);

/// Receives the messages sent to one core.
pub struct MailboxReceiver<M> {
    outboxes: Rc<Outboxes<M>>,
}

struct Outboxes<M> {
    core: CoreId,
    inboxes: Arc<[CachePadded<Inbox<M>>]>,
    /// Unflushed messages per destination.
    waiting: RefCell<Vec<Vec<M>>>,
    /// Emptied vectors of received batches. Requests and answers balance, so sending needs no new
    /// ones.
    spares: RefCell<Vec<Vec<M>>>,
    /// Destinations with unflushed messages, ordered by their first message.
    dirty: RefCell<Vec<u16>>,
    flusher: Cell<Option<Waker>>,
    /// Messages to this core itself, which bypass the cross-thread queue.
    own: RefCell<VecDeque<M>>,
    own_receiver: Cell<Option<Waker>>,
}

impl Mailboxes {
    /// One mailbox per core, for `cores` cores.
    #[expect(
        clippy::new_ret_no_self,
        reason = "the mailboxes are returned one per core"
    )]
    pub fn new<M: Send + 'static>(cores: u16) -> Vec<Mailbox<M>> {
        let inbox = || {
            let inbox = Inbox {
                batches: SegQueue::new(),
                receiver: AtomicWaker::new(),
            };
            CachePadded::new(inbox)
        };
        let inboxes: Arc<[_]> = (0..cores).map(|_| inbox()).collect();
        (0..cores)
            .map(|core| Mailbox {
                core: CoreId(core),
                inboxes: inboxes.clone(),
            })
            .collect()
    }
}

impl<M: Send + 'static> Mailbox<M> {
    /// Opens the mailbox and spawns its flusher. Must be called from a task on the owning executor.
    pub fn open(self) -> (MailboxSender<M>, MailboxReceiver<M>) {
        let destinations = self.inboxes.len();
        let outboxes = Rc::new(Outboxes {
            core: self.core,
            inboxes: self.inboxes,
            waiting: RefCell::new((0..destinations).map(|_| Vec::new()).collect()),
            spares: RefCell::default(),
            dirty: RefCell::new(Vec::new()),
            flusher: Cell::new(None),
            own: RefCell::new(VecDeque::new()),
            own_receiver: Cell::new(None),
        });
        // The flusher must not keep the outboxes alive after the last handle is dropped.
        let weak = Rc::downgrade(&outboxes);
        spawn_scheduled(poll_fn(move |cx| match weak.upgrade() {
            None => Poll::Ready(()),
            Some(outboxes) => {
                outboxes.flusher.set(Some(cx.waker().clone()));
                outboxes.flush();
                Poll::Pending
            }
        }));
        (
            MailboxSender(outboxes.clone()),
            MailboxReceiver { outboxes },
        )
    }
}

impl<M> Outboxes<M> {
    /// Sends all pending messages, with one batch and at most one wake-up per destination.
    fn flush(&self) {
        let mut dirty = self.dirty.borrow_mut();
        for to in dirty.drain(..) {
            let messages = &mut self.waiting.borrow_mut()[usize::from(to)];
            let is_alone = messages.len() == 1;
            let batch = match messages.pop_if(|_| is_alone) {
                Some(message) => Batch::One(message),
                None => {
                    let spare = self.spares.borrow_mut().pop().unwrap_or_default();
                    Batch::Many(std::mem::replace(messages, spare))
                }
            };
            let inbox = &self.inboxes[usize::from(to)];
            inbox.batches.push(batch);
            inbox.receiver.wake();
        }
    }

    fn send_to_self(&self, message: M) {
        self.own.borrow_mut().push_back(message);
        wake(&self.own_receiver);
    }

    fn take(&self, into: &mut Vec<M>) {
        into.extend(self.own.borrow_mut().drain(..));
        let inbox = &self.inboxes[usize::from(self.core.0)];
        while let Some(batch) = inbox.batches.pop() {
            match batch {
                Batch::One(message) => into.push(message),
                Batch::Many(mut messages) => {
                    into.append(&mut messages);
                    let mut spares = self.spares.borrow_mut();
                    let has_room = spares.len() < 2 * self.inboxes.len();
                    if has_room && messages.capacity() <= SPARE_MESSAGES_MAX {
                        spares.push(messages);
                    }
                }
            }
        }
    }

    fn poll_take(&self, cx: &mut Context<'_>, into: &mut Vec<M>) -> Poll<()> {
        self.take(into);
        if into.is_empty() {
            // Check again after registering, to catch a message that arrived in between.
            self.inboxes[usize::from(self.core.0)]
                .receiver
                .register(cx.waker());
            self.own_receiver.set(Some(cx.waker().clone()));
            self.take(into);
        }
        if into.is_empty() {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    }
}

fn wake(slot: &Cell<Option<Waker>>) {
    if let Some(waker) = slot.take() {
        waker.wake();
    }
}

impl<M: 'static> Mail<M> for MailboxSender<M> {
    /// # Panics
    /// If core `to` does not exist.
    fn send(&self, to: CoreId, message: M) {
        let outboxes = &*self.0;
        if to == outboxes.core {
            return outboxes.send_to_self(message);
        }
        let mut waiting = outboxes.waiting.borrow_mut();
        let outbox = &mut waiting[usize::from(to.0)];
        outbox.push(message);
        if outbox.len() == 1 {
            outboxes.dirty.borrow_mut().push(to.0);
            wake(&outboxes.flusher);
        }
    }
}

impl<M> Clone for MailboxSender<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<M> MailboxReceiver<M> {
    /// Waits for messages and appends all of them to `into`. Returns immediately if `into` is not
    /// empty. Call it from a task that lives as long as its core: other threads briefly hold its
    /// waker, and a task is freed on the thread that drops the last one.
    pub async fn receive(&mut self, into: &mut Vec<M>) {
        poll_fn(|cx| self.outboxes.poll_take(cx, into)).await;
    }
}

impl<M> Drop for MailboxReceiver<M> {
    fn drop(&mut self) {
        // Drop the wakers here so that no other thread ends up with the last reference to the task.
        self.outboxes.inboxes[usize::from(self.outboxes.core.0)]
            .receiver
            .take();
        self.outboxes.own_receiver.take();
    }
}

impl<M> Drop for Outboxes<M> {
    fn drop(&mut self) {
        self.flush();
    }
}

#[cfg(test)]
mod tests;
