//! Node-wide work, which only core 0 does: leadership, membership, leases, multi-shard operations,
//! compactions and checkpoints. Changes take effect only after they commit in group 0's log.

mod accounts;
mod alarms;
pub mod auto_compact;
pub(crate) mod checkpoints;
mod checks;
mod epochs;
mod fetch_checkpoint;
mod joining;
mod leadership;
mod lease_checkpoints;
mod leases;
mod members;
mod multi_shard;
mod peer_requests;
mod permits;
pub(crate) mod queue;
mod reconfigure;
mod send_checkpoint;
mod space;
mod standby;
mod transfer;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;
use std::task::Waker;

use futures::channel::oneshot;
use futures::lock::Mutex;

use self::checkpoints::Checkpoints;
use self::checks::HashChecks;
use self::epochs::Epochs;
use self::joining::Joining;
use self::leadership::Leadership;
use self::members::Roster;
use self::peer_requests::PeerRequests;
use self::permits::Permits;
use self::queue::{MultiShardOp, Queue};
use self::space::Space;
use self::standby::Standby;
use crate::env::Env;
use crate::error::Error;
use crate::format::effects::Meta;
use crate::group::Group;
use crate::group::types::Peer;
use crate::ids::LeaseId;
use crate::limits::KEPT_HASHES_MAX;
use crate::node::context::CoreContext;
use crate::node::cost::ReadCost;
use crate::node::hashes;
use crate::node::install::attempts::Fetch;
use crate::node::message::{
    CompactHistory, CompactShard, DefragmentNode, DeleteAcrossShards, EndHeavy, GroupStatus,
    HashKv, HashOfCompaction, LeaseTimeLeft, ListAlarms, ListLeases, MakeCheckpoint, NodeRequest,
    NodeSnapshot, NoteCompaction, PeerMessage, ReadLeaderRevision, ReadMembers, ReadNodeState,
    RenewLease, Reply, Responder, TransferLeadership, TxnAcrossShards,
};
use crate::node::options::{About, Limits};
use crate::node::shard::Shard;
use crate::node::shards::Shards;
use crate::node::space::reserve::Reserve;
use crate::node::state::NodeState;
use crate::node::transfers::Transfers;

/// The owner of the node-wide state. It exists only on core 0.
pub(crate) struct Coordinator<E: Env> {
    pub(crate) context: Rc<CoreContext>,
    pub(crate) shards: Rc<Shards<E>>,
    pub(crate) about: About,
    pub(crate) disk: E::Disk,
    limits: Limits,
    /// Shard 0 and its group, which elects the node's leader and logs the membership.
    shard: Rc<Shard<E>>,
    pub(crate) group: Group,
    /// Shared with the context, which applies shard 0's committed changes to it.
    state: Rc<RefCell<NodeState>>,
    /// A random number that tells this process from any other.
    pub(crate) run: u64,
    leadership: Leadership,
    epochs: Epochs,
    roster: Roster,
    joining: Joining,
    requests: PeerRequests,
    hash_checks: HashChecks,
    pub(crate) checkpoints: Mutex<Checkpoints>,
    pub(crate) fetch: Fetch,
    /// Other members' requests for parts of the checkpoint, by member and token, and whether the
    /// part has been sent.
    pub(crate) part_requests: RefCell<BTreeMap<(u64, u64), bool>>,
    /// Transfers of the checkpoint to other members.
    sends: RefCell<Transfers>,
    /// The permits for heavy work.
    pub(crate) permits: Permits,
    space: Space<E::Disk>,
    multi_shard: RefCell<Queue>,
    multi_shard_waker: RefCell<Option<Waker>>,
    /// Queued compactions decided by another member. The first is in progress.
    compactions: RefCell<VecDeque<i64>>,
    /// Serializes user and role changes.
    changes_accounts: Mutex<()>,
    /// Sequence number of the last login this node proposed.
    last_login: Cell<u64>,
    standby: Standby,
}

impl<E: Env> Coordinator<E> {
    /// Returns `None` on a core other than 0. `contacts` are the members at the time this one
    /// joined, if it has not caught up since.
    pub(crate) fn new(
        shards: Rc<Shards<E>>,
        about: About,
        limits: Limits,
        checkpoints: Checkpoints,
        contacts: BTreeMap<u64, Peer>,
    ) -> Option<Self> {
        let shard = shards.get(shards.all().next()?)?.clone();
        let context = shard.context.clone();
        let run = context.entropy.next_u64();
        Some(Self {
            state: context.node_state.clone()?,
            group: shard.group()?,
            disk: shard.disk.clone(),
            space: Space::new(Reserve::new(shard.disk.clone(), context.space.clone())),
            epochs: Epochs::new(context.shards, context.order.epoch()),
            leadership: Leadership::default(),
            roster: Roster::new(contacts),
            joining: Joining::default(),
            requests: PeerRequests::new(run),
            hash_checks: HashChecks::default(),
            checkpoints: Mutex::new(checkpoints),
            fetch: Fetch::default(),
            part_requests: RefCell::default(),
            sends: RefCell::default(),
            permits: Permits::new(context.clone()),
            multi_shard: RefCell::default(),
            multi_shard_waker: RefCell::default(),
            compactions: RefCell::default(),
            changes_accounts: Mutex::default(),
            last_login: Cell::new(0),
            standby: Standby::default(),
            context,
            shards,
            about,
            limits,
            shard,
            run,
        })
    }

    /// Spawns the node-wide tasks, which run until the node stops.
    pub(crate) fn run(self: &Rc<Self>) {
        E::spawn(self.clone().run_election_timer());
        E::spawn(self.clone().join_cluster());
        E::spawn(self.clone().update_cores());
        E::spawn(self.clone().publish_member());
        E::spawn(self.clone().look_for_members());
        E::spawn(self.clone().run_multi_shard_ops());
        E::spawn(self.clone().expire_leases());
        E::spawn(self.clone().compact_when_due());
        E::spawn(self.clone().checkpoint_when_due());
        E::spawn(self.clone().checkpoint_leases());
        self.run_checks();
    }

    /// Drops the queued requests at shutdown, so that their callers get an error.
    pub(crate) fn drop_queued(&self) {
        self.multi_shard.borrow_mut().clear();
    }

    /// Handles a message from another member that is not for a group.
    pub(crate) fn receive(self: &Rc<Self>, from: u64, message: PeerMessage) {
        match message {
            PeerMessage::AskBegun => self.reply_to_join_query(from),
            PeerMessage::Begun(reply) => self.on_join_reply(from, reply),
            PeerMessage::AskAdmission { run } => E::spawn(self.clone().admit(from, run)),
            PeerMessage::Admission { run, barriers } => self.on_admission(run, barriers),
            PeerMessage::AskMembers => self.send_members(from),
            PeerMessage::Member(peer) => self.member_published(from, *peer),
            PeerMessage::Members(members) => self.on_members_received(*members),
            PeerMessage::ReadRevision { token, .. } => {
                E::spawn(self.clone().send_revision(from, token))
            }
            PeerMessage::Revision { token, .. } => self.requests.answer(token, message),
            PeerMessage::CheckpointPart { token, .. } | PeerMessage::CheckpointSent { token } => {
                self.fetch.note_reply();
                self.requests.answer(token, message);
            }
            PeerMessage::CheckpointBusy => self.fetch.note_reply(),
            // A member with a new data directory must pass the join check before it copies data.
            PeerMessage::NeedsCheckpoint if self.may_follow() => self.fetch_checkpoint(from),
            PeerMessage::ReadCheckpoint {
                token,
                generation,
                file,
                offset,
            } => self.send_checkpoint(from, token, generation, file, offset),
            PeerMessage::CheckpointEnded { token, outcome } => self.end_send(from, token, outcome),
            PeerMessage::Digest(token, message) => self.receive_digest(from, token, message),
            PeerMessage::NeedsCheckpoint | PeerMessage::Log(..) | PeerMessage::Repair(..) => {}
        }
    }

    /// Handles a node-wide request and replies to `responder`.
    pub(crate) fn serve(self: &Rc<Self>, request: NodeRequest, responder: Responder) {
        // The caller may have seen a revision that another core has only just settled.
        self.context.take_metas();
        match request {
            NodeRequest::BeginHeavy(begin) => self.permits.begin(begin.cost, responder),
            NodeRequest::EndHeavy(EndHeavy(cost)) => self.permits.end(cost),
            NodeRequest::Txn(TxnAcrossShards { request, budget }) => {
                self.queue_multi_shard(MultiShardOp::Txn(request), budget, responder);
            }
            NodeRequest::Delete(DeleteAcrossShards { request, budget }) => {
                self.queue_multi_shard(MultiShardOp::Delete(request), budget, responder);
            }
            NodeRequest::RevokeLease(revoke) => {
                self.queue_multi_shard(MultiShardOp::Revoke(revoke), ReadCost::TURN, responder);
            }
            NodeRequest::ChangeAccounts(it) => {
                self.answer_later(responder, async |this| this.do_change_accounts(it).await);
            }
            NodeRequest::LogIn(login) => {
                self.answer_later(responder, async |this| this.do_log_in(login).await);
            }
            NodeRequest::LeaderRevision(ReadLeaderRevision) => {
                self.answer_later(responder, async |this| this.find_leader_revision().await);
            }
            NodeRequest::GrantLease(grant) => {
                self.answer_later(responder, async |this| this.grant_lease(grant).await);
            }
            NodeRequest::RenewLease(RenewLease(id)) => {
                self.answer_later(responder, async move |this| this.renew_lease(id).await);
            }
            NodeRequest::LeaseTimeLeft(LeaseTimeLeft(id)) => {
                self.answer_later(responder, async move |this| this.time_left(id).await);
            }
            NodeRequest::ListLeases(ListLeases) => self.answer(responder, self.lease_ids()),
            NodeRequest::Compact(compact) => {
                self.answer_later(responder, async |this| this.do_compact(compact).await);
            }
            NodeRequest::SetAlarm(alarm) => {
                self.answer_later(responder, async |this| this.set_alarm(alarm).await);
            }
            NodeRequest::ListAlarms(ListAlarms) => self.answer(responder, self.raised_alarms()),
            NodeRequest::Migrate(piece) => self.migrate(piece, responder),
            NodeRequest::GroupStatus(_) => self.answer(responder, Ok(self.group_status())),
            NodeRequest::HashOfCompaction(HashOfCompaction(revision)) => {
                let hash = self.state.borrow().hashes.get(&revision).copied();
                self.answer(responder, Ok(hash));
            }
            NodeRequest::Members(ReadMembers) => {
                self.answer(responder, Ok(Box::new(self.known_members())));
            }
            NodeRequest::ChangeMembers(change) => {
                self.answer_later(responder, async |this| this.do_change_members(change).await);
            }
            NodeRequest::TransferLeadership(TransferLeadership { to }) => {
                self.answer_later(responder, async move |this| this.do_transfer(to).await);
            }
            NodeRequest::Snapshot(ReadNodeState) => {
                self.answer(responder, self.node_snapshot().map(Box::new));
            }
            NodeRequest::Checkpoint(MakeCheckpoint) => {
                self.answer_later(responder, async |this| this.checkpoint_now().await);
            }
            NodeRequest::Defragment(DefragmentNode) => {
                self.answer_later(responder, async |this| this.do_defragment().await);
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
        let this = self.clone();
        E::spawn(async move {
            let reply = work(&this).await;
            this.answer(responder, reply);
        });
    }

    /// Logs a change without a revision and waits until it is committed.
    async fn log(&self, meta: Meta) -> Result<(), Error> {
        if !self.context.order.is_open() {
            return Err(Error::NoLeader);
        }
        // Alarms skip admission and use reserved log space, because writes wait on the NOSPACE
        // alarm.
        if !matches!(meta, Meta::Alarm { .. }) {
            self.shard.admit_log()?;
        }
        let (done, committed) = oneshot::channel();
        self.shard
            .propose_meta(self.context.order.settled(), meta, Some(done));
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
        let hash = hashes::before_compaction(&self.shards, revision).await;
        self.log(Meta::Compact { revision }).await?;
        self.keep_hash(hash);
        self.propagate_compaction(revision, physical).await?;
        Ok(self.context.order.settled())
    }

    /// Applies a committed compaction on all cores and shards.
    pub(crate) async fn propagate_compaction(&self, at: i64, physical: bool) -> Result<(), Error> {
        self.context.order.set_compacted(at);
        self.shards.ask_cores(|| NoteCompaction(at)).await?;
        let compact = CompactShard {
            revision: at,
            wait: physical,
        };
        self.shards.ask_all(|| compact.clone()).await.map(drop)
    }

    /// Captures the revision, leases and alarms atomically, without yielding.
    fn node_snapshot(&self) -> Result<NodeSnapshot, Error> {
        let revision = self.context.take_metas();
        let node_state = self.state.borrow();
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
            alarms: node_state.visible_alarms().collect(),
            accounts: node_state.accounts.clone(),
            group: self.group_status(),
            member: self.own_member(),
        })
    }

    pub(super) fn group_status(&self) -> GroupStatus {
        GroupStatus {
            leader: self.context.status.leader(),
            term: self.context.status.term(),
            committed: self.group.committed_index(),
            applied: self.group.status().1,
        }
    }

    /// Caches the hash of a committed compaction, evicting the lowest revision if the cache is
    /// full.
    fn keep_hash(&self, hash: Option<HashKv>) {
        let hashes = &mut self.state.borrow_mut().hashes;
        hashes.extend(hash.map(|hash| (hash.hash_revision, hash)));
        if hashes.len() > KEPT_HASHES_MAX {
            hashes.pop_first();
        }
    }

    /// Queues a compaction decided by another member. Compactions run in order because each hash
    /// depends on the result of the previous ones.
    pub(crate) fn follow_compaction(self: &Rc<Self>, revision: i64) {
        let mut coming = self.compactions.borrow_mut();
        coming.push_back(revision);
        if coming.len() == 1 {
            let this = self.clone();
            E::spawn(async move {
                while let Some(next) = { this.compactions.borrow().front().copied() } {
                    this.follow_one_compaction(next).await;
                    this.compactions.borrow_mut().pop_front();
                }
            });
        }
    }

    async fn follow_one_compaction(&self, revision: i64) {
        self.keep_hash(hashes::before_compaction(&self.shards, revision).await);
        if let Err(error) = self.propagate_compaction(revision, false).await {
            tracing::debug!(%error, revision, "compaction failed");
        }
    }
}
