//! Holds back a core's responses, watch events and changes without a revision until their revision
//! has settled (protocol.md, rule 4).

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use std::sync::Arc;

use crate::error::Error;
use crate::ids::CoreId;
use crate::node::cores::context::counts::{self, Counts};
use crate::node::cores::context::mailbox::Mailbox;
use crate::node::cores::context::metas::Metas;
use crate::node::cores::context::watching::Watching;
use crate::node::cores::message::{Answer, Message, PendingMeta, Reply, Responder};
use crate::node::cores::shared::Shared;
use crate::node::cores::shared::order::Order;
use crate::node::cores::shared::watchers::Watchers;
use crate::watch::Part;

pub struct Settler {
    core: CoreId,
    order: Arc<Order>,
    watchers: Arc<Watchers>,
    mailbox: Rc<Mailbox>,
    counts: Rc<Counts>,
    watching: Rc<Watching>,
    /// On core 0 only.
    metas: Option<Rc<Metas>>,
    /// Sorted by revision.
    waiters: RefCell<VecDeque<Waiter>>,
}

struct Waiter {
    revision: i64,
    responder: Responder,
    answer: Answer,
}

impl Waiter {
    fn is_write(&self) -> bool {
        matches!(self.answer, Answer::Put(_) | Answer::Written(_))
    }
}

impl Settler {
    pub(super) fn new(
        shared: &Shared,
        mailbox: &Rc<Mailbox>,
        counts: &Rc<Counts>,
        watching: &Rc<Watching>,
        metas: Option<Rc<Metas>>,
    ) -> Self {
        Self {
            core: mailbox.core(),
            order: shared.order.clone(),
            watchers: shared.watchers.clone(),
            mailbox: mailbox.clone(),
            counts: counts.clone(),
            watching: watching.clone(),
            metas,
            waiters: RefCell::default(),
        }
    }

    /// Sends the response once `revision` is settled.
    pub fn respond_at(&self, revision: i64, responder: Responder, answer: Answer) {
        if let Some(error) = self.mailbox.stopped() {
            return self.mailbox.respond(responder, Err(error));
        }
        if revision <= self.order.settled() {
            return self.mailbox.respond(responder, Ok(answer));
        }
        let is_first = {
            let mut waiters = self.waiters.borrow_mut();
            let mut at = waiters.len();
            // Search from the back: only responses to multi-shard operations and no-ops arrive out
            // of revision order.
            while at > 0 && waiters[at - 1].revision > revision {
                at -= 1;
            }
            waiters.insert(
                at,
                Waiter {
                    revision,
                    responder,
                    answer,
                },
            );
            at == 0
        };
        if is_first {
            self.publish();
        }
    }

    /// Number of responses waiting for their revision to settle.
    pub fn waiting(&self) -> usize {
        self.waiters.borrow().len()
    }

    /// Waits until `revision` is settled.
    ///
    /// # Errors
    /// This node lost leadership or stopped first.
    pub async fn settled(&self, revision: i64) -> Result<(), Error> {
        let (responder, receiver) = self.mailbox.local(None)?;
        self.respond_at(revision, responder, ().erase());
        receiver.await.map(drop)
    }

    /// Waits until `revision` is settled or the node stops, across leader changes.
    pub async fn wait_settled(&self, revision: i64) {
        while revision > self.order.settled()
            && self.settled(revision).await == Err(Error::LeaderChanged)
        {}
    }

    /// Fails the waiters on unsettled revisions, except for writes: the end of the epoch decides
    /// those (protocol.md, rule 15).
    pub(crate) fn fail_reads(&self) {
        self.fail_unsettled(|waiter| (!waiter.is_write()).then_some(Error::LeaderChanged));
    }

    /// Fails all waiters on unsettled revisions. The outcome of their writes is unknown.
    pub(crate) fn fail_waiting(&self) {
        self.fail_unsettled(|_| Some(Error::LeaderChanged));
    }

    /// Fails each waiter on an unsettled revision for which there is an `error`.
    fn fail_unsettled(&self, error: impl Fn(&Waiter) -> Option<Error>) {
        let settled = self.order.settled();
        for waiter in self.waiters.take() {
            match error(&waiter).filter(|_| waiter.revision > settled) {
                Some(error) => {
                    counts::add(&self.counts.failed, 1);
                    self.mailbox.respond(waiter.responder, Err(error));
                }
                None => self.waiters.borrow_mut().push_back(waiter),
            }
        }
        self.publish();
    }

    /// Processes this core's metas, responses and watch events up to the settled revision.
    pub fn settle(&self) {
        loop {
            let settled = self.order.settled();
            self.take_metas();
            self.release(settled);
            self.watching.deliver();
            self.publish();
            if self.order.settled() == settled {
                return;
            }
        }
    }

    /// Wakes waiting cores after this one has advanced the settled revision.
    pub fn wake_other_cores(&self) {
        for core in self.mailbox.all_cores() {
            if core != self.core && self.order.tell(core.0.into()) {
                self.mailbox.send(core, Message::Settled);
            }
        }
    }

    /// Sends events that this core's shards have committed to the cores that watch their keys.
    pub fn send_events(&self, parts: Vec<Part>) {
        if !parts.is_empty() {
            self.watching
                .route(parts, |core| self.mailbox.send(core, Message::Settled));
            // Another core may settle them with a part that has no events.
            self.publish();
        }
    }

    /// Has all watchers read an unsettled `revision` from history, which has only their own keys.
    pub(crate) fn leave_to_history(&self, revision: i64) {
        if self.watchers.omit(revision) {
            self.mailbox
                .all_cores()
                .for_each(|core| self.mailbox.send(core, Message::Settled));
        }
    }

    /// Queues a committed change without a revision. See [`Metas::push`].
    pub(crate) fn meta_committed(&self, pending: PendingMeta) {
        if let Some(metas) = &self.metas {
            metas.push(pending);
        }
    }

    /// Applies the metas of a batch that are due, and waits for the revisions of the others.
    pub(crate) fn batch_committed(&self) {
        if self.metas.iter().any(|it| it.next_revision().is_some()) {
            self.take_metas();
            self.publish();
        }
    }

    /// Applies the queued metas whose revision has settled, and returns the settled revision that
    /// the node's state then belongs to.
    pub(crate) fn take_metas(&self) -> i64 {
        let settled = self.order.settled();
        self.metas.iter().for_each(|it| it.apply_through(settled));
        settled
    }

    /// Drops the events and metas of void revisions, and fails their responses.
    pub(crate) fn drop_void(&self) {
        assert!(!self.order.is_open(), "revisions are voided between epochs");
        self.watching.drop_void();
        self.take_metas();
        self.metas.iter().for_each(|it| it.clear());
        // A void write has done nothing, and may go to the next leader.
        self.fail_unsettled(|waiter| match waiter.is_write() {
            true => Some(Error::NoLeader),
            false => Some(Error::LeaderChanged),
        });
    }

    /// Fails all waiting responses with `error`.
    pub(super) fn stop(&self, error: &Error) {
        for waiter in self.waiters.take() {
            self.mailbox.respond(waiter.responder, Err(error.clone()));
        }
    }

    fn release(&self, settled: i64) {
        let is_due = |waiter: &mut Waiter| waiter.revision <= settled;
        while let Some(waiter) = { self.waiters.borrow_mut().pop_front_if(is_due) } {
            self.mailbox.respond(waiter.responder, Ok(waiter.answer));
        }
    }

    /// Publishes the lowest revision this core is waiting for, so that the core that settles it
    /// sends a wake-up. Rechecks afterwards in case it settled concurrently.
    fn publish(&self) {
        let front = self.waiters.borrow().front().map(|waiter| waiter.revision);
        let event = self.watching.next_unsettled();
        let meta = self.metas.as_ref().and_then(|it| it.next_revision());
        let next = [front, event, meta].into_iter().flatten().min();
        self.order.wait_for(self.core.0.into(), next);
        if next.is_some_and(|revision| revision <= self.order.settled())
            && self.order.tell(self.core.0.into())
        {
            self.mailbox.send(self.core, Message::Settled);
        }
    }
}
