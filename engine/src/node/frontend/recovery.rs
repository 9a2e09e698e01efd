//! Finds out what became of a forwarded write that got no response (protocol.md, rule 15).

use std::cell::Cell;
use std::num::NonZeroU64;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{Either, select};

use crate::env::task::{boxed, now_ns, spawn, within};
use crate::error::Error;
use crate::ids::{Epoch, MemberId, ShardId, WriteId};
use crate::node::cores::context::CoreContext;
use crate::node::cores::message::PeerMessage;
use crate::node::execution::shards::Shards;
use crate::request::origin::{Logged, Origin};

/// A call that was sent to a lost leader waits this long for another, as in etcd.
pub(super) const LEADER_MAX: Duration = Duration::from_secs(5);

/// The record of a write that has taken effect, or `None` if it never will. After an error the
/// outcome is unknown.
pub(super) type Fate = Result<Option<Logged>, Error>;

/// One per core.
pub(super) struct Recovery {
    context: Rc<CoreContext>,
    shards: Rc<Shards>,
    last_number: Cell<NonZeroU64>,
    /// The last write of this core that a leader has closed, with all before it in that epoch.
    closed: Cell<Option<Origin>>,
    /// Whether the leader is being asked to close writes.
    is_closing: Cell<bool>,
}

/// A write for which the shards look out while they apply the logs.
pub(super) struct Tracked<'a> {
    recovery: &'a Rc<Recovery>,
    pub origin: Origin,
    leader: MemberId,
    sent_ns: u64,
}

impl Recovery {
    pub fn new(shards: &Rc<Shards>) -> Rc<Self> {
        Rc::new(Self {
            context: shards.context.clone(),
            shards: shards.clone(),
            last_number: Cell::new(NonZeroU64::MIN),
            closed: Cell::new(None),
            is_closing: Cell::new(false),
        })
    }

    /// Gives an origin to a write that is about to go to `leader`. `None` beside the previous
    /// release, and at a member that lags too far to find it in time.
    pub fn track(self: &Rc<Self>, leader: MemberId) -> Option<Tracked<'_>> {
        let context = &self.context;
        if !context.logs_origins() || context.fitness.obstacle().is_some() {
            return None;
        }
        self.last_number.update(|last| last.saturating_add(1));
        let id = (context.origins).track(context.core, self.last_number.get(), &*context.entropy);
        let epoch = Epoch::of_term(context.status.term());
        Some(Tracked {
            recovery: self,
            origin: Origin { id, epoch },
            leader,
            sent_ns: now_ns(),
        })
    }

    /// Has the leader of the epoch of `lost` close all writes that this core has sent so far.
    async fn close_all(self: Rc<Self>, lost: Origin) {
        let id = WriteId {
            number: self.last_number.get(),
            ..lost.id
        };
        let through = Origin { id, ..lost };
        let ask = async move |shards: Rc<Shards>| close_at_leader(&shards, through).await;
        if self.shards.core_of(ShardId(0)).call(ask).await.is_ok() {
            self.closed.set(Some(through));
        }
        self.is_closing.set(false);
        self.context.leader_changed.notify();
    }
}

/// Returns once this member has applied every write up to `through` that will ever take effect.
/// Core 0 only.
async fn close_at_leader(shards: &Shards, through: Origin) -> Result<(), Error> {
    let (context, confirmation) = (&shards.context, &shards.confirmation);
    let closed = pin!(async {
        loop {
            let leader = context
                .leader_changed
                .until(|| context.other_leader())
                .await;
            let question = |token| PeerMessage::CloseWrites { token, through };
            if let Some(position) = confirmation.ask_position(leader, question).await {
                return confirmation.wait_applied(position).await;
            }
        }
    });
    let has_ended = || (context.order.epoch() > through.epoch).then_some(Ok(()));
    let ended = pin!(context.leader_changed.until(has_ended));
    let first = select(ended, closed).map(|it| it.factor_first().0);
    confirmation.in_time(first).await
}

impl Tracked<'_> {
    /// Whether every log has left the write's epoch at this member.
    pub fn has_epoch_ended(&self) -> bool {
        self.recovery.context.order.epoch() > self.origin.epoch
    }

    fn is_closed(&self) -> bool {
        let (Origin { id, epoch }, closed) = (self.origin, self.recovery.closed.get());
        closed.is_some_and(|it| it.epoch == epoch && it.id.number >= id.number)
    }

    pub fn has_its_leader(&self) -> bool {
        let status = &self.recovery.context.status;
        status.leader() == Some(self.leader) && Epoch::of_term(status.term()) == self.origin.epoch
    }

    /// The write's fate if its leader is replaced. Until then it does not resolve.
    pub async fn fate_at_failover(&self) -> Fate {
        let changed = &self.recovery.context.leader_changed;
        loop {
            changed
                .until(|| (!self.has_its_leader()).then_some(()))
                .await;
            let is_over = || (self.has_epoch_ended() || self.has_its_leader()).then_some(());
            boxed(|| self.in_time(changed.until(is_over))).await?;
            if self.has_epoch_ended() {
                return Ok(self.record());
            }
        }
    }

    /// The fate of a write whose response is lost, whether or not its leader stays.
    pub async fn fate(&self) -> Fate {
        let recovery = self.recovery;
        let is_decided = || {
            let is_decided = self.has_epoch_ended() || self.is_closed();
            if !is_decided && !recovery.is_closing.replace(true) {
                spawn(recovery.clone().close_all(self.origin));
            }
            is_decided.then_some(())
        };
        let decided = recovery.context.leader_changed.until(is_decided);
        self.in_time(decided).await.map(|()| self.record())
    }

    fn record(&self) -> Option<Logged> {
        let context = &self.recovery.context;
        let logged = context.origins.logged(self.origin.id);
        let is_settled = |it: Logged| it.revision <= context.order.settled();
        assert!(logged.is_none_or(is_settled), "a decided write is settled");
        logged
    }

    /// Limits `wait` to what is left of the request's time, but to no less than [`LEADER_MAX`].
    async fn in_time(&self, wait: impl Future<Output = ()>) -> Result<(), Error> {
        let context = &self.recovery.context;
        let age = Duration::from_nanos(now_ns() - self.sent_ns);
        let limit = LEADER_MAX.max(context.timing.request().saturating_sub(age));
        let (wait, stopped) = (pin!(within(limit, wait)), pin!(context.wait_stopped()));
        let ended = pin!(select(wait, stopped));
        match context.fitness.while_keeping_up(ended).await {
            Ok(Either::Left((Some(()), _))) => Ok(()),
            Ok(Either::Right((stop, _))) => Err(stop),
            _ if context.status.leader().is_none() => Err(Error::Timeout),
            _ => Err(Error::LeaderChanged),
        }
    }
}

impl Drop for Tracked<'_> {
    fn drop(&mut self) {
        let (context, id) = (&self.recovery.context, self.origin.id);
        if let Some(core) = context.origins.forget(id) {
            context.wake_log_waits(vec![(core, id)]);
        }
    }
}
