//! Confirms the leader for every answer that no commit of its own proves: reads, renewals, refusals
//! and writes that change nothing (protocol.md, rules 5 and 9).
//!
//! Each core uses the group of its first shard. As the leader it gathers a quorum there. As a
//! follower it asks the leader and vouches for it, which with three voters is a quorum already. A
//! core without shards asks another core, and in any doubt core 0 keeps trying for all.

mod batches;

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Either, select};

use self::batches::{Batches, Origin};
use crate::env::task::{sleep, spawn, start, within};
use crate::error::Error;
use crate::group::ReadQuorum;
use crate::ids::{CoreId, Epoch, MemberId, ShardId};
use crate::node::cores::context::{CoreContext, counts};
use crate::node::cores::message::peer_requests::PeerRequests;
use crate::node::cores::message::{
    Answer, ConfirmLeader, PeerMessage, Position, ReachPosition, Responder, Vouch, VouchFor,
};
use crate::node::shard::Shard;
use crate::request::wait::Wait;

/// The pause after a failed attempt, in which the node may learn who leads now.
const LOOK_AGAIN: Duration = Duration::from_millis(1);

/// One per core.
pub(crate) struct Confirmation {
    context: Rc<CoreContext>,
    /// This core's shards, ascending.
    shards: Vec<Rc<Shard>>,
    batches: Batches,
    questions: PeerRequests,
    /// Core 0 has applied the changes without a revision up to this entry of log 0.
    reached: Cell<u64>,
}

impl Confirmation {
    pub fn new(context: Rc<CoreContext>, shards: Vec<Rc<Shard>>) -> Self {
        // For its timers, on a core that has opened no group.
        Self {
            questions: PeerRequests::new(context.peers.clone(), context.entropy.next_u64()),
            context,
            shards,
            batches: Batches::new(),
            reached: Cell::new(0),
        }
    }

    /// Returns a locally settled revision, once this member shows every change that any member had
    /// acknowledged before the call. Only on core 0 does that include changes of the membership.
    ///
    /// # Errors
    /// There is no leader, it did not respond, or this member has fallen behind.
    pub async fn revision(self: &Rc<Self>) -> Result<i64, Error> {
        Ok(self.join(Origin::Client).await?.revision)
    }

    /// Confirms the leader for a call that another member may have taken and vouched for.
    pub async fn confirm(self: &Rc<Self>, vouch: Option<Vouch>) -> Result<Position, Error> {
        match vouch.map(|it| self.context.layout.owner(it.shard)) {
            None => self.join(Origin::Client).await,
            Some(core) if core == self.context.core => self.confirm_relayed(vouch).await,
            Some(core) => {
                self.context
                    .mailbox
                    .ask_core(core, ConfirmLeader(vouch))
                    .await
            }
        }
    }

    /// See [`ConfirmLeader`].
    pub async fn confirm_relayed(self: &Rc<Self>, vouch: Option<Vouch>) -> Result<Position, Error> {
        match vouch.and_then(|vouch| self.accept(vouch)) {
            Some(position) => Ok(position),
            None => self.join(Origin::Relayed).await,
        }
    }

    /// Waits until what this node has read at `revision`, as the leader of `epoch`, is settled, and
    /// no other leader can have changed it before the call.
    ///
    /// # Errors
    /// This node lost leadership. Nothing was written, so retrying on the next leader is safe.
    pub async fn confirm_state(self: &Rc<Self>, revision: i64, epoch: Epoch) -> Result<(), Error> {
        self.revision().await?;
        self.wait_settled_in(epoch, revision).await
    }

    /// The second half of [`Confirmation::confirm_state`]. In another epoch, `revision` may be
    /// another write.
    pub async fn wait_settled_in(&self, epoch: Epoch, revision: i64) -> Result<(), Error> {
        let (context, order) = (&self.context, &self.context.order);
        let holds = order.is_open()
            && order.epoch() == epoch
            && context.settler.settled(revision).await.is_ok()
            && order.epoch() == epoch;
        context.check_running()?;
        holds.then_some(()).ok_or(Error::NoLeader)
    }

    /// Responds to a write that changed nothing. Call it in the turn in which that read `revision`.
    pub fn respond_unchanged(self: &Rc<Self>, revision: i64, responder: Responder, answer: Answer) {
        if self.context.is_alone() {
            return self.context.settler.respond_at(revision, responder, answer);
        }
        let (this, epoch) = (self.clone(), self.context.order.epoch());
        spawn(async move {
            let holds = this.confirm_state(revision, epoch).await;
            this.context
                .mailbox
                .respond(responder, holds.map(|()| answer));
        });
    }

    /// This member's word that it follows `leader` now, if it does.
    pub async fn vouch(&self, leader: MemberId) -> Option<Vouch> {
        let Some(shard) = self.shards.first() else {
            let asked = self
                .context
                .mailbox
                .ask_core(self.deputy(), VouchFor(leader));
            // The call can do without, so it does not wait for a core that hangs.
            return within(self.context.timing.heartbeat(), asked).await?.ok()?;
        };
        Some(Vouch {
            member: self.context.member,
            shard: shard.id,
            term: shard.group.followed_term(leader)?,
        })
    }

    /// How far this node has come as the leader, without a confirmation.
    pub fn position(&self) -> Position {
        // In this order, because a change without a revision applies only after its stamp.
        let index = self.context.status.last_meta();
        let revision = self.context.order.settled();
        Position { revision, index }
    }

    /// Waits until this member has come as far as a leader.
    ///
    /// # Errors
    /// The node is stopping or has fallen behind, or log 0 lags for longer than a request may take.
    pub async fn reach(&self, position: Position) -> Result<(), Error> {
        self.context
            .fitness
            .while_keeping_up(pin!(self.wait_applied(position)))
            .await?
    }

    /// Asks `leader` for its position. `None` if it no longer leads. Core 0 only.
    pub async fn position_of(&self, leader: MemberId) -> Option<Position> {
        self.ask(leader, self.shard(ShardId(0))?).await
    }

    /// As [`Confirmation::reach`], however far behind this member is.
    pub async fn wait_applied(&self, position: Position) -> Result<(), Error> {
        let context = &self.context;
        if let Some(group) = self.shard(ShardId(0)).map(|it| &it.group) {
            group.wait_applied(position.index).await;
        } else if position.index > self.reached.get() {
            context
                .mailbox
                .ask_core(CoreId(0), ReachPosition(position))
                .await?;
            self.reached.update(|index| index.max(position.index));
        }
        context.settler.wait_settled(position.revision).await;
        context.settler.take_metas();
        context.check_running()
    }

    /// Limits `work` to the time of a request and to the life of the node.
    pub async fn in_time<T>(
        &self,
        work: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let work = pin!(within(self.context.timing.request(), work));
        match select(work, pin!(self.context.wait_stopped())).await {
            Either::Left((ended, _)) => ended.unwrap_or(Err(Error::Timeout)),
            Either::Right((error, _)) => Err(error),
        }
    }

    /// Handles another member's question for the position, or its answer to one.
    pub fn receive(self: &Rc<Self>, member: MemberId, message: PeerMessage) {
        match message {
            PeerMessage::ReadRevision { shard, token, term } => {
                let vouch = term.map(|term| Vouch {
                    member,
                    shard,
                    term,
                });
                start(|| self.clone().answer(member, shard, token, vouch));
            }
            PeerMessage::Revision { token, .. } => self.questions.answer(token, message),
            _ => {}
        }
    }

    async fn answer(
        self: Rc<Self>,
        to: MemberId,
        shard: ShardId,
        token: u64,
        vouch: Option<Vouch>,
    ) {
        let position = match self.context.status.reign() {
            Some(_) => self.confirm_relayed(vouch).await.ok(),
            None => None,
        };
        // The asker's core 0 repeats its question, and its other cores turn to core 0.
        if position.is_some() || shard != ShardId(0) {
            let Position { revision, index } = position.unwrap_or_default();
            let answer = PeerMessage::Revision {
                shard,
                token,
                revision,
                index,
            };
            self.context.peers.send(to, answer);
        }
    }

    async fn join(self: &Rc<Self>, origin: Origin) -> Result<Position, Error> {
        self.context.check_running()?;
        if self.context.is_alone() {
            // A sole member is its own quorum.
            return self.position_if_leading().ok_or(Error::NoLeader);
        }
        let _waiting = Wait::ReadIndex.begin();
        let serve = || spawn(self.clone().serve());
        self.batches.join(origin, serve).await
    }

    async fn serve(self: Rc<Self>) {
        let counts = &self.context.counts;
        let count = |outcome: &Result<Position, Error>| match outcome {
            Ok(_) | Err(Error::Stopped) => {}
            Err(Error::Timeout) => counts::add(&counts.read_indexes_slow, 1),
            Err(_) => counts::add(&counts.read_indexes_failed, 1),
        };
        let look_up = async || {
            self.context
                .fitness
                .while_keeping_up(pin!(self.look_up()))
                .await?
        };
        let confirm = || self.in_time(look_up()).inspect(count);
        self.batches.serve(confirm, || self.has_leader()).await;
    }

    async fn look_up(&self) -> Result<Position, Error> {
        let context = &self.context;
        if context.core == CoreId(0) {
            return Ok(self.keep_trying().await);
        }
        // This core's connection may be the only one that hangs. Whichever comes first counts.
        let ask_core_0 = || context.mailbox.ask_core(CoreId(0), ConfirmLeader(None));
        let late = pin!(sleep(context.timing.retry()).then(|()| ask_core_0()));
        match select(pin!(self.attempt()), late).await {
            Either::Left((Some(position), _)) => Ok(position),
            Either::Left((None, _)) => ask_core_0().await,
            Either::Right((outcome, _)) => outcome,
        }
    }

    async fn keep_trying(&self) -> Position {
        let has_leader = || self.has_leader().then_some(());
        loop {
            self.context.leader_changed.until(has_leader).await;
            match self.attempt().await {
                Some(position) => return position,
                None => sleep(LOOK_AGAIN).await,
            }
        }
    }

    fn has_leader(&self) -> bool {
        let (context, leader) = (&self.context, self.context.status.leader());
        leader.is_some_and(|leader| leader != context.member || context.order.is_open())
    }

    async fn attempt(&self) -> Option<Position> {
        let context = &self.context;
        let Some(shard) = self.shards.first() else {
            let relayed = context.mailbox.ask_core(self.deputy(), ConfirmLeader(None));
            return relayed.await.ok();
        };
        match context.status.leader()? {
            leader if leader == context.member => {
                let (position, group) = (self.position_if_leading()?, &shard.group);
                let gather = |term| ReadQuorum::new(group, term).gather().map(Ok);
                let has_quorum = shard.lead.write(gather).await.ok()?;
                (has_quorum && self.backs_itself(shard)).then_some(position)
            }
            leader => {
                let position = self.ask(leader, shard).await?;
                self.wait_applied(position).await.ok().map(|()| position)
            }
        }
    }

    async fn ask(&self, leader: MemberId, shard: &Shard) -> Option<Position> {
        let question = |token| PeerMessage::ReadRevision {
            shard: shard.id,
            token,
            term: shard.group.followed_term(leader),
        };
        self.ask_position(leader, question).await
    }

    /// Repeats a `question` until `leader` has answered it with a position, or no longer leads.
    pub async fn ask_position(
        &self,
        leader: MemberId,
        question: impl Fn(u64) -> PeerMessage,
    ) -> Option<Position> {
        let context = &self.context;
        let until_answered = (u32::MAX, context.timing.retry());
        let answer = pin!(self.questions.ask(leader, until_answered, question));
        let is_another = || (context.status.leader() != Some(leader)).then_some(None);
        let another = pin!(context.leader_changed.until(is_another));
        match select(answer, another).await.factor_first().0? {
            PeerMessage::Revision {
                revision, index, ..
            } if revision > 0 => Some(Position { revision, index }),
            _ => None,
        }
    }

    /// The position, if this node leads and is a quorum together with the member that vouches.
    fn accept(&self, vouch: Vouch) -> Option<Position> {
        let (position, shard) = (self.position_if_leading()?, self.shard(vouch.shard)?);
        let group = &shard.group;
        let quorum = ReadQuorum::new(group, shard.lead.term()?);
        let has_quorum = quorum.is_made_by(vouch.member, vouch.term);
        (has_quorum && self.backs_itself(shard)).then_some(position)
    }

    /// Whether this node's vote in group 0 is still that of the reign in which it leads `shard`.
    fn backs_itself(&self, shard: &Shard) -> bool {
        shard.lead.reign() == Some(self.context.status.vote_term())
    }

    /// On core 0 it covers all of log 0, and so the membership.
    fn position_if_leading(&self) -> Option<Position> {
        let position = self.context.order.is_open().then(|| self.position())?;
        let log_0 = self.shard(ShardId(0)).map(|it| &it.group);
        let index = log_0.map_or(position.index, |group| group.committed_index());
        assert!(
            index >= position.index,
            "only committed entries are applied"
        );
        Some(Position { index, ..position })
    }

    fn shard(&self, id: ShardId) -> Option<&Rc<Shard>> {
        self.shards.iter().find(|shard| shard.id == id)
    }

    /// The core that acts for this one if it has no shard.
    fn deputy(&self) -> CoreId {
        let context = &self.context;
        (context.layout).owner(ShardId(context.core.0 % context.shards))
    }
}
