//! Finds the revision for a linearizable read on any node: the leader's settled revision, with
//! leadership confirmed by a quorum (protocol.md, rules 5 and 9). Each core has one lookup in
//! flight; reads that arrive meanwhile are batched into the next.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use crate::env::Env;
use crate::error::Error;
use crate::node::context::CoreContext;
use crate::node::counts;
use crate::node::message::{Answer, ReadLeaderRevision, Reply, Responder};
use crate::node::replies::{Replies, Sender};
use crate::node::wait::Wait;

/// Reads that wait for a lookup of the leader's revision.
pub(crate) struct LeaderRevision {
    is_asked: Cell<bool>,
    replies: Rc<Replies<Answer>>,
    waiting: RefCell<Vec<Sender<Answer>>>,
}

impl LeaderRevision {
    pub fn new() -> Self {
        Self {
            is_asked: Cell::new(false),
            replies: Replies::new(),
            waiting: RefCell::default(),
        }
    }

    /// Waits for a lookup that begins after the call. If none is in flight, `start` is called and
    /// has to spawn [`Self::serve`].
    pub async fn next(&self, start: impl FnOnce()) -> Result<i64, Error> {
        let (sender, receiver) = self.replies.open(None);
        self.waiting.borrow_mut().push(sender);
        if !self.is_asked.replace(true) {
            start();
        }
        let _waiting = Wait::ReadIndex.begin();
        i64::restore(receiver.await?)
    }

    /// Repeats `look_up` until no read waits.
    pub async fn serve(&self, look_up: impl AsyncFn() -> Result<i64, Error>) {
        loop {
            let waiting = self.waiting.take();
            if waiting.is_empty() {
                return self.is_asked.set(false);
            }
            let found = look_up().await;
            for sender in waiting {
                sender.send(found.clone().map(Reply::erase));
            }
        }
    }
}

impl CoreContext {
    /// Returns a locally settled revision that covers every change acknowledged by any member
    /// before the call.
    ///
    /// # Errors
    /// There is no leader, or it did not respond.
    pub(crate) async fn leader_revision<E: Env>(self: &Rc<Self>) -> Result<i64, Error> {
        self.check_running()?;
        if self.is_alone() {
            // A sole member needs no leadership confirmation.
            return match self.order.is_open() {
                true => Ok(self.order.settled()),
                false => Err(Error::NoLeader),
            };
        }
        let start = || E::spawn(self.clone().ask_leader_revisions());
        self.leader_revision.next(start).await
    }

    async fn ask_leader_revisions(self: Rc<Self>) {
        let look_up = async || self.ask_leader_revision().await;
        self.leader_revision.serve(look_up).await;
    }

    /// Has core 0 find the leader's revision.
    pub(crate) async fn ask_leader_revision(&self) -> Result<i64, Error> {
        let found = self.ask_node(ReadLeaderRevision).await;
        let revision = found.inspect_err(|error| match error {
            Error::Stopped => {}
            Error::Timeout => counts::add(&self.counts.read_indexes_slow, 1),
            _ => counts::add(&self.counts.read_indexes_failed, 1),
        })?;
        self.wait_settled(revision).await;
        self.check_running()?;
        Ok(revision)
    }

    /// Responds to a request that changed nothing, once the `revision` it read is settled and
    /// leadership has been confirmed after the evaluation.
    pub(crate) fn respond_unchanged<E: Env>(
        self: &Rc<Self>,
        revision: i64,
        responder: Responder,
        answer: Answer,
    ) {
        if self.is_alone() {
            return self.respond_at(revision, responder, answer);
        }
        let (context, epoch) = (self.clone(), self.order.epoch());
        E::spawn(async move {
            let holds = context.confirm_read::<E>(revision, epoch).await;
            context.respond(responder, holds.map(|()| answer));
        });
    }

    /// Waits until the state read at `revision` is settled and no other leader can have changed it.
    ///
    /// # Errors
    /// This node lost leadership. Nothing was written, so retrying on the next leader is safe.
    pub(crate) async fn confirm_read<E: Env>(
        self: &Rc<Self>,
        revision: i64,
        epoch: u64,
    ) -> Result<(), Error> {
        self.leader_revision::<E>().await?;
        if !self.order.is_open() || self.order.epoch() != epoch {
            return Err(Error::NoLeader);
        }
        match self.settled(revision).await {
            Err(Error::LeaderChanged) => Err(Error::NoLeader),
            ended => ended,
        }
    }
}
