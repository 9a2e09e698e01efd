//! Operators' requests and replies: members, alarms and hashes.

use crate::group::types::Peer;
use crate::ids::MemberId;

/// A membership change, validated by the leader.
#[derive(Clone, Debug)]
pub enum ChangeMembers {
    /// Adds a member.
    Add {
        /// An id that no current or former member has.
        member: MemberId,
        peer_urls: Vec<String>,
        /// Add it as a non-voting member.
        is_learner: bool,
    },
    /// Removes a member permanently.
    Remove(MemberId),
    /// Promotes a learner to voter.
    Promote(MemberId),
    /// Updates a member's peer URLs.
    Move {
        member: MemberId,
        peer_urls: Vec<String>,
    },
    /// Records the name, client URLs and level that a member has published.
    Describe(MemberId, Peer),
    /// Downgrades the cluster to this level ([`crate::level`]). 0 cancels the downgrade.
    Downgrade(u16),
}

/// Alarms as `(member, etcd alarm type)`.
pub type Alarms = Vec<(u64, u8)>;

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
