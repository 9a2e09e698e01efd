//! Replication messages between the replicas of one group. Any message may be lost.

use raft::{Ack, Position, Window};

use crate::group::types::Entry;

/// A replication message. The receiver ignores it unless `term` equals its own current term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogMessage {
    /// An election winner requests the entries after `end`, which it is missing.
    Fetch {
        term: u64,
        /// The end of the winner's log.
        end: Position,
    },
    /// Like Raft's AppendEntries. Without entries, it is a probe or only carries the commit index.
    Entries {
        term: u64,
        /// The position that the entries follow, and the number of committed entries.
        window: Window,
        entries: Vec<Entry>,
    },
    /// Acknowledges entries that are durable on the sender.
    Has { term: u64, had: Ack },
    /// Rejects entries because the logs do not match at the position that they follow.
    Apart {
        term: u64,
        /// The log length that the rejected entries were to follow; 0 if none were received.
        after: u64,
        /// The last position of the sender's log at which the logs may match.
        retry: Position,
    },
}
