//! Our types in openraft's terms, and its configuration.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use openraft::entry::{RaftEntry, RaftPayload};
use openraft::impls::{BoxedErrorSource, ChangeMembers, InlineBatch, OneshotResponder};
use openraft::vote::{LeaderIdCompare, RaftLeaderId};
use openraft::{Config, RaftTypeConfig, SnapshotPolicy, StepDownPolicy};

use super::types::{Entry, LogId, Members, Payload, Peer, Timing, Vote};
use crate::env::raft_runtime::RaftRuntime;
use crate::format::rope::Rope;
use crate::ids::{GroupId, MemberId};

/// The lease of a leader in the groups above 0, which have no heartbeats to renew it.
const TEN_YEARS_MS: u64 = 10 * 365 * 86_400_000;

/// Election timeouts for which a vote in a group above 0 is asked for.
const VOTE_TIMEOUTS: u64 = 16;

/// Requests that may wait for a group's main task.
pub(super) const REQUESTS_MAX: usize = 1024;

/// Whom a member votes for to enter a term without a candidate. No member has this id.
pub(crate) const NOBODY: MemberId = MemberId(0);

/// openraft's type configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Types;

impl RaftTypeConfig for Types {
    type D = Batch;
    type R = ();
    type NodeId = MemberId;
    type Node = ();
    type Term = u64;
    type LeaderId = Vote;
    type Vote = Ballot;
    type Membership = RaftMembership;
    type MembershipEdit = ChangeMembers<MemberId, ()>;
    type Payload = Payload;
    type Entry = Entry;
    type AsyncRuntime = RaftRuntime;
    type Responder<T: 'static> = OneshotResponder<Self, T>;
    type Batch<T: 'static> = InlineBatch<T>;
    type ErrorSource = BoxedErrorSource;
}

/// A member's vote, and whether that candidate is known to have won.
pub type Ballot = openraft::Vote<Vote>;

pub(super) type RaftLogId = openraft::LogId<u64>;
pub(super) type RaftMembership = openraft::Membership<MemberId, ()>;

/// An encoded batch of effects.
#[derive(Clone, Debug)]
pub struct Batch(pub Rope);

/// The configuration of `group`. openraft's timers are off: core 0 times the heartbeats and
/// elections of group 0, and the other groups have neither.
pub(super) fn config(group: GroupId, timing: Timing) -> Arc<Config> {
    // Voters refuse candidates for this long after a heartbeat. It ends before any timer does.
    let lease = timing
        .election_ms
        .saturating_sub(timing.heartbeat_ms)
        .max(3);
    // Other groups have no lease, and `takeover` decides how long it waits for a vote.
    let (vote_limit, lease_limit) = match group.0 {
        0 => (lease - 1, lease),
        _ => (VOTE_TIMEOUTS * lease, TEN_YEARS_MS),
    };
    Arc::new(Config {
        // With the timers off, these two limit how long a heartbeat and a vote may take.
        heartbeat_interval: lease - 2,
        election_timeout_min: vote_limit,
        election_timeout_max: lease_limit,
        enable_tick: false,
        enable_heartbeat: false,
        enable_elect: false,
        // A restarted leader would campaign at once, in every group.
        enable_leader_restore: Some(false),
        // A follower may come back with less than it had. Rule 12 makes that safe.
        allow_log_reversion: Some(true),
        removed_leader_step_down: StepDownPolicy::Never,
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        api_channel_size: Some(2 * REQUESTS_MAX as u64),
        ..Config::default()
    })
}

impl From<LogId> for RaftLogId {
    fn from(id: LogId) -> Self {
        Self::new(id.term, id.index)
    }
}

impl From<RaftLogId> for LogId {
    fn from(id: RaftLogId) -> Self {
        let (term, index) = (id.leader_id, id.index);
        Self { term, index }
    }
}

impl From<&Members> for RaftMembership {
    fn from(members: &Members) -> Self {
        Self::new_with_defaults(members.voters.clone(), members.peers.keys().copied())
    }
}

impl RaftLeaderId for Vote {
    type Term = u64;
    type NodeId = MemberId;
    /// A term has one leader, so the term names it.
    type Committed = u64;

    fn new(term: u64, member: MemberId) -> Self {
        Self { term, member }
    }

    fn term(&self) -> u64 {
        self.term
    }

    fn node_id(&self) -> &MemberId {
        &self.member
    }

    fn to_committed(&self) -> u64 {
        self.term
    }
}

/// Votes for different members in one term have no order, so neither replaces the other.
impl PartialOrd for Vote {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        LeaderIdCompare::std(self, other)
    }
}

impl PartialEq<u64> for Vote {
    fn eq(&self, _: &u64) -> bool {
        false
    }
}

/// A candidate ranks below the leader of its term.
impl PartialOrd<u64> for Vote {
    fn partial_cmp(&self, leader: &u64) -> Option<Ordering> {
        Some(self.term.cmp(leader).then(Ordering::Less))
    }
}

impl RaftPayload for Payload {
    type D = Batch;
    type Membership = RaftMembership;

    fn blank() -> Self {
        Self::Blank
    }

    fn with_normal(self, batch: Batch) -> Self {
        Self::Batch(batch.0)
    }

    /// Keeps the members' attributes if the payload already describes `membership`.
    fn with_membership(self, membership: RaftMembership) -> Self {
        if self.get_membership().as_ref() == Some(&membership) {
            return self;
        }
        let ids: BTreeSet<MemberId> = membership.nodes().map(|(id, ())| *id).collect();
        Self::Members(Arc::new(Members {
            voters: membership.get_joint_config().clone(),
            peers: ids.into_iter().map(|id| (id, Peer::default())).collect(),
            ..Members::default()
        }))
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        match self {
            Self::Members(members) => Some(members.as_ref().into()),
            Self::Blank | Self::Batch(_) => None,
        }
    }
}

impl RaftEntry for Entry {
    type CommittedLeaderId = u64;
    type Payload = Payload;

    fn new(id: RaftLogId, payload: Payload) -> Self {
        let id = id.into();
        Self { id, payload }
    }

    fn log_id_parts(&self) -> (&u64, u64) {
        (&self.id.term, self.id.index)
    }

    fn get_membership(&self) -> Option<RaftMembership> {
        self.payload.get_membership()
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "batch of {} bytes", self.0.len())
    }
}

impl fmt::Display for Payload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Blank => f.write_str("blank"),
            Self::Batch(batch) => Batch(batch.clone()).fmt(f),
            Self::Members(members) => write!(f, "voters {:x?}", members.voters),
        }
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.id, self.payload)
    }
}

impl fmt::Display for Vote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:x} in term {}", self.member, self.term)
    }
}
