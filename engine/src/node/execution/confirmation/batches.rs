//! The calls of one core that wait for a confirmation. A confirmation covers all that arrived
//! before it began, so a later one also answers those whose own is late or lost.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};

use futures::future::{Either, select};

use crate::env::raft_runtime::Instant;
use crate::env::signal::Signal;
use crate::env::task::within;
use crate::error::Error;
use crate::group::distance::{BATCHES_PER_ROUND_TRIP, FAR, RoundTrip, hold_max};
use crate::node::cores::message::Position;
use crate::node::cores::message::replies::{Receiver, Replies, Sender};

/// With this many confirmations in flight, a relayed batch waits like any call.
const RELAYED_MAX: usize = 32;

type Outcome = Result<Position, Error>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Client,
    /// A batch of another core or member, which has already been held there.
    Relayed,
}

pub(super) struct Batches {
    replies: Rc<Replies<Position>>,
    /// The calls that no confirmation covers yet.
    waiting: RefCell<Vec<Sender<Position>>>,
    has_relayed: Cell<bool>,
    arrived: Signal,
    is_served: Cell<bool>,
    round_trip: RefCell<RoundTrip>,
}

struct Batch<F> {
    began: Instant,
    /// Otherwise it waits for an election, and its time says nothing about the distance.
    had_leader: bool,
    calls: Vec<Sender<Position>>,
    confirmation: Pin<Box<F>>,
}

impl Batches {
    pub fn new() -> Self {
        Self {
            replies: Replies::new(),
            waiting: RefCell::default(),
            has_relayed: Cell::new(false),
            arrived: Signal::default(),
            is_served: Cell::new(false),
            round_trip: RefCell::default(),
        }
    }

    /// Joins the next batch. If none is in flight, `start` is called and has to spawn
    /// [`Batches::serve`].
    pub fn join(&self, origin: Origin, start: impl FnOnce()) -> Receiver<Position> {
        let (sender, receiver) = self.replies.open(None);
        self.waiting.borrow_mut().push(sender);
        let is_first_relayed = origin == Origin::Relayed && !self.has_relayed.replace(true);
        if !self.is_served.replace(true) {
            start();
        } else if is_first_relayed || self.waiting.borrow().len() == 1 {
            self.arrived.notify();
        }
        receiver
    }

    /// Runs `confirm` for each batch, until no call waits.
    pub async fn serve<F: Future<Output = Outcome>>(
        &self,
        confirm: impl Fn() -> F,
        has_leader: impl Fn() -> bool,
    ) {
        let mut running: VecDeque<Batch<F>> = VecDeque::new();
        while !running.is_empty() || !self.waiting.borrow().is_empty() {
            let span = running.front().zip(running.back());
            let span = span.map(|(first, last)| (first.began, last.began));
            let due = pin!(self.wait_until_due(span, running.len()));
            match select(poll_fn(|cx| poll_ended(&mut running, cx)), due).await {
                Either::Left(((at, outcome), _)) => {
                    if outcome.is_ok() && running[at].had_leader {
                        let took = running[at].began.elapsed();
                        self.round_trip.borrow_mut().note(took, true);
                    }
                    let covered = running.drain(..=at).flat_map(|batch| batch.calls);
                    covered.for_each(|call| call.send(outcome.clone()));
                }
                Either::Right(_) => {
                    self.has_relayed.set(false);
                    running.push_back(Batch {
                        began: Instant::current(),
                        had_leader: has_leader(),
                        calls: self.waiting.take(),
                        confirmation: Box::pin(confirm()),
                    });
                }
            }
        }
        assert!(self.is_served.take(), "one task serves the batches");
    }

    /// `span` is when the first and the last of the `running` batches began.
    async fn wait_until_due(&self, span: Option<(Instant, Instant)>, running: usize) {
        let Some((first, last)) = span else { return };
        let has_calls = || (!self.waiting.borrow().is_empty()).then_some(());
        self.arrived.until(has_calls).await;
        let round_trip = self.round_trip.borrow().get().unwrap_or(FAR);
        // While nothing is answered the gaps grow, which bounds the number in flight.
        let hold = hold_max(round_trip).max((last - first) / BATCHES_PER_ROUND_TRIP);
        if let Some(left) = hold.checked_sub(last.elapsed()) {
            let may_pass = round_trip >= FAR && running < RELAYED_MAX;
            let passes = || (may_pass && self.has_relayed.get()).then_some(());
            within(left, self.arrived.until(passes)).await;
        }
    }
}

/// The place of the oldest batch whose confirmation has ended, and its outcome.
fn poll_ended<F: Future<Output = Outcome>>(
    running: &mut VecDeque<Batch<F>>,
    cx: &mut Context<'_>,
) -> Poll<(usize, Outcome)> {
    for (at, batch) in running.iter_mut().enumerate() {
        if let Poll::Ready(outcome) = batch.confirmation.as_mut().poll(cx) {
            return Poll::Ready((at, outcome));
        }
    }
    Poll::Pending
}
