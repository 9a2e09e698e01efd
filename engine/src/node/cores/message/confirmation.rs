//! What cores and members tell each other to confirm the leader (protocol.md, rule 9).

use crate::ids::{MemberId, ShardId};

/// How far a leader has come. A member that has reached it shows all that was acknowledged by then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Position {
    /// The settled revision.
    pub revision: i64,
    /// A committed entry of log 0 after which no change without a revision is committed.
    pub index: u64,
}

/// A member's word that it still followed the leader after its client's call had arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vouch {
    pub member: MemberId,
    /// The shard whose group `term` belongs to.
    pub shard: ShardId,
    pub term: u64,
}

/// Gets the leader's position, confirmed after this request or by a vouch for a shard of the core.
#[derive(Clone, Debug)]
pub struct ConfirmLeader(pub Option<Vouch>);

/// Gets this member's vouch for a leader, from a core with shards.
#[derive(Clone, Debug)]
pub struct VouchFor(pub MemberId);

/// Waits until core 0 has applied the changes without a revision up to a position.
#[derive(Clone, Debug)]
pub struct ReachPosition(pub Position);
