//! Checkpoint transfer, the equivalent of Raft's InstallSnapshot, for a member that needs entries
//! no log retains:
//!
//! 1. The peer that no longer has the entries sends `PeerMessage::NeedsCheckpoint`.
//! 2. Core 0 copies the peer's checkpoint file by file, next to the local one. The peer
//!    keeps running and defers new checkpoints unless its log grows too long or it needs disk
//!    space. If it does write one, only the difference is copied. Every file records its owner, so
//!    `files` verifies and rewrites each. No file is needed if the local checkpoint has all the
//!    peer's revisions. `fetched` carries the progress over a restart.
//! 3. `merge` makes one manifest of the two, which covers what either did.
//! 4. The node stops with [`Error::Replaced`](crate::error::Error::Replaced) and is restarted.
//!    Startup renames the files (`adopt`) before reading anything.
//!
//! The member keeps its own log, so no vote or acknowledged entry is lost.

use std::time::Duration;

pub(crate) mod adopt;
pub(crate) mod error;
pub(crate) mod fetched;
pub(crate) mod files;
pub(crate) mod merge;

/// How long new checkpoints are deferred after the receiver's last progress. It restarts after the
/// copy and then needs the log that follows this checkpoint, until it has caught up.
pub(crate) const HELD: Duration = Duration::from_secs(30);

/// Size of one transferred part. Entries queue behind each on the connection.
pub(crate) const PART_BYTES: usize = 256 << 10;
