//! Finds the revision for a core's linearizable reads and keep-alives without core 0: the group of
//! one of its own shards confirms the leader (protocol.md, rule 9). In any doubt, core 0 decides.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;

use futures::channel::oneshot;
use futures::future::{Either, select};

use crate::env::Env;
use crate::env::raft_runtime::within;
use crate::error::Error;
use crate::ids::CoreId;
use crate::node::context::CoreContext;
use crate::node::context::leader_revision::LeaderRevision;
use crate::node::message::PeerMessage;
use crate::node::shard::Shard;
use crate::node::shards::Shards;

/// The leader's settled revision, and the entry of log 0 with its last change without a revision.
type Found = (i64, u64);

pub(super) struct ReadIndex<E: Env> {
    context: Rc<CoreContext>,
    /// `None` on core 0, and on a core without shards.
    shard: Option<Rc<Shard<E>>>,
    reads: LeaderRevision,
    /// The token of the last request to the leader.
    token: Cell<u64>,
    asked: Cell<Option<oneshot::Sender<Found>>>,
    /// This node has applied the changes without a revision up to this entry of log 0.
    metas_seen: Cell<u64>,
}

impl<E: Env> ReadIndex<E> {
    pub fn new(shards: &Shards<E>) -> Self {
        let context = shards.context.clone();
        let shard = shards.owned().next().filter(|_| context.core != CoreId(0));
        Self {
            shard: shard.cloned(),
            reads: LeaderRevision::new(),
            // Answers to an earlier process may still arrive.
            token: Cell::new(context.entropy.next_u64()),
            asked: Cell::new(None),
            metas_seen: Cell::new(0),
            context,
        }
    }

    /// Returns a locally settled revision that covers every write acknowledged by any member before
    /// the call. Changes of the membership may not be visible yet.
    ///
    /// # Errors
    /// There is no leader, or it did not respond.
    pub async fn revision(self: &Rc<Self>) -> Result<i64, Error> {
        if self.shard.is_none() || self.context.is_alone() {
            return self.context.leader_revision::<E>().await;
        }
        self.reads.next(|| E::spawn(self.clone().serve())).await
    }

    async fn serve(self: Rc<Self>) {
        self.reads.serve(async || self.look_up().await).await;
    }

    async fn look_up(&self) -> Result<i64, Error> {
        let context = &self.context;
        context.check_running()?;
        // Core 0 is asked too if the answer is late, and whichever comes first counts.
        let own = pin!(self.look_up_here());
        let late = pin!(async {
            E::sleep(context.timing.retry()).await;
            context.ask_leader_revision().await
        });
        let found = match select(own, late).await {
            Either::Left((found, _)) => found,
            Either::Right((revision, _)) => return revision,
        };
        match found {
            Some((revision, metas)) if metas <= self.metas_seen.get() => {
                context.wait_settled(revision).await;
                context.check_running().map(|()| revision)
            }
            found => {
                let revision = context.ask_leader_revision().await?;
                found.inspect(|(_, metas)| self.metas_seen.set(*metas));
                Ok(revision)
            }
        }
    }

    async fn look_up_here(&self) -> Option<Found> {
        let shard = self.shard.as_ref()?;
        match self.context.status.leader() {
            0 => None,
            leader if leader != self.context.member => self.ask(shard, leader).await,
            _ => confirm(shard).await.map(|(revision, _)| (revision, 0)),
        }
    }

    async fn ask(&self, shard: &Shard<E>, leader: u64) -> Option<Found> {
        let (context, (sender, answer)) = (&self.context, oneshot::channel());
        self.token.update(|token| token.wrapping_add(1));
        self.asked.set(Some(sender));
        let (shard, token) = (shard.id, self.token.get());
        let question = PeerMessage::ReadRevision { shard, token };
        context.peers.send(leader, question);
        let is_another = || (context.status.leader() != leader).then_some(());
        let another = pin!(context.leader_changed.until(is_another));
        match select(answer, another).await {
            Either::Left((found, _)) => found.ok().filter(|(revision, _)| *revision > 0),
            Either::Right(_) => None,
        }
    }

    /// Handles a request for the revision, or its answer, that names a shard of this core.
    pub fn receive(&self, shard: &Rc<Shard<E>>, from: u64, message: &PeerMessage) {
        match *message {
            PeerMessage::ReadRevision { token, .. } => E::spawn(answer(shard.clone(), from, token)),
            PeerMessage::Revision {
                token,
                revision,
                index,
                ..
            } if token == self.token.get() => {
                if let Some(asked) = self.asked.take() {
                    let _ = asked.send((revision, index));
                }
            }
            _ => {}
        }
    }
}

async fn answer<E: Env>(shard: Rc<Shard<E>>, to: u64, token: u64) {
    let found = within(shard.context.timing.election(), confirm(&shard)).await;
    let (revision, index) = found.flatten().unwrap_or_default();
    let answer = PeerMessage::Revision {
        shard: shard.id,
        token,
        revision,
        index,
    };
    shard.context.peers.send(to, answer);
}

/// `None` unless this node assigns revisions, and a quorum of the shard's group confirms it.
async fn confirm<E: Env>(shard: &Shard<E>) -> Option<Found> {
    let (order, status) = (&shard.context.order, &shard.context.status);
    let found = order
        .is_open()
        .then(|| (order.settled(), status.last_meta()))?;
    shard.confirm_lead().await.then_some(found)
}
