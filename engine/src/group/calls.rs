//! Matches a group's requests with their answers. Requests have no timers of their own: the core's
//! tick tells those that still wait to send again.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use super::message::LogMessage;
use crate::ids::MemberId;

/// A group's open requests, by token.
pub(super) struct Calls {
    open: RefCell<BTreeMap<u64, Mailbox>>,
    last_token: Cell<u64>,
}

#[derive(Default)]
struct Mailbox {
    events: VecDeque<Event>,
    waker: Option<Waker>,
    /// Nothing is unanswered, so ticks are of no use.
    is_idle: bool,
}

pub(super) enum Event {
    /// A member's answer.
    Answer(MemberId, LogMessage),
    Tick,
}

/// One request, or a stream of them. Later answers are dropped once this is.
pub(super) struct Call {
    calls: Rc<Calls>,
    pub token: u64,
}

impl Calls {
    /// `seed` must be random, because answers to an earlier process may still arrive.
    pub fn new(seed: u64) -> Rc<Self> {
        Rc::new(Self {
            open: RefCell::default(),
            last_token: Cell::new(seed),
        })
    }

    pub fn begin(self: &Rc<Self>) -> Call {
        let token = self.last_token.get().wrapping_add(1);
        self.last_token.set(token);
        self.open.borrow_mut().insert(token, Mailbox::default());
        let calls = self.clone();
        Call { calls, token }
    }

    pub fn deliver(&self, token: u64, from: MemberId, answer: LogMessage) {
        if let Some(mailbox) = self.open.borrow_mut().get_mut(&token) {
            mailbox.push(Event::Answer(from, answer));
        }
    }

    pub fn are_idle(&self) -> bool {
        self.open.borrow().values().all(|mailbox| mailbox.is_idle)
    }

    pub fn tick(&self) {
        for mailbox in self.open.borrow_mut().values_mut() {
            if !mailbox.is_idle && mailbox.events.is_empty() {
                mailbox.push(Event::Tick);
            }
        }
    }
}

impl Mailbox {
    fn push(&mut self, event: Event) {
        self.events.push_back(event);
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Call {
    /// The next answer, or a tick unless `is_idle`.
    pub fn poll(&self, cx: &mut Context<'_>, is_idle: bool) -> Poll<Event> {
        let mut open = self.calls.open.borrow_mut();
        let mailbox = open.entry(self.token).or_default();
        mailbox.is_idle = is_idle;
        match mailbox.events.pop_front() {
            Some(event) => Poll::Ready(event),
            None => {
                mailbox.waker = Some(cx.waker().clone());
                Poll::Pending
            }
        }
    }

    pub async fn next(&self) -> Event {
        poll_fn(|cx| self.poll(cx, false)).await
    }

    /// Calls `send` with the token, now and at every tick, until `accept` takes an answer.
    pub async fn repeat<T>(
        self,
        send: impl Fn(u64),
        mut accept: impl FnMut(MemberId, LogMessage) -> Option<T>,
    ) -> T {
        send(self.token);
        loop {
            match self.next().await {
                Event::Tick => send(self.token),
                Event::Answer(from, answer) => {
                    if let Some(accepted) = accept(from, answer) {
                        return accepted;
                    }
                }
            }
        }
    }
}

impl Drop for Call {
    fn drop(&mut self) {
        let mailbox = self.calls.open.borrow_mut().remove(&self.token);
        // A waker may own a task, which must not be dropped while the map is borrowed.
        drop(mailbox);
    }
}
