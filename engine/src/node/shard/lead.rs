//! A shard's part in its node's leadership: it takes over its group, commits the fence, and from
//! then on proposes in that one term of the group (protocol.md, rule 6).

use std::cell::Cell;
use std::pin::pin;

use futures::FutureExt;
use futures::future::select;

use crate::env::Env;
use crate::env::signal::Signal;
use crate::error::Error;
use crate::format::effects::BatchWriter;
use crate::group::types::{LogId, Payload};
use crate::group::{Group, GroupError, Stall};
use crate::ids::{Epoch, ShardId};
use crate::node::message::{NodeEvent, SetGroupMembers, TakeLead};
use crate::node::shard::Shard;

#[derive(Default)]
pub(crate) struct Lead {
    /// The term in which this node leads group 0, and so the cluster.
    reign: Cell<Option<u64>>,
    reign_changed: Signal,
    /// The term of this group in which it has applied its fence.
    term: Cell<Option<u64>>,
    /// The same, until the epoch ends: entries of that term were staged here, and may commit after
    /// the leadership has ended.
    staged_in: Cell<Option<u64>>,
    /// A parked write has been evaluated since the last tick.
    pub has_admitted: Cell<bool>,
}

impl Lead {
    /// Runs `work` for as long as this node leads in `reign`. Nothing is written on behalf of an
    /// earlier one, although the term of the group may outlast it.
    async fn during<T>(&self, reign: u64, work: impl Future<Output = T>) -> Option<T> {
        let has_ended = || (self.reign.get() != Some(reign)).then_some(None);
        let (ended, work) = (self.reign_changed.until(has_ended), work.map(Some));
        select(pin!(ended), pin!(work)).await.factor_first().0
    }

    /// Calls `write` with the group's term, if this node has applied its fence and still leads.
    pub async fn write<T, W>(&self, write: impl FnOnce(u64) -> W) -> Result<T, Error>
    where
        W: Future<Output = Result<T, GroupError>>,
    {
        let (reign, term) = self
            .reign
            .get()
            .zip(self.term.get())
            .ok_or(Error::NoLeader)?;
        let written = self.during(reign, write(term)).await;
        written.and_then(Result::ok).ok_or(Error::LeaderChanged)
    }

    /// That term.
    pub fn term(&self) -> Option<u64> {
        self.term.get()
    }

    /// Whether this node staged the changes of the entry `at`.
    pub fn has_staged(&self, at: LogId) -> bool {
        self.staged_in.get() == Some(at.term)
    }

    pub fn enter_epoch(&self) {
        self.term.set(None);
        self.staged_in.set(None);
    }

    fn set_reign(&self, reign: Option<u64>) {
        self.reign.set(reign);
        self.term.set(None);
        self.reign_changed.notify();
    }
}

impl<E: Env> Shard<E> {
    /// See [`TakeLead`].
    pub(super) async fn take_lead(&self, lead: TakeLead) -> Result<Option<u64>, Error> {
        let group = self.group().ok_or(Error::Stopped)?;
        // This runs in a task of its own, so a later message may have overtaken it.
        if self.context.status.reign() != Some(lead.reign) {
            return Err(Error::NoLeader);
        }
        self.lead.set_reign(Some(lead.reign));
        self.head.borrow_mut().drop_batches();
        let fenced = self
            .lead
            .during(lead.reign, self.fence(&group, &lead))
            .await;
        match fenced.ok_or(Error::NoLeader)? {
            // A later leader's fence came first.
            Ok(_) if self.epoch.get() != Epoch::of_term(lead.reign).0 => Err(Error::NoLeader),
            Ok(term) => {
                self.lead.term.set(Some(term));
                self.lead.staged_in.set(Some(term));
                Ok(None)
            }
            Err(GroupError::Behind(_, member)) => Ok(Some(member)),
            Err(_) => Err(Error::NoLeader),
        }
    }

    /// Wins the group and writes the fence. Returns the group's term once that is applied.
    async fn fence(&self, group: &Group, lead: &TakeLead) -> Result<u64, GroupError> {
        loop {
            let term = match self.id {
                ShardId(0) => lead.reign,
                _ => group.win(lead.reign, &lead.members, lead.patience).await?,
            };
            let mut fence = BatchWriter::new();
            fence.fence(self.identity.member.0, self.context.entropy.next_u64());
            let fence = Payload::Batch(fence.finish(Epoch::of_term(lead.reign).0));
            let written = async {
                // From here on the log names its own voters.
                if group.membership().is_none() {
                    let voters = lead.members.without_attributes().into();
                    group.write(term, Payload::Members(voters)).await?;
                }
                group.write(term, fence).await
            };
            match written.await {
                Ok(at) => {
                    group.wait_applied(at.index).await;
                    return Ok(term);
                }
                // It may only now have learned that a term which it led before has ended.
                Err(_) if self.id != ShardId(0) && group.led_term() != Some(term) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Stops proposing, and rejects the parked writes, after this node has lost leadership.
    pub(crate) fn stop_leading(&self) {
        self.lead.set_reign(None);
        let parked = std::mem::take(&mut *self.parked.borrow_mut());
        for (_, responder) in parked {
            self.context
                .mailbox
                .respond(responder, Err(Error::NoLeader));
        }
    }

    /// Whether this node leads the cluster, or is about to.
    pub fn leads(&self) -> bool {
        self.lead.reign.get().is_some()
    }

    /// Called every heartbeat interval, with a stall that affects all shards of the core.
    pub(crate) fn tick(&self, of_core: Option<Stall>) {
        let Some(group) = self.group() else { return };
        let leader = self.context.status.leader();
        group.tick(Some(leader).filter(|id| ![0, self.context.member].contains(id)));
        let is_deposed = (self.lead.term.get()).is_some_and(|it| group.led_term() != Some(it));
        let is_blocked = !self.parked.borrow().is_empty() || self.upkeep.entries_wait.get();
        let stall = group.stall(self.leads(), is_blocked && !self.lead.has_admitted.take());
        let stall = is_deposed
            .then_some(Stall::Uncommitted)
            .or(stall)
            .or(of_core);
        if let Some((reign, stall)) = self.lead.reign.get().zip(stall) {
            let shard = self.id;
            let stalled = NodeEvent::Stalled {
                shard,
                reign,
                stall,
            };
            self.context.mailbox.report(stalled);
        }
    }

    /// See [`SetGroupMembers`].
    pub(super) async fn set_group_members(&self, set: SetGroupMembers) -> Result<(), Error> {
        let group = self
            .group()
            .filter(|_| self.lead.reign.get() == Some(set.reign));
        let group = group.ok_or(Error::NoLeader)?;
        self.lead
            .write(|term| group.change_members(term, &set.members))
            .await
    }

    /// See [`WriteBarrier`](crate::node::message::WriteBarrier).
    pub(super) async fn write_barrier(&self) -> Result<LogId, Error> {
        let group = self.group().ok_or(Error::Stopped)?;
        self.lead
            .write(|term| group.write(term, Payload::Blank))
            .await
    }
}
