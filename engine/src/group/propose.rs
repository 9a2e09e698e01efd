//! The leader's write path.

use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;

use futures::future::{Either, LocalBoxFuture, select};
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use openraft::impls::OneshotResponder;
use openraft::raft::Precondition;

use super::GroupError;
use super::raft::{Batch, Types};
use super::replica::Replica;
use super::types::{LogId, Members, Payload};
use crate::env::task::{boxed, sleep};
use crate::format::rope::Rope;

#[derive(Clone, Copy)]
pub struct Proposals<'a> {
    pub(super) replica: &'a Replica,
    /// See `Commits::writers`.
    pub(super) writers: &'a Rc<()>,
}

impl<'a> Proposals<'a> {
    /// Appends and replicates a batch as the leader of `term`. Resolves when the next one may be
    /// proposed: once this one is durable locally, or the other members have committed it first.
    ///
    /// # Errors
    /// This node does not lead in `term`.
    pub fn propose(self, term: u64, batch: Rope) -> LocalBoxFuture<'a, Result<(), GroupError>> {
        boxed(|| async move {
            let log = &self.replica.log;
            let index = LogId::len(log.last());
            let may_go_on = || {
                // Run ahead of the local disk only while the lane has space.
                let committed = if log.has_room() {
                    self.replica.committed_len()
                } else {
                    0
                };
                let end = committed.max(log.entries().durable_len());
                // Other entries may come before it, but no other batch.
                log.entries().has_last_batch_in(index..end).then_some(())
            };
            let stored = pin!(log.advanced().until(may_go_on));
            let written = pin!(self.commit(term, Payload::Batch(batch)));
            if let Either::Right((written, _)) = select(stored, written).await {
                let index = written?.index;
                if !log.has_room() {
                    self.replica.wait_durable(index).await;
                }
            }
            Ok(())
        })
    }

    /// Appends an entry as the leader of `term`, and waits until it is committed.
    ///
    /// # Errors
    /// This node does not lead in `term`, or stops to. The entry may or may not commit.
    pub fn write(
        self,
        term: u64,
        payload: Payload,
    ) -> LocalBoxFuture<'a, Result<LogId, GroupError>> {
        Box::pin(async move {
            let _writer = self.writers.clone();
            self.commit(term, payload).await
        })
    }

    async fn commit(self, term: u64, payload: Payload) -> Result<LogId, GroupError> {
        let (replica, log) = (&self.replica, &self.replica.log);
        let written = pin!(async {
            // openraft takes no entries before the leader's first one has committed.
            let is_established = || replica.machine.committed().filter(|last| last.term >= term);
            log.advanced().until(is_established).await;
            loop {
                match self.submit(term, payload.clone()).await {
                    // Nothing was appended, and the next heartbeat may renew the lease.
                    Err(Some(ClientWriteError::ForwardToLeader(refusal)))
                        if refusal.reason == ForwardReason::LeaseExpired =>
                    {
                        sleep(replica.timing.heartbeat() / 4).await;
                    }
                    written => return written.ok(),
                }
            }
        });
        let is_deposed = || (self.replica.led_term() != Some(term)).then_some(None);
        let deposed = pin!(log.changed().until(is_deposed));
        let (written, _) = select(deposed, written).await.factor_first();
        written.ok_or(GroupError::NotLeading(replica.id))
    }

    /// The error is `None` if openraft has stopped.
    async fn submit(
        self,
        term: u64,
        payload: Payload,
    ) -> Result<LogId, Option<ClientWriteError<Types>>> {
        let raft = self.replica.raft();
        let written = match &payload {
            Payload::Batch(batch) => {
                let (responder, written) = OneshotResponder::new_pair();
                let write = raft.write(Batch(batch.clone())).with_leader(term);
                write.responder(responder).await.map_err(|_| None)?;
                written.await.map_err(|_| None)?.map_err(Some)
            }
            Payload::Blank => Box::pin(raft.write_blank())
                .await
                .map_err(RaftError::into_api_error),
            Payload::Members(members) => {
                let membership = members.as_ref().into();
                let leads = Precondition::CommittedLeaderId {
                    committed_leader_id: term,
                };
                let written = Box::pin(raft.append_membership(membership, payload, [leads])).await;
                written.map_err(RaftError::into_api_error)
            }
        };
        Ok(written?.log_id.into())
    }

    /// Gives a group above 0 the voters and learners of `goal`, by joint consensus, as the leader
    /// of `term`. The goal has one voter set.
    ///
    /// # Errors
    /// As for [`Proposals::write`].
    pub async fn change_members(self, term: u64, goal: &Members) -> Result<(), GroupError> {
        let (goal, voters) = (goal.without_attributes(), goal.last_voters());
        loop {
            let now = self
                .replica
                .membership()
                .ok_or(GroupError::NotLeading(self.replica.id))?;
            let next = if *now.committed == goal && *now.logged == goal {
                return Ok(());
            } else if now.logged.voters.contains(&voters) {
                goal.clone()
            } else {
                Members {
                    voters: vec![now.logged.last_voters(), voters.clone()],
                    ..goal.clone().with_peers(&now.logged.peers)
                }
            };
            self.write(term, Payload::Members(Arc::new(next))).await?;
        }
    }
}
