//! What a group needs from its shard.

use std::time::Duration;

use super::types::Vote;
use crate::error::Error;
use crate::format::rope::Rope;
use crate::group::message::LogMessage;
use crate::group::types::LogId;
use crate::ids::MemberId;

/// Callbacks from a group to the shard that owns it.
pub trait Owner: 'static {
    /// Applies a committed batch. Returns `false` if the shard cannot accept it yet; the shard then
    /// calls [`apply`](super::Group::apply) once it can.
    ///
    /// # Errors
    /// The batch is malformed or differs from what was proposed. The node must stop.
    fn apply(&self, at: LogId, batch: Rope) -> Result<bool, Error>;

    /// Called when an entry without a batch is applied.
    fn passed(&self, at: LogId);

    /// Whether this node votes. After losing its disk it does not, until it has regained every
    /// entry that it may have acknowledged.
    fn is_whole(&self) -> bool;

    /// Called with the replica's vote at its start, and with each new one before any member hears
    /// of it.
    fn voted(&self, vote: Vote);

    /// This node's term in group 0.
    fn node_term(&self) -> u64;

    /// Whether this node's latest vote in group 0 is for `member`.
    fn backs(&self, member: MemberId) -> bool;

    /// Called with the time that `member` has taken to answer a heartbeat.
    fn note_round_trip(&self, _member: MemberId, _took: Duration) {}

    /// The round trip to `member`, if it is known.
    fn round_trip(&self, _member: MemberId) -> Option<Duration> {
        None
    }

    /// Called when `member` needs entries that were purged after a checkpoint.
    fn needs_checkpoint(&self, member: MemberId);

    /// Sends a message to the same group of another member.
    fn send(&self, member: MemberId, message: LogMessage);

    /// Whether there is a large backlog of messages to `member`.
    fn is_congested(&self, member: MemberId) -> bool;

    /// The bytes that one of the group's queues may hold now; 0 if the memory is all but gone.
    fn memory_share(&self) -> usize;

    /// Whether nothing can commit without a member whose memory is full.
    fn is_quorum_full(&self) -> bool;

    /// Reports a fatal error. The node must stop.
    fn fail(&self, error: Error);
}
