//! Request/response exchanges between members, mainly to get the leader's settled revision for
//! linearizable reads (protocol.md, rules 5 and 9).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};

use crate::env::Env;
use crate::env::raft_runtime::within;
use crate::error::Error;
use crate::node::context::leader_revision::RETRY_TIMEOUT;
use crate::node::coordinator::Coordinator;
use crate::node::message::PeerMessage;

/// Delay before a leader that failed to confirm itself looks again who leads.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// Overall timeout, to which two election timeouts are added. Matches etcd's request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// This node's unanswered requests, by token.
pub(super) struct PeerRequests {
    asked: RefCell<BTreeMap<u64, oneshot::Sender<PeerMessage>>>,
    last_token: Cell<u64>,
}

impl PeerRequests {
    /// `seed` must be random, because responses to a previous process may still be in flight.
    pub fn new(seed: u64) -> Self {
        Self {
            asked: RefCell::default(),
            last_token: Cell::new(seed),
        }
    }

    pub fn answer(&self, token: u64, message: PeerMessage) {
        if let Some(sender) = self.asked.borrow_mut().remove(&token) {
            let _ = sender.send(message);
        }
    }
}

/// A request that waits for its response, however often it is sent. Dropping it unregisters it.
pub(crate) struct PendingRequest<'a> {
    requests: &'a PeerRequests,
    pub token: u64,
    pub response: oneshot::Receiver<PeerMessage>,
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.requests.asked.borrow_mut().remove(&self.token);
    }
}

impl<E: Env> Coordinator<E> {
    /// Sends the settled revision to `to`, if this node is the leader or is about to be.
    pub(super) async fn send_revision(self: Rc<Self>, to: u64, token: u64) {
        let order = &self.context.order;
        if !order.is_open() {
            let look = || (order.is_open() || self.own_term().is_none()).then_some(());
            let look = pin!(self.leadership.changed.until(look));
            select(look, pin!(E::sleep(RETRY_TIMEOUT))).await;
        }
        if let Some((revision, index)) = self.confirmed_revision().await {
            let answer = PeerMessage::Revision {
                shard: self.shard.id,
                token,
                revision,
                index,
            };
            self.context.peers.send(to, answer);
        }
    }

    /// Sends a request to `member`. Returns `None` if no response arrives within `patience`.
    pub(crate) async fn ask_member(
        &self,
        member: u64,
        patience: Duration,
        question: impl FnOnce(u64) -> PeerMessage,
    ) -> Option<PeerMessage> {
        let mut request = self.begin_request();
        self.context.peers.send(member, question(request.token));
        within(patience, &mut request.response).await?.ok()
    }

    pub(crate) fn begin_request(&self) -> PendingRequest<'_> {
        let requests = &self.requests;
        let token = requests.last_token.get().wrapping_add(1);
        requests.last_token.set(token);
        let (sender, response) = oneshot::channel();
        requests.asked.borrow_mut().insert(token, sender);
        PendingRequest {
            requests,
            token,
            response,
        }
    }

    /// Returns the settled revision and group 0's commit index once a quorum has confirmed this
    /// node's leadership. Returns `None` if it is not the leader or steps down meanwhile.
    async fn confirmed_revision(&self) -> Option<(i64, u64)> {
        let order = &self.context.order;
        let term = self.own_term().filter(|_| order.is_open())?;
        let found = (order.settled(), self.group.committed_index());
        let confirmed = self.while_leading(term, self.group.confirm(term)).await;
        (confirmed == Ok(true)).then_some(found)
    }

    /// Returns the leader's settled revision, whether the leader is local or remote.
    ///
    /// # Errors
    /// No leader responded before the timeout.
    pub(super) async fn find_leader_revision(self: &Rc<Self>) -> Result<i64, Error> {
        let patience = REQUEST_TIMEOUT + 2 * Duration::from_millis(self.context.timing.election_ms);
        let mut late = pin!(E::sleep(patience));
        loop {
            let found = pin!(self.try_leader_revision());
            match select(found, late.as_mut()).await {
                Either::Left((Some(revision), _)) => return Ok(revision),
                Either::Left((None, _)) => self.context.check_running()?,
                Either::Right(_) => return Err(Error::Timeout),
            }
        }
    }

    /// One attempt of [`Self::find_leader_revision`]. Also waits until group 0 reaches the leader's
    /// commit index, so that changes without a revision are visible.
    async fn try_leader_revision(self: &Rc<Self>) -> Option<i64> {
        let leadership = &self.leadership;
        let leader = self.context.status.leader();
        let is_open = || self.context.order.is_open();
        let is_another = || (self.context.status.leader() != leader).then_some(());
        let is_nobody = || match self.context.status.leader() {
            0 => true,
            leader => leader == self.about.member && !is_open(),
        };
        if is_nobody() {
            // The caller retries in any case. Wait rather than spin: the task that updates the
            // leader may need to run on this core.
            let look = pin!(leadership.changed.until(|| (!is_nobody()).then_some(())));
            select(look, pin!(E::sleep(RETRY_TIMEOUT))).await;
            return None;
        }
        if leader == self.about.member {
            let found = self.confirmed_revision().await;
            if found.is_none() {
                E::sleep(LOOK_AGAIN).await;
            }
            return found.map(|found| found.0);
        }
        let question = |token| PeerMessage::ReadRevision {
            shard: self.shard.id,
            token,
        };
        let answer = pin!(self.ask_member(leader, RETRY_TIMEOUT, question));
        // A former leader does not respond, so give up when the leader changes.
        let another = pin!(leadership.changed.until(is_another));
        let Either::Left((
            Some(PeerMessage::Revision {
                revision, index, ..
            }),
            _,
        )) = select(answer, another).await
        else {
            return None;
        };
        self.group.wait_applied(index).await;
        // Metas take effect once the revisions before them are settled locally.
        self.context.wait_settled(revision).await;
        self.context.take_metas();
        Some(revision)
    }
}
