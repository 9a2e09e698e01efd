//! Per-core requests, node-wide requests handled by core 0, and their replies.

use std::sync::Arc;

use bytes::Bytes;

use crate::auth::{Accounts, Change};
use crate::group::types::{Members, Peer};
use crate::node::connection::ConnectionId;
use crate::node::cost::ReadCost;
use crate::node::shared::alarms::{ALARM_NO_SPACE, THIS_MEMBER};

/// Barrier: after replying, the core has handled the sender's earlier messages. It has also seen
/// the other cores' watch interest, and sends them events.
#[derive(Clone, Debug)]
pub struct InterestBarrier;

/// Drops the void changes above this revision at the end of an epoch. Nothing commits meanwhile.
#[derive(Clone, Debug)]
pub struct DropVoid(pub i64);

/// No further revision of this epoch can settle, so the shards pass over the rest.
#[derive(Clone, Debug)]
pub struct SkipVoid(pub u64);

/// Enters an epoch and resumes applying committed entries.
#[derive(Clone, Debug)]
pub struct EnterEpoch {
    pub epoch: u64,
    /// The last revision of the earlier epochs.
    pub settled: i64,
}

/// The leader has changed or was lost, or this node has started assigning revisions.
#[derive(Clone, Debug)]
pub struct NoteLeader;

/// Fails pending writes because this node has lost leadership.
#[derive(Clone, Debug)]
pub struct EndLeadership;

/// Replaces the core's view of the membership.
#[derive(Clone, Debug)]
pub struct UpdateMembers(pub Arc<Members>);

/// Cancels watchers below this newly compacted revision.
#[derive(Clone, Debug)]
pub struct NoteCompaction(pub i64);

/// Publishes the core's metrics.
#[derive(Clone, Debug)]
pub struct PublishCounts;

/// Acquires a permit for heavy work. The reply grants it.
#[derive(Clone, Debug)]
pub struct BeginHeavy {
    pub id: u64,
    pub connection: Option<ConnectionId>,
    pub cost: ReadCost,
    /// Memory that the request holds while waiting.
    pub request_bytes: usize,
}

/// Releases the permit with this id, or withdraws the request for it.
#[derive(Clone, Debug)]
pub struct EndHeavy(pub u64);

/// Revokes a lease and deletes its keys. Replies with the revision of the deletion.
#[derive(Clone, Debug)]
pub struct RevokeLease {
    pub id: i64,
    /// Version of the accounts that authorized the request, or 0 if it was not checked.
    pub stamp: u64,
    /// The sorted keys that the caller is authorized to delete. `None` allows any.
    pub keys: Option<Vec<Bytes>>,
}

impl RevokeLease {
    /// An internal revoke, exempt from authorization.
    pub fn by_node(id: i64) -> Self {
        Self {
            id,
            stamp: 0,
            keys: None,
        }
    }
}

/// Changes users or roles.
#[derive(Clone, Debug)]
pub struct ChangeAccounts {
    pub change: Change,
    /// The caller, if it has credentials.
    pub user: Option<Arc<str>>,
}

/// Logs in a user whose password has been verified. Replies with the token.
#[derive(Clone, Debug)]
pub struct LogInUser {
    pub user: String,
    /// The hash that the password matched.
    pub password: Vec<u8>,
}

/// Grants a lease.
#[derive(Clone, Debug)]
pub struct GrantLease {
    /// Requested id, or 0 to let the server pick one.
    pub id: i64,
    /// TTL in seconds.
    pub ttl_s: i64,
}

/// Renews leases, once the leader is confirmed. Replies with their TTLs, 0 for a missing one.
#[derive(Clone, Debug)]
pub struct RenewLeases(pub Vec<i64>);

/// Gets the remaining TTL of the lease with this id.
#[derive(Clone, Debug)]
pub struct LeaseTimeLeft(pub i64);

/// The reply to a lease request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Lease {
    /// The store's revision.
    pub revision: i64,
    pub id: i64,
    /// Granted, renewed or remaining TTL in seconds. For a missing lease it is 0 (renewal) or -1
    /// (TTL query).
    pub ttl_s: i64,
    /// Originally granted TTL in seconds.
    pub granted_s: i64,
    /// Attached keys, if requested.
    pub keys: Vec<Bytes>,
}

impl Lease {
    /// A reply that lists no keys.
    pub(crate) fn new(revision: i64, id: i64, ttl_s: i64, granted_s: i64) -> Self {
        Self {
            revision,
            id,
            ttl_s,
            granted_s,
            keys: Vec::new(),
        }
    }
}

/// Lists all lease ids.
#[derive(Clone, Debug)]
pub struct ListLeases;

/// Compacts the history. Replies with the store's revision.
#[derive(Clone, Debug)]
pub struct CompactHistory {
    /// The compaction revision.
    pub revision: i64,
    /// Wait for the sweep.
    pub physical: bool,
}

/// Raises or clears alarms. Replies with those affected.
#[derive(Clone, Debug)]
pub struct SetAlarm {
    /// Member id. When clearing, 0 matches all.
    pub member: u64,
    /// etcd's alarm type. When clearing, 0 matches all.
    pub kind: u8,
    /// True to raise, false to clear.
    pub on: bool,
}

impl SetAlarm {
    /// Raises NOSPACE for this member.
    pub(crate) const OWN_NO_SPACE: Self = Self {
        member: THIS_MEMBER,
        kind: ALARM_NO_SPACE,
        on: true,
    };
}

/// Waits until the changes without a revision that the leader has proposed are committed. Replies
/// with a revision by which they and all writes so far take effect.
#[derive(Clone, Debug)]
pub struct WaitForProposals;

/// Lists the active alarms.
#[derive(Clone, Debug)]
pub struct ListAlarms;

/// Alarms as `(member, etcd alarm type)`.
pub type Alarms = Vec<(u64, u8)>;

/// Gets group 0's Raft state.
#[derive(Clone, Debug)]
pub struct ReadGroupStatus;

/// State of a Raft group.
#[derive(Clone, Copy, Debug, Default)]
pub struct GroupStatus {
    /// The leader's member id, or 0 if there is none.
    pub leader: u64,
    pub term: u64,
    /// Last committed index.
    pub committed: u64,
    /// Last applied index.
    pub applied: u64,
}

/// Gets the cached hash of the compaction at this revision, if any.
#[derive(Clone, Debug)]
pub struct HashOfCompaction(pub i64);

/// A hash of the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HashKv {
    /// The store's revision.
    pub revision: i64,
    /// etcd's CRC-32C.
    pub hash: u32,
    /// The compaction revision when the hash was computed.
    pub compact_revision: i64,
    /// The revision hashed.
    pub hash_revision: i64,
}

/// Gets the membership from group 0.
#[derive(Clone, Debug)]
pub struct ReadMembers;

/// A membership change, validated by the leader. The reply is the resulting membership.
#[derive(Clone, Debug)]
pub enum ChangeMembers {
    /// Adds a member.
    Add {
        /// An id that no current or former member has.
        member: u64,
        peer_urls: Vec<String>,
        /// Add it as a non-voting member.
        is_learner: bool,
    },
    /// Removes a member permanently.
    Remove(u64),
    /// Promotes a learner to voter.
    Promote(u64),
    /// Updates a member's peer URLs.
    Move { member: u64, peer_urls: Vec<String> },
    /// Records the name, client URLs and level that a member has published.
    Describe(u64, Peer),
    /// Downgrades the cluster to this level ([`crate::level`]). 0 cancels the downgrade.
    Downgrade(u16),
}

/// Transfers leadership.
#[derive(Clone, Debug)]
pub struct TransferLeadership {
    /// Target member, or 0 for the one with the most complete logs.
    pub to: u64,
}

/// Gets a snapshot of the node-wide state at one revision.
#[derive(Clone, Debug)]
pub struct ReadNodeState;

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

/// Writes a checkpoint immediately.
#[derive(Clone, Debug)]
pub struct MakeCheckpoint;

/// Finishes rewriting pages, then writes a checkpoint.
#[derive(Clone, Debug)]
pub struct DefragmentNode;
