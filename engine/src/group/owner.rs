//! What a group needs from its shard.

use bytes::Bytes;

use crate::error::Error;
use crate::group::message::LogMessage;
use crate::group::types::{LogId, Members};

/// Callbacks from a group to the shard that owns it.
pub trait Owner: 'static {
    /// Builds the first entry that this node writes as the leader of `term`.
    fn fence(&self, term: u64) -> Bytes;

    /// Applies a committed batch. Returns `false` if the shard cannot accept it yet; the shard then
    /// calls [`apply`](super::Group::apply) once it can.
    ///
    /// # Errors
    /// The batch is malformed or differs from what was proposed. The node must stop.
    fn apply(&self, at: LogId, batch: Bytes) -> Result<bool, Error>;

    /// Called when an entry without a batch is applied.
    fn passed(&self, at: LogId);

    /// Whether this node counts toward a quorum. After losing its disk it does not, until it has
    /// regained every entry that it may have acknowledged.
    fn counts(&self) -> bool;

    /// Called when an entry is still not durable locally long after the others committed it.
    fn on_slow_disk(&self);

    /// Called when `member` needs entries that were purged after a checkpoint.
    fn needs_checkpoint(&self, member: u64);

    /// Called when a membership entry is appended, whether or not it is committed.
    fn members_logged(&self, members: &Members);

    /// Called with the committed membership when it changes.
    fn members_committed(&self, members: &Members);

    /// Sends a message to the same group of another member.
    fn send(&self, member: u64, message: LogMessage);

    /// Whether there is a large backlog of messages to `member`.
    fn is_congested(&self, member: u64) -> bool;

    /// Reports a fatal error. The node must stop.
    fn fail(&self, error: Error);
}
