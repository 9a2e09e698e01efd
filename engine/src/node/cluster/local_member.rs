//! What all of core 0's services need of this member: its identity, its shards, group 0, and the
//! state that group 0 replicates. Nothing here decides anything.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;

use crate::auth::Accounts;
use crate::env::Disk;
use crate::env::raft_runtime::Instant;
use crate::group::Group;
use crate::group::types::{Members, Membership, Peer};
use crate::ids::{LeaseId, MemberId};
use crate::node::cores::context::state::NodeState;
use crate::node::cores::context::{CoreContext, counts};
use crate::node::cores::message::PeerMessage;
use crate::node::execution::shards::Shards;
use crate::node::execution::write::participant::Participant;
use crate::node::options::{About, Limits};
use crate::node::shard::Shard;
use crate::request::Alarms;

/// State of a Raft group.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupStatus {
    pub leader: Option<MemberId>,
    pub term: u64,
    /// Last committed index.
    pub committed: u64,
    /// Last applied index.
    pub applied: u64,
}

/// Core 0's state at the revision of a dump.
#[derive(Clone, Debug, Default)]
pub struct NodeSnapshot {
    /// The settled revision.
    pub revision: i64,
    /// Lease ids with their granted TTLs in seconds.
    pub leases: Vec<(i64, i64)>,
    /// Active alarms.
    pub alarms: Alarms,
    /// Users and roles.
    pub accounts: Arc<Accounts>,
    /// State of group 0.
    pub group: GroupStatus,
    /// This member.
    pub member: Peer,
}

pub(crate) struct LocalMember {
    pub context: Rc<CoreContext>,
    pub shards: Rc<Shards>,
    pub participant: Rc<Participant>,
    pub about: About,
    pub disk: Disk,
    pub limits: Limits,
    /// Shard 0 and its group, which elects the node's leader and logs the membership.
    pub shard: Rc<Shard>,
    pub group: Group,
    /// Shared with the context, which applies shard 0's committed changes to it.
    pub state: Rc<RefCell<NodeState>>,
    /// A random number that tells this process from any other.
    pub run: u64,
}

impl LocalMember {
    /// Returns `None` on a core other than 0.
    pub fn new(participant: Rc<Participant>, about: About, limits: Limits) -> Option<Self> {
        let shards = participant.shards.clone();
        let shard = shards.get(shards.ids().next()?)?.clone();
        let context = shard.context.clone();
        let run = context.witness.draft().process;
        Some(Self {
            state: context.metas.as_ref()?.state.clone(),
            group: shard.group.clone(),
            disk: shard.disk.clone(),
            run,
            context,
            shards,
            participant,
            about,
            limits,
            shard,
        })
    }

    pub fn membership(&self) -> Membership {
        let membership = self.group.membership();
        membership.expect("group 0 starts with a membership")
    }

    pub fn is_sole_voter(&self) -> bool {
        self.membership().logged.is_sole_voter(self.about.member)
    }

    /// The members as clients see them.
    pub fn known_members(&self) -> Members {
        // A joint configuration that has committed always ends in the new one.
        let mut members = Members::clone(&self.membership().committed).completed();
        if let Some(own) = members.peers.get_mut(&self.about.member) {
            own.name.clone_from(&self.about.peer.name);
            own.client_urls.clone_from(&self.about.peer.client_urls);
            own.level = self.about.peer.level;
        }
        members
    }

    pub fn own_member(&self) -> Peer {
        let own = self.known_members().peers.remove(&self.about.member);
        own.unwrap_or_default()
    }

    /// The name of `member`, or an empty string if it is not known.
    pub fn member_name(&self, member: MemberId) -> String {
        if member == self.about.member {
            return self.about.peer.name.clone();
        }
        let members = self.context.members();
        let name = members.peers.get(&member).map(|peer| peer.name.clone());
        name.unwrap_or_default()
    }

    /// The other members that have caught up and have answered this one lately, as their leader.
    pub fn responsive_members(&self) -> BTreeSet<MemberId> {
        let since = Instant::current() - self.context.timing.election();
        self.group.followers().answered_since(since)
    }

    /// Whether this member was told to get its data from an existing cluster, not from a restore.
    pub fn joins_empty(&self) -> bool {
        self.about.joins_existing && !self.group.is_restored()
    }

    /// Sends `message` to every other member, and returns those.
    pub fn send_to_others(&self, message: &PeerMessage) -> BTreeSet<MemberId> {
        let mut others: BTreeSet<MemberId> = self.context.members().peers.keys().copied().collect();
        others.remove(&self.about.member);
        for other in &others {
            self.context.peers.send(*other, message.clone());
        }
        others
    }

    /// Tells all cores that the leader has changed, or has begun to assign revisions.
    pub fn notify_leader_change(&self) {
        self.shards
            .cores()
            .notify(|core| core.context.leader_changed.notify());
    }

    /// Logs and counts damage in a file other than a page file.
    pub fn report_damaged_file(&self, error: &dyn Display, is_replaced: bool) {
        counts::add(&self.context.counts.checks.damaged_files, 1);
        tracing::error!(%error, is_replaced, remedy = "check the device", "damaged file");
    }

    pub fn has_lease(&self, id: i64) -> bool {
        self.state.borrow().leases.contains(LeaseId(id))
    }

    pub fn lease_ids(&self) -> Vec<i64> {
        let ids = self.state.borrow().leases.list();
        ids.into_iter().map(|id| id.0).collect()
    }

    /// Captures the revision, leases and alarms atomically, without yielding.
    pub fn snapshot(&self) -> NodeSnapshot {
        let revision = self.context.settler.take_metas();
        let state = self.state.borrow();
        let granted = |id| Some((id, state.leases.remaining(LeaseId(id), 0)?.granted_s));
        NodeSnapshot {
            revision,
            leases: self.lease_ids().into_iter().filter_map(granted).collect(),
            alarms: state.visible_alarms().collect(),
            accounts: state.accounts.clone(),
            group: self.group_status(),
            member: self.own_member(),
        }
    }

    pub fn group_status(&self) -> GroupStatus {
        GroupStatus {
            leader: self.context.status.leader(),
            term: self.context.status.term(),
            committed: self.group.committed_index(),
            applied: self.group.status().1,
        }
    }
}
