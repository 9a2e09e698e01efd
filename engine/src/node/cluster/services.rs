//! The node-wide services, which only core 0 runs. This starts them and passes each event and peer
//! message to the one that it is for.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::rc::Rc;

use futures::future::{select, try_join_all};

use crate::env::task::spawn;
use crate::error::Error;
use crate::format::fault::Fault;
use crate::group::types::Peer;
use crate::ids::{CoreId, MemberId};
use crate::limits::UNKNOWN_LEASE_TTL_S;
use crate::node::cluster::auto_compaction;
use crate::node::cluster::checkpoints::fetch::Fetcher;
use crate::node::cluster::checkpoints::send::Sender;
use crate::node::cluster::checkpoints::{CheckpointState, Checkpoints};
use crate::node::cluster::compaction::Compactions;
use crate::node::cluster::full_members::{FullMembers, REMEDY};
use crate::node::cluster::hash_checks::HashChecks;
use crate::node::cluster::install::fetched::Fetched;
use crate::node::cluster::leadership::Leadership;
use crate::node::cluster::leadership::epochs::Epochs;
use crate::node::cluster::local_member::LocalMember;
use crate::node::cluster::markers;
use crate::node::cluster::membership::Roster;
use crate::node::cluster::membership::joining::Joining;
use crate::node::cluster::reign::closing;
use crate::node::cluster::scrubber::Scrubber;
use crate::node::cluster::witnessing::Witnessing;
use crate::node::cores::context::CoreContext;
use crate::node::cores::context::remote::Remote;
use crate::node::cores::message::peer_requests::PeerRequests;
use crate::node::cores::message::{NodeEvent, PeerMessage, Target};
use crate::request::Alarms;

pub(crate) struct Services {
    pub local: Rc<LocalMember>,
    pub roster: Rc<Roster>,
    pub sender: Rc<Sender>,
    requests: Rc<PeerRequests>,
    joining: Rc<Joining>,
    pub leadership: Rc<Leadership>,
    epochs: Rc<Epochs>,
    pub compactions: Rc<Compactions>,
    pub checkpoints: Rc<Checkpoints>,
    fetcher: Rc<Fetcher>,
    hash_checks: Rc<HashChecks>,
    full_members: FullMembers,
    witnessing: Rc<Witnessing>,
}

impl Services {
    /// `contacts` are the members at the time this one joined, if it has not caught up since.
    pub fn new(
        local: LocalMember,
        checkpoints: CheckpointState,
        contacts: BTreeMap<MemberId, Peer>,
        fetched: Option<Fetched>,
    ) -> Self {
        let local = Rc::new(local);
        let requests = Rc::new(PeerRequests::new(local.context.peers.clone(), local.run));
        let roster = Rc::new(Roster::new(&local, contacts));
        let compactions = Rc::new(Compactions::new(&local));
        let leadership = Rc::new(Leadership::new(&local, &roster, &compactions));
        let checkpoints = Rc::new(Checkpoints::new(&local, checkpoints));
        let witnessing = Rc::new(Witnessing::new(&local));
        Self {
            full_members: FullMembers::new(&local, &leadership),
            sender: Rc::new(Sender::new(&local, &checkpoints)),
            joining: Rc::new(Joining::new(&local, &roster, &witnessing)),
            epochs: Rc::new(Epochs::new(&local, &leadership)),
            fetcher: Rc::new(Fetcher::new(&local, &checkpoints, &requests, fetched)),
            hash_checks: Rc::new(HashChecks::new(&local, &requests)),
            local,
            roster,
            requests,
            leadership,
            compactions,
            checkpoints,
            witnessing,
        }
    }

    /// The services, from any core.
    pub fn remote(context: &CoreContext) -> Remote<'_, Self> {
        Remote::new(&context.mailbox, CoreId(0), Target::Services)
    }

    /// Spawns the node-wide tasks, which run until the node stops.
    pub fn run(&self) {
        spawn(self.leadership.clone().run());
        self.witnessing.run();
        spawn(self.joining.clone().run());
        let leadership = self.leadership.clone();
        self.roster.run(async move |change| {
            leadership
                .serving_reign()?
                .reconfiguration
                .change(change)
                .await
        });
        spawn(auto_compaction::run(self.local.clone()));
        spawn(self.checkpoints.clone().run());
        Scrubber::spawn(&self.local, &self.checkpoints);
        self.hash_checks.run();
    }

    /// To be called periodically.
    pub fn poll_memory(&self) {
        let context = &self.local.context;
        context.memory.measure();
        self.full_members.poll();
        // The log will not get this member past its largest size, but a checkpoint may.
        if context.index_memory.is_exhausted()
            && let Some(leader) = context.other_leader()
        {
            self.fetcher.start(leader);
        }
    }

    /// Whether the leader has purged entries that this member lacks.
    pub fn needs_checkpoint(&self) -> bool {
        self.fetcher.is_needed()
    }

    /// Fails the requests that wait for the leader, once the node has stopped.
    pub fn stop(&self) {
        self.leadership.reign().inspect(|reign| reign.term.end());
    }

    /// Waits until this node has caught up with the cluster and can serve clients.
    pub async fn catch_up(&self) -> Result<(), Error> {
        let (local, context) = (&self.local, &self.local.context);
        self.wait_for_leader().await?;
        if local.about.is_marked_to_jump {
            let unmarked = markers::unmark(&local.disk, markers::JUMP).await;
            let unmarked = unmarked.map_err(Fault::into_fatal);
            unmarked.inspect_err(|error| context.stop(error))?;
        }
        self.roster.wait_published().await?;
        self.fetcher.discard_inherited().await;
        self.regrant_lost_leases().await?;
        // Another compaction may commit meanwhile. After `set_ready`, each is passed on as it does.
        let mut propagated = 0;
        while let compacted = { local.state.borrow().compacted }
            && compacted > propagated
        {
            self.compactions.propagate(compacted).await?;
            propagated = compacted;
        }
        self.roster.log_membership();
        context
            .alarms
            .publish(&local.state.borrow().alarms, context.member);
        context.status.set_ready();
        context.metas.iter().for_each(|it| it.log_active_alarms());
        self.witnessing.write_before_serving().await?;
        self.checkpoints.prepare_for_clients().await;
        self.hash_checks.check_before_serving().await
    }

    async fn wait_for_leader(&self) -> Result<(), Error> {
        let context = &self.local.context;
        while let Err(error) = self.local.shards.confirmation.revision().await {
            context.check_running()?;
            if context.is_alone() {
                let is_open = || context.order.is_open().then_some(());
                let open = pin!(context.leader_changed.until(is_open));
                // The single-member configuration may be stale after a restart, with another member
                // now leading.
                let others = pin!(context.member_view.wait_for_others());
                select(select(open, others), pin!(context.wait_stopped())).await;
            } else if context.index_memory.is_full() && context.status.leader().is_some() {
                tracing::warn!(remedy = REMEDY, "waiting for the memory to catch up");
            } else if let Some(needed_bytes) = self.fetcher.lacked_space() {
                tracing::warn!(
                    needed_bytes,
                    remedy = "the copy needs this much free space beside this member's data: \
                              enlarge the volume, or set the data aside and rejoin",
                    "waiting for disk space to copy another member's data"
                );
            } else if context.other_leader().is_some() {
                let is_copying = context.counts.is_installing.get();
                tracing::warn!(is_copying, "waiting to catch up with the leader");
            } else {
                tracing::warn!(
                    %error,
                    peer_urls = ?self.local.about.peer.peer_urls,
                    remedy = "start a majority of the voters and check that they reach \
                              each other's peer URLs; members that lost their data \
                              cannot vote, so if a majority did, use \
                              --force-new-cluster or restore from a snapshot",
                    "waiting for a quorum"
                );
            }
        }
        Ok(())
    }

    /// A forced member may have a put, but not the grant of its lease, which is in another log. The
    /// key would never expire.
    async fn regrant_lost_leases(&self) -> Result<(), Error> {
        let (local, context) = (&self.local, &self.local.context);
        if !context.is_alone() || !context.members().was_forced() {
            return Ok(());
        }
        let attached = local.shards.attached_leases().await?;
        let mut lost = BTreeSet::from_iter(attached.into_iter().flatten());
        lost.retain(|id| !local.has_lease(*id));
        let reign = self.leadership.open_reign()?;
        let ttl_s = UNKNOWN_LEASE_TTL_S;
        let grant = |id: i64| {
            tracing::warn!(
                lease = format!("{id:x}"),
                ttl_s,
                "granting a lost lease again"
            );
            reign.leases.commit_grant(id, ttl_s, None)
        };
        if let Err(error) = try_join_all(lost.into_iter().map(grant)).await {
            tracing::warn!(%error, "failed to grant the lost leases; the next start tries again");
        }
        context.check_running()
    }

    pub fn on_event(&self, event: NodeEvent) {
        match event {
            NodeEvent::Waits { shard, wait } => self.epochs.on_wait(shard, wait),
            NodeEvent::Stalled {
                shard,
                reign,
                stall,
            } => {
                let current = self.leadership.reign();
                if let Some(reign) = current.filter(|it| it.term.number == reign) {
                    reign.on_stall(shard, stall);
                }
            }
            NodeEvent::Compacted(revision) => self.compactions.on_commit(revision),
            NodeEvent::NoSpace => {
                if let Ok(reign) = self.leadership.serving_reign() {
                    spawn(async move { drop(reign.alarms.raise_own_no_space().await) });
                }
            }
            NodeEvent::MemoryFull => self.full_members.report(),
            NodeEvent::Outrun(member) => self.full_members.on_outrun(member),
            NodeEvent::Drafted(urgency) => self.witnessing.on_drafted(urgency),
            NodeEvent::Diverged(member) => self.witnessing.on_diverged(member),
            NodeEvent::Abdicate => {
                self.leadership.reign().inspect(|it| it.transfer.abdicate());
            }
        }
    }

    /// Handles a message from another member that is not for a group.
    pub fn receive(&self, from: MemberId, message: PeerMessage) {
        let reign = || self.leadership.open_reign().into_iter();
        match message {
            PeerMessage::AskBegun => self.joining.reply_to_query(from),
            PeerMessage::Begun(reply) => self.joining.on_reply(from, reply),
            PeerMessage::AskAdmission { run } => {
                reign().for_each(|reign| reign.admissions.admit(from, run));
            }
            PeerMessage::Admission { run, barriers } => self.joining.on_admission(run, barriers),
            PeerMessage::WentBack { process } => self.witnessing.on_went_back(from, process),
            PeerMessage::CloseWrites { token, through } => {
                reign().for_each(|reign| closing::answer(&reign.term, from, token, through));
            }
            PeerMessage::LacksMemory => self.full_members.on_report(from),
            PeerMessage::AskMembers => self.roster.send_members(from),
            PeerMessage::Member(peer) => {
                reign().for_each(|reign| reign.reconfiguration.on_published(from, &peer));
            }
            PeerMessage::Members(members) => self.roster.on_members_received(*members),
            PeerMessage::ReadRevision { .. } | PeerMessage::Revision { .. } => {
                self.local.shards.confirmation.receive(from, message);
            }
            PeerMessage::CheckpointPart { token, .. } | PeerMessage::CheckpointSent { token } => {
                self.fetcher.note_reply();
                self.requests.answer(token, message);
            }
            PeerMessage::CheckpointBusy => self.fetcher.note_reply(),
            // A member with a new data directory must pass the join check before it copies data.
            PeerMessage::NeedsCheckpoint if self.joining.may_follow() => {
                self.fetcher.on_offer(from)
            }
            PeerMessage::ReadCheckpoint {
                token,
                generation,
                file,
                offset,
            } => self.sender.send(from, token, generation, file, offset),
            PeerMessage::CheckpointEnded { token, outcome } => {
                self.sender.end(from, token, outcome);
            }
            PeerMessage::Digest(token, message) => self.hash_checks.receive(from, token, message),
            PeerMessage::NeedsCheckpoint
            | PeerMessage::Log(..)
            | PeerMessage::Repair(..)
            | PeerMessage::Standing(_) => {}
        }
    }

    /// The active alarms, with those of full members.
    pub fn alarms(&self) -> Alarms {
        let mut alarms = BTreeSet::from_iter(self.local.state.borrow().visible_alarms());
        alarms.extend(self.full_members.alarms());
        Alarms::from_iter(alarms)
    }
}
