//! Node-wide work on core 0. Dispatches requests from the cores to the submodules and handles
//! compactions. Changes take effect only after they commit in group 0's log.

mod accounts;
mod alarms;
pub mod auto_compact;
pub(crate) mod checkpoints;
mod epochs;
pub mod hashes;
pub(crate) mod joining;
mod leader_change;
pub(crate) mod leadership;
mod leases;
pub(crate) mod members;
pub(crate) mod multi_shard;
mod peer_requests;
pub(crate) mod queue;
mod reconfigure;
pub(crate) mod state;
mod transfer;

use std::cell::RefCell;
use std::rc::Rc;

use futures::channel::oneshot;

use crate::env::Env;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::group::Group;
use crate::ids::{LeaseId, ShardId};
use crate::node::coordinator::queue::MultiShardOp;
use crate::node::coordinator::state::NodeState;
use crate::node::core::Core;
use crate::node::message::{
    CompactHistory, CompactShard, DefragmentNode, DeleteAcrossShards, EndHeavy, GroupStatus,
    HashOfCompaction, LeaseTimeLeft, ListAlarms, ListLeases, MakeCheckpoint, NodeRequest,
    NodeSnapshot, NoteCompaction, ReadGroupStatus, ReadLeaderRevision, ReadMembers, ReadNodeState,
    RenewLease, Reply, Responder, TransferLeadership, TxnAcrossShards,
};
use crate::node::txn::effort::TURN_BUDGET_BYTES;

impl<E: Env> Core<E> {
    pub(crate) fn node_state(&self) -> Result<&RefCell<NodeState>, Error> {
        self.context.node_state.as_ref().ok_or(Error::NoLeader)
    }

    /// The group that replicates store-wide state.
    fn group_0(&self) -> Option<Group<E>> {
        self.shard(ShardId(0)).and_then(|shard| shard.group())
    }

    /// Handles a node-wide request on core 0 and replies to `responder`.
    pub(crate) fn serve_node(self: &Rc<Self>, request: NodeRequest, responder: Responder) {
        // The caller may have seen a revision that another core has only just settled.
        self.context.take_metas();
        match request {
            NodeRequest::BeginHeavy(begin) => self.context.heavy_begin(begin.cost, responder),
            NodeRequest::EndHeavy(EndHeavy(cost)) => self.context.heavy_end(cost),
            NodeRequest::Txn(TxnAcrossShards { request, room }) => {
                self.queue_multi_shard(MultiShardOp::Txn(request), room, responder);
            }
            NodeRequest::Delete(DeleteAcrossShards { request, room }) => {
                self.queue_multi_shard(MultiShardOp::Delete(request), room, responder);
            }
            NodeRequest::RevokeLease(revoke) => {
                self.queue_multi_shard(MultiShardOp::Revoke(revoke), TURN_BUDGET_BYTES, responder);
            }
            NodeRequest::ChangeAccounts(it) => {
                self.answer_later(responder, async |core| core.do_change_accounts(it).await);
            }
            NodeRequest::LogIn(login) => {
                self.answer_later(responder, async |core| core.do_log_in(login).await);
            }
            NodeRequest::LeaderRevision(ReadLeaderRevision) => {
                self.answer_later(responder, async |core| core.find_leader_revision().await);
            }
            NodeRequest::GrantLease(grant) => {
                self.answer_later(responder, async |core| core.grant_lease(grant).await);
            }
            NodeRequest::RenewLease(RenewLease(id)) => {
                self.answer_later(responder, async move |core| core.renew_lease(id).await);
            }
            NodeRequest::LeaseTimeLeft(LeaseTimeLeft(id)) => {
                self.answer_later(responder, async move |core| core.time_left(id).await);
            }
            NodeRequest::ListLeases(ListLeases) => self.answer(responder, self.lease_ids()),
            NodeRequest::Compact(compact) => {
                self.answer_later(responder, async |core| core.do_compact(compact).await);
            }
            NodeRequest::SetAlarm(alarm) => {
                self.answer_later(responder, async |core| core.set_alarm(alarm).await);
            }
            NodeRequest::ListAlarms(ListAlarms) => self.answer(responder, self.raised_alarms()),
            NodeRequest::GroupStatus(ReadGroupStatus) => {
                self.answer(responder, Ok(self.group_status()));
            }
            NodeRequest::HashOfCompaction(HashOfCompaction(revision)) => {
                let state = self.node_state();
                let hash = state.map(|state| state.borrow().hashes.get(&revision).copied());
                self.answer(responder, hash);
            }
            NodeRequest::Members(ReadMembers) => {
                self.answer(responder, Ok(Box::new(self.known_members())));
            }
            NodeRequest::ChangeMembers(change) => {
                self.answer_later(responder, async |core| core.do_change_members(change).await);
            }
            NodeRequest::TransferLeadership(TransferLeadership { to }) => {
                self.answer_later(responder, async move |core| core.do_transfer(to).await);
            }
            NodeRequest::Snapshot(ReadNodeState) => {
                self.answer(responder, self.node_snapshot().map(Box::new));
            }
            NodeRequest::Checkpoint(MakeCheckpoint) => {
                self.answer_later(responder, async |core| core.checkpoint_now().await);
            }
            NodeRequest::Defragment(DefragmentNode) => {
                self.answer_later(responder, async |core| core.do_defragment().await);
            }
        }
    }

    fn answer(&self, responder: Responder, reply: Result<impl Reply, Error>) {
        self.context.respond(responder, reply.map(Reply::erase));
    }

    /// Spawns `work` and sends its result to `responder`.
    fn answer_later<R: Reply>(
        self: &Rc<Self>,
        responder: Responder,
        work: impl AsyncFnOnce(&Rc<Self>) -> Result<R, Error> + 'static,
    ) {
        let core = self.clone();
        E::spawn(async move {
            let reply = work(&core).await;
            core.answer(responder, reply);
        });
    }

    /// Logs a change without a revision and waits until it is committed.
    async fn log(&self, meta: Meta) -> Result<(), Error> {
        if !self.context.order.is_open() {
            return Err(Error::NoLeader);
        }
        let group_0 = self.shard(ShardId(0)).ok_or(Error::NoLeader)?;
        // Alarms skip admission and use reserved log space, because writes wait on the NOSPACE
        // alarm.
        if !matches!(meta, Meta::Alarm { .. }) {
            group_0.admit_log()?;
        }
        let (done, committed) = oneshot::channel();
        self.propose_meta(self.context.order.settled(), meta, Some(done));
        let committed = self.context.committed::<E, _, _>(committed).await?;
        committed.map_err(|_| Error::LeaderChanged)
    }

    async fn do_compact(&self, compact: CompactHistory) -> Result<i64, Error> {
        let CompactHistory { revision, physical } = compact;
        let settled = self.context.order.settled();
        if revision <= self.context.order.compacted() {
            return Err(Error::Compacted);
        }
        if revision > settled {
            return Err(Error::FutureRevision);
        }
        let hash = self.hash_before_compaction(revision).await;
        self.log(Meta::Compact { revision }).await?;
        if let Some(hash) = hash {
            self.keep_hash(hash)?;
        }
        self.propagate_compaction(revision, physical).await?;
        Ok(self.context.order.settled())
    }

    /// Applies a committed compaction on all cores and shards.
    pub(crate) async fn propagate_compaction(&self, at: i64, physical: bool) -> Result<(), Error> {
        self.context.order.set_compacted(at);
        self.ask_cores(|| NoteCompaction(at)).await?;
        let compact = CompactShard {
            revision: at,
            wait: physical,
        };
        self.ask_all(|| compact.clone()).await.map(drop)
    }

    /// Captures the revision, leases and alarms atomically, without yielding.
    fn node_snapshot(&self) -> Result<NodeSnapshot, Error> {
        let revision = self.context.take_metas();
        let node_state = self.node_state()?.borrow();
        let now = self.context.clock.now_ns();
        let granted = |id: LeaseId| Some((id.0, node_state.leases.remaining(id, now)?.granted_s));
        Ok(NodeSnapshot {
            revision,
            leases: node_state
                .leases
                .list()
                .into_iter()
                .filter_map(granted)
                .collect(),
            alarms: node_state.alarms.iter().copied().collect(),
            accounts: node_state.accounts.clone(),
            group: self.group_status(),
            member: self.own_member(),
        })
    }

    pub(super) fn group_status(&self) -> GroupStatus {
        let group = self.group_0();
        let at = |group: Group<E>| (group.committed_index(), group.status().1);
        let (committed, applied) = group.map_or((0, 0), at);
        GroupStatus {
            leader: self.context.order.leader(),
            term: self.context.order.term(),
            committed,
            applied,
        }
    }

    /// Queues a compaction decided by another member. Compactions run in order because each hash
    /// depends on the result of the previous ones.
    pub(crate) fn follow_compaction(self: &Rc<Self>, revision: i64) {
        let mut coming = self.compactions.borrow_mut();
        coming.push_back(revision);
        if coming.len() == 1 {
            let core = self.clone();
            E::spawn(async move {
                while let Some(next) = { core.compactions.borrow().front().copied() } {
                    core.follow_one_compaction(next).await;
                    core.compactions.borrow_mut().pop_front();
                }
            });
        }
    }

    async fn follow_one_compaction(&self, revision: i64) {
        if let Some(hash) = self.hash_before_compaction(revision).await
            && let Err(error) = self.keep_hash(hash)
        {
            tracing::debug!(%error, "the hash of a compaction is not kept");
        }
        if let Err(error) = self.propagate_compaction(revision, false).await {
            tracing::debug!(%error, revision, "a compaction was not carried out");
        }
    }
}
