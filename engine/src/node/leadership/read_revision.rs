//! Core 0's way to the leader's settled revision, for linearizable reads (protocol.md, rules 5 and
//! 9).

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::{Either, select};

use crate::env::Env;
use crate::env::raft_runtime::within;
use crate::error::Error;
use crate::node::leadership::Leadership;
use crate::node::local_member::LocalMember;
use crate::node::message::PeerMessage;
use crate::node::peer_requests::PeerRequests;

/// Delay before a leader that failed to confirm itself looks again who leads.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

pub(crate) struct ReadRevision<E: Env> {
    local: Rc<LocalMember<E>>,
    leadership: Rc<Leadership<E>>,
    requests: Rc<PeerRequests>,
}

impl<E: Env> ReadRevision<E> {
    pub fn new(
        local: &Rc<LocalMember<E>>,
        leadership: &Rc<Leadership<E>>,
        requests: &Rc<PeerRequests>,
    ) -> Self {
        Self {
            local: local.clone(),
            leadership: leadership.clone(),
            requests: requests.clone(),
        }
    }

    /// Sends the settled revision to `to`, if this node is the leader or is about to be.
    pub fn answer(&self, to: u64, token: u64) {
        let Some(reign) = self.leadership.reign() else {
            return;
        };
        let term = reign.term.clone();
        reign.term.spawn(async move {
            // The member asks again after that long.
            let confirmed = match term.context.order.is_open() {
                true => term.confirm().await,
                false => match within(term.context.timing.retry(), term.wait_open()).await {
                    Some(()) => term.confirm().await,
                    None => None,
                },
            };
            if let Some((revision, index)) = confirmed {
                let answer = PeerMessage::Revision {
                    shard: term.shard.id,
                    token,
                    revision,
                    index,
                };
                term.context.peers.send(to, answer);
            }
        });
    }

    /// Returns the leader's settled revision, whether the leader is local or remote.
    ///
    /// # Errors
    /// No leader responded before the timeout.
    pub async fn find(&self) -> Result<i64, Error> {
        let context = &self.local.context;
        let found = async {
            loop {
                match self.try_find().await {
                    Some(revision) => return Ok(revision),
                    None => context.check_running()?,
                }
            }
        };
        let found = within(context.timing.request(), found).await;
        found.unwrap_or(Err(Error::Timeout))
    }

    async fn try_find(&self) -> Option<i64> {
        let context = &self.local.context;
        let is_known = || match context.status.leader() {
            0 => None,
            leader => (leader != context.member || context.order.is_open()).then_some(leader),
        };
        let leader = match is_known() {
            Some(leader) => leader,
            // The caller looks whether the node has stopped.
            None => {
                within(
                    context.timing.retry(),
                    context.leader_changed.until(is_known),
                )
                .await?
            }
        };
        if leader != context.member {
            return self.ask(leader).await;
        }
        let found = match self.leadership.reign().map(|reign| reign.term.clone()) {
            Some(term) => term.confirm().await,
            None => None,
        };
        if found.is_none() {
            E::sleep(LOOK_AGAIN).await;
        }
        found.map(|(revision, _)| revision)
    }

    /// Also waits until group 0 reaches the leader's commit index, so that changes without a
    /// revision are visible.
    async fn ask(&self, leader: u64) -> Option<i64> {
        let (local, context) = (&self.local, &self.local.context);
        let shard = local.shard.id;
        let question = |token| PeerMessage::ReadRevision { shard, token };
        let until_answered = (u32::MAX, context.timing.retry());
        let answer = pin!(self.requests.ask(leader, until_answered, question));
        // A former leader does not respond, so give up when the leader changes.
        let is_another = || (context.status.leader() != leader).then_some(());
        let another = pin!(context.leader_changed.until(is_another));
        let Either::Left((
            Some(PeerMessage::Revision {
                revision, index, ..
            }),
            _,
        )) = select(answer, another).await
        else {
            return None;
        };
        local.group.wait_applied(index).await;
        // Metas take effect once the revisions before them are settled locally.
        context.wait_settled(revision).await;
        context.take_metas();
        Some(revision)
    }
}
