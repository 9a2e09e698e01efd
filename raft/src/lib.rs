//! Raft for several logs that share one leader, without I/O, clock or threads.
//!
//! A store that uses all cores has one log per shard, and its single revision order requires one
//! node to lead them all. With an election per group, leadership would have to be moved to one node
//! after every failover. Here a node votes once for all its logs ([`Election`]), and the vote
//! carries the end of each log. For each log, the winner fetches missing entries from the most
//! up-to-date voter ([`Replica`]) and then replicates as in standard Raft. `docs/striped-log.md`
//! has the rationale and the proof.
//!
//! The caller owns disk, network and time: it executes the [`Action`]s and reports the results.

mod election;
mod members;
mod message;
mod progress;
mod replica;
mod terms;

pub use election::Election;
pub use members::Members;
pub use message::{Action, Message, Timing};
pub use replica::{Ack, Diverged, Offered, Purged, Replica, Window};
pub use terms::{Position, Terms};

/// The ID of a cluster member.
pub type NodeId = u64;

/// The size of a majority of `voters`.
pub fn quorum(voters: usize) -> usize {
    voters / 2 + 1
}
