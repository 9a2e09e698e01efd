//! Request/response exchanges between members, mainly to get the leader's settled revision for
//! linearizable reads (docs/design.md, rules 5 and 9).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};

use crate::env::Env;
use crate::error::Error;
use crate::node::coordinator::state::Joining;
use crate::node::core::Core;
use crate::node::message::{ForgetMember, PeerMessage, ReadDurable};

/// Retry timeout of a request for the leader's revision.
const RETRY_TIMEOUT: Duration = Duration::from_millis(500);

/// Poll interval while waiting for group 0 to apply an index. It almost always has already.
const APPLY_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Overall timeout, to which two election timeouts are added. Matches etcd's request timeout.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Guard that unregisters a pending peer request on drop.
struct PendingRequest<'a>(
    &'a RefCell<BTreeMap<u64, oneshot::Sender<PeerMessage>>>,
    u64,
);

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        self.0.borrow_mut().remove(&self.1);
    }
}

impl<E: Env> Core<E> {
    /// Sends the settled revision to `to`, if this node is the leader or is about to be.
    pub(super) async fn send_revision(self: &Rc<Self>, to: u64, token: u64, recovers: bool) {
        let Ok(leadership) = self.leadership() else {
            return;
        };
        let order = &self.context.order;
        if !order.is_open() {
            let look = || (order.is_open() || self.own_term().is_none()).then_some(());
            let look = pin!(leadership.changed.until(look));
            select(look, pin!(E::sleep(RETRY_TIMEOUT))).await;
        }
        // `ForgetMember` only affects the current leadership, so the reply must come from the same
        // epoch.
        let epoch = order.epoch();
        if !order.is_open() {
            return;
        }
        let committed = match recovers {
            true => self.ask_all(|| ForgetMember(to)).await,
            false => Ok(Vec::new()),
        };
        if let Ok(committed) = committed
            && let Some((revision, index)) = self.confirmed_revision().await
            && order.epoch() == epoch
        {
            let answer = PeerMessage::Revision {
                token,
                revision,
                index,
                committed,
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
        let leadership = self.leadership().ok()?;
        let token = leadership.last_token.get().wrapping_add(1);
        leadership.last_token.set(token);
        let (sender, receiver) = oneshot::channel();
        leadership.asked.borrow_mut().insert(token, sender);
        let _asked = PendingRequest(&leadership.asked, token);
        self.context.peers.send(member, question(token));
        let late = pin!(E::sleep(patience));
        match select(receiver, late).await {
            Either::Left((answer, _)) => answer.ok(),
            Either::Right(_) => None,
        }
    }

    /// Returns the settled revision and group 0's applied index once a quorum has confirmed this
    /// node's leadership. Returns `None` if it is not the leader or steps down meanwhile.
    async fn confirmed_revision(self: &Rc<Self>) -> Option<(i64, u64)> {
        let leadership = self.leadership().ok()?;
        let order = &self.context.order;
        if !order.is_open() {
            return None;
        }
        let (revision, epoch) = (order.settled(), order.epoch());
        let found = (revision, self.group_status().applied);
        let round = self.elect(|election, _, out| election.confirm(out))??;
        let look = || match order.is_open() && order.epoch() == epoch {
            true => (leadership.confirmed.get() >= round).then_some(Some(found)),
            false => Some(None),
        };
        leadership.changed.until(look).await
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

    /// One attempt of [`Core::find_leader_revision`]. Also waits until group 0 reaches the leader's
    /// applied index, so that changes without a revision are visible.
    async fn try_leader_revision(self: &Rc<Self>) -> Option<i64> {
        let leadership = self.leadership().ok()?;
        let leader = self.context.order.leader();
        let is_open = || self.context.order.is_open();
        let is_another = || (self.context.order.leader() != leader).then_some(());
        let is_nobody = || match self.context.order.leader() {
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
                // Leadership was lost. Yield so that the task that records this can run on this
                // core.
                E::sleep(APPLY_POLL_INTERVAL).await;
            }
            return found.map(|found| found.0);
        }
        let recovers = leadership.joining.get() == Joining::Recovers;
        let question = |token| PeerMessage::ReadRevision { token, recovers };
        let answer = pin!(self.ask_member(leader, RETRY_TIMEOUT, question));
        // A former leader does not respond, so give up when the leader changes.
        let another = pin!(leadership.changed.until(is_another));
        let Either::Left((
            Some(PeerMessage::Revision {
                revision,
                index,
                committed,
                ..
            }),
            _,
        )) = select(answer, another).await
        else {
            return None;
        };
        while self.group_status().applied < index {
            self.context.check_running().ok()?;
            E::sleep(APPLY_POLL_INTERVAL).await;
        }
        // Metas take effect once the revisions before them are settled locally.
        self.context.wait_settled(revision).await;
        self.context.take_metas();
        if recovers {
            self.wait_durable(&committed).await?;
        }
        Some(revision)
    }

    /// Waits until each log has its `committed` entries on this node's disk. The settled revision
    /// is not enough for a recovering member: it may have helped commit entries beyond it.
    async fn wait_durable(&self, committed: &[u64]) -> Option<()> {
        if committed.len() != usize::from(self.context.shards) {
            E::sleep(RETRY_TIMEOUT).await;
            return None;
        }
        loop {
            let durable = self.ask_all(|| ReadDurable).await.ok()?;
            if durable
                .iter()
                .zip(committed)
                .all(|(has, needs)| has >= needs)
            {
                return Some(());
            }
            E::sleep(APPLY_POLL_INTERVAL).await;
        }
    }
}
