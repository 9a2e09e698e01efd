//! A core's unanswered requests. Each has a slot that is used again, so that a request allocates no
//! channel of its own.

use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use slab::Slab;

use crate::error::Error;
use crate::node::resources::in_flight::LoadReservation;

/// Slots for replies of type `A`.
pub struct Replies<A>(RefCell<Slab<Slot<A>>>);

enum Slot<A> {
    Waiting {
        waker: Option<Waker>,
        /// Released with the reply, even if the receiver is gone.
        _held: Option<LoadReservation>,
        has_receiver: bool,
    },
    Answered(Result<A, Error>),
}

/// Sends one reply. Dropping it sends [`Error::Stopped`].
pub struct Sender<A> {
    /// `None` once the reply is sent.
    replies: Option<Rc<Replies<A>>>,
    slot: usize,
}

/// Resolves to the reply.
pub struct Receiver<A> {
    /// `None` once the reply is taken.
    replies: Option<Rc<Replies<A>>>,
    slot: usize,
}

impl<A> Replies<A> {
    pub fn new() -> Rc<Self> {
        Rc::new(Self(RefCell::default()))
    }

    /// Takes a slot, which keeps `held` until the reply is sent.
    pub fn open(self: &Rc<Self>, held: Option<LoadReservation>) -> (Sender<A>, Receiver<A>) {
        let slot = self.0.borrow_mut().insert(Slot::Waiting {
            waker: None,
            _held: held,
            has_receiver: true,
        });
        let replies = || Some(self.clone());
        let sender = Sender {
            replies: replies(),
            slot,
        };
        (
            sender,
            Receiver {
                replies: replies(),
                slot,
            },
        )
    }

    /// The number of slots whose receiver is gone.
    #[cfg(any(test, feature = "testing"))]
    pub fn abandoned(&self) -> usize {
        let is_abandoned =
            |slot: &Slot<A>| matches!(slot, Slot::Waiting { has_receiver, .. } if !has_receiver);
        self.0
            .borrow()
            .iter()
            .filter(|it| is_abandoned(it.1))
            .count()
    }

    fn answer(&self, slot: usize, reply: Result<A, Error>) {
        let mut slots = self.0.borrow_mut();
        let before = match slots[slot] {
            Slot::Waiting {
                has_receiver: false,
                ..
            } => slots.remove(slot),
            _ => std::mem::replace(&mut slots[slot], Slot::Answered(reply)),
        };
        // A waker may own a task, which must not be dropped while the slots are borrowed.
        drop(slots);
        if let Slot::Waiting {
            waker: Some(waker), ..
        } = before
        {
            waker.wake();
        }
    }
}

impl<A> Sender<A> {
    pub fn send(mut self, reply: Result<A, Error>) {
        if let Some(replies) = self.replies.take() {
            replies.answer(self.slot, reply);
        }
    }
}

impl<A> Drop for Sender<A> {
    fn drop(&mut self) {
        if let Some(replies) = self.replies.take() {
            replies.answer(self.slot, Err(Error::Stopped));
        }
    }
}

impl<A> fmt::Debug for Sender<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "reply slot {}", self.slot)
    }
}

impl<A> Future for Receiver<A> {
    type Output = Result<A, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let replies = self.replies.as_ref().expect("polled after its reply");
        let mut slots = replies.0.borrow_mut();
        if let Slot::Waiting { waker, .. } = &mut slots[self.slot] {
            if !waker.as_ref().is_some_and(|it| it.will_wake(cx.waker())) {
                let _former = waker.replace(cx.waker().clone());
                drop(slots);
            }
            return Poll::Pending;
        }
        let Slot::Answered(reply) = slots.remove(self.slot) else {
            unreachable!("the slot is not waiting");
        };
        drop(slots);
        self.replies = None;
        Poll::Ready(reply)
    }
}

impl<A> Drop for Receiver<A> {
    fn drop(&mut self) {
        let Some(replies) = &self.replies else { return };
        let mut slots = replies.0.borrow_mut();
        let _unused = match &mut slots[self.slot] {
            Slot::Waiting {
                waker,
                has_receiver,
                ..
            } => {
                *has_receiver = false;
                (waker.take(), None)
            }
            Slot::Answered(_) => (None, Some(slots.remove(self.slot))),
        };
        drop(slots);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;
    use crate::node::options::LoadMax;
    use crate::node::resources::in_flight::Load;

    #[test]
    fn each_receiver_gets_its_own_reply() {
        let replies = Replies::new();
        let ((first, mut one), (second, two)) = (replies.open(None), replies.open(None));
        second.send(Ok(2));
        assert_eq!((&mut one).now_or_never(), None);
        assert_eq!(two.now_or_never(), Some(Ok(2)));
        drop(first);
        assert_eq!(one.now_or_never(), Some(Err(Error::Stopped)));
        assert!(replies.0.borrow().is_empty());
    }

    #[test]
    fn abandoned_request_keeps_its_slot_and_load_until_answered() {
        let (replies, load) = (Replies::new(), Load::new(LoadMax::of_core(1)));
        let (late, abandoned) = replies.open(load.hold(Some(1)).expect("within the limit"));
        drop(abandoned);
        let (_next, mut waiting) = replies.open(None);
        assert_eq!(load.requests(), 1);
        late.send(Ok(1));
        assert_eq!((&mut waiting).now_or_never(), None);
        assert_eq!((load.requests(), replies.0.borrow().len()), (0, 1));
    }
}
