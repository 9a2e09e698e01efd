//! The leader's write path.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::{Either, LocalBoxFuture, select};
use openraft::errors::{ClientWriteError, ForwardReason, RaftError};
use openraft::impls::OneshotResponder;
use openraft::raft::Precondition;

use super::raft::{Batch, Types};
use super::types::{LogId, Members, Payload};
use super::{Group, GroupError};
use crate::env::raft_runtime::sleep;

impl Group {
    /// Appends and replicates a batch as the leader of `term`. Resolves when the next one may be
    /// proposed: once this one is durable locally, or the other members have committed it first.
    ///
    /// # Errors
    /// This node does not lead in `term`.
    pub fn propose(&self, term: u64, batch: Bytes) -> LocalBoxFuture<'_, Result<(), GroupError>> {
        Box::pin(async move {
            let log = &self.0.log;
            let index = LogId::len(log.last());
            let may_go_on = || {
                // Run ahead of the local disk only while the lane has space.
                let committed = if log.has_room() {
                    self.0.committed.get()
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
                    self.wait_durable(index).await;
                }
            }
            Ok(())
        })
    }

    /// Waits until the entry at `index` is durable on this node.
    pub(super) async fn wait_durable(&self, index: u64) {
        let log = &self.0.log;
        let is_durable = || (log.entries().durable_len() > index).then_some(());
        log.advanced().until(is_durable).await;
    }

    /// Appends an entry as the leader of `term`, and waits until it is committed.
    ///
    /// # Errors
    /// This node does not lead in `term`, or stops to. The entry may or may not commit.
    pub fn write(
        &self,
        term: u64,
        payload: Payload,
    ) -> LocalBoxFuture<'_, Result<LogId, GroupError>> {
        Box::pin(async move {
            let _writer = self.0.writers.clone();
            self.commit(term, payload).await
        })
    }

    async fn commit(&self, term: u64, payload: Payload) -> Result<LogId, GroupError> {
        let (state, log) = (&self.0, &self.0.log);
        let written = pin!(async {
            // openraft takes no entries before the leader's first one has committed.
            let is_established = || state.machine.committed().filter(|last| last.term >= term);
            log.advanced().until(is_established).await;
            loop {
                match self.submit(term, payload.clone()).await {
                    // Nothing was appended, and the next heartbeat may renew the lease.
                    Err(Some(ClientWriteError::ForwardToLeader(refusal)))
                        if refusal.reason == ForwardReason::LeaseExpired =>
                    {
                        sleep(state.timing.heartbeat() / 4).await;
                    }
                    written => return written.ok(),
                }
            }
        });
        let is_deposed = || (self.led_term() != Some(term)).then_some(None);
        let deposed = pin!(log.changed().until(is_deposed));
        let (written, _) = select(deposed, written).await.factor_first();
        written.ok_or(GroupError::NotLeading(state.id))
    }

    /// The error is `None` if openraft has stopped.
    async fn submit(
        &self,
        term: u64,
        payload: Payload,
    ) -> Result<LogId, Option<ClientWriteError<Types>>> {
        let raft = self.raft();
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
    /// As for [`Group::write`].
    pub async fn change_members(&self, term: u64, goal: &Members) -> Result<(), GroupError> {
        let (goal, voters) = (goal.without_attributes(), goal.last_voters());
        loop {
            let now = self.membership().ok_or(GroupError::NotLeading(self.0.id))?;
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
