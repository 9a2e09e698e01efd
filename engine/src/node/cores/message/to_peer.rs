//! Messages between cluster members. Any message may be lost.

use bytes::Bytes;

use super::checks::{DigestMessage, RepairMessage};
use crate::format::manifest::ShardImage;
use crate::format::standing::Standing;
use crate::group::message::{Head, LogMessage};
use crate::group::types::{LogId, Members, Peer};
use crate::ids::ShardId;
use crate::mvcc::{checkpoint, pages};
use crate::node::cores::transfers::Outcome;
use crate::request::origin::Origin;

/// A file of a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CheckpointFile {
    Manifest,
    /// A shard's key index.
    Index(ShardId),
    /// A shard's page file, by file number.
    Pages(ShardId, u32),
}

/// A message from one member to another. It is handled on the core of [`PeerMessage::shard`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PeerMessage {
    /// For a shard's Raft group, handled by the core that owns it.
    Log(ShardId, LogMessage),
    /// Part of a hash check, with a token that the reply echoes.
    Digest(u64, DigestMessage),
    /// Part of the repair of a shard's pages, with a token that the reply echoes.
    Repair(ShardId, u64, RepairMessage),
    /// The sender's attributes, for the leader to append to the log.
    Member(Box<Peer>),
    /// The membership, sent to a member that missed the last change or was removed.
    Members(Box<Members>),
    /// Requests the membership because the sender is not hearing from a leader.
    AskMembers,
    /// What the sender is. Handled on whichever core receives it.
    Standing(Box<Standing>),
    /// The sender has known a later state of the receiver's store than `process` runs on.
    WentBack { process: u64 },
    /// The sender's index is at its memory limit.
    LacksMemory,
    /// Requests the leader's settled revision. The leader confirms its leadership before replying.
    ReadRevision {
        /// The shard whose group confirms it.
        shard: ShardId,
        /// Chosen by the sender and echoed in the reply.
        token: u64,
        /// The term of that group in which the sender follows the receiver, if it vouches for that.
        term: Option<u64>,
    },
    /// Has the leader of this write's epoch refuse it, and the sender's earlier ones, if they have
    /// not run yet.
    CloseWrites {
        /// Chosen by the sender and echoed in the reply.
        token: u64,
        through: Origin,
    },
    /// Reply to `ReadRevision` and `CloseWrites`.
    Revision {
        shard: ShardId,
        /// The request's token.
        token: u64,
        /// The leader's settled revision, or 0 if a shard above 0 could not confirm it.
        revision: i64,
        /// A committed entry of group 0 after which no change without a revision is committed.
        index: u64,
    },
    /// Asks whether the cluster has started.
    AskBegun,
    /// Reply to `AskBegun`.
    Begun(JoinReply),
    /// The sender has a new data directory, and asks the leader to let it follow.
    AskAdmission {
        /// Id of the sending process, echoed in the reply.
        run: u64,
    },
    /// Reply to `AskAdmission`.
    Admission {
        run: u64,
        /// For each log, an entry that was appended after the request and is committed.
        barriers: Vec<LogId>,
    },
    /// The receiver needs entries that the sender has only in its checkpoint.
    NeedsCheckpoint,
    /// Requests a part of the receiver's checkpoint.
    ReadCheckpoint {
        /// Chosen by the sender and echoed in the reply.
        token: u64,
        /// Checkpoint generation. Ignored for the first part of the manifest.
        generation: u64,
        file: CheckpointFile,
        /// Byte offset of the part in the file.
        offset: u64,
    },
    /// The sender has stopped reading the receiver's checkpoint. Only metrics depend on this.
    CheckpointEnded {
        /// Chosen by the sender and echoed in the reply, which only a completed copy gets.
        token: u64,
        outcome: Outcome,
    },
    /// Reply to a repeated `ReadCheckpoint` whose part is not ready yet.
    CheckpointBusy,
    /// Reply to a repeated `ReadCheckpoint` whose part was sent. It travels behind the part, so if
    /// the request is still open when it arrives, the part was lost.
    CheckpointSent {
        /// The request's token.
        token: u64,
    },
    /// Reply to `ReadCheckpoint` and, without contents, to `CheckpointEnded`.
    CheckpointPart {
        /// The request's token.
        token: u64,
        /// The checkpoint's generation, or 0 if the requested one is no longer current or readable.
        generation: u64,
        /// Id of the sending process, chosen at startup. Files are append-only within one process,
        /// but a restart may install another member's files under the same names.
        run: u64,
        /// File contents from the requested offset, up to the part size.
        bytes: Bytes,
    },
}

impl PeerMessage {
    /// A leader heartbeat for `term` whose acknowledgment confirms no reads.
    pub fn heartbeat(term: u64) -> Self {
        let head = Head {
            term,
            ..Head::default()
        };
        Self::Log(ShardId(0), LogMessage::Heartbeat { token: 0, head })
    }

    /// The shard whose core handles the message.
    pub fn shard(&self) -> ShardId {
        match self {
            Self::Log(shard, _)
            | Self::Repair(shard, ..)
            | Self::ReadRevision { shard, .. }
            | Self::Revision { shard, .. } => *shard,
            _ => ShardId(0),
        }
    }

    /// Whether this is a small message that must not queue behind log entries.
    pub fn is_urgent(&self) -> bool {
        match self {
            Self::Log(_, message) => message.is_urgent(),
            Self::ReadRevision { .. } | Self::CloseWrites { .. } | Self::Revision { .. } => true,
            Self::Standing(_) | Self::WentBack { .. } => true,
            _ => false,
        }
    }

    /// The leader's term if this is a heartbeat of group 0.
    pub fn heartbeat_term(&self) -> Option<u64> {
        match self {
            Self::Log(ShardId(0), LogMessage::Heartbeat { head, .. }) => Some(head.term),
            _ => None,
        }
    }
}

/// What a member knows of the cluster and of a member that joins with a new data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JoinReply {
    /// The cluster has had a leader.
    pub has_begun: bool,
    /// The joining member has served clients before.
    pub has_served: bool,
}

impl CheckpointFile {
    /// The file's path in a checkpoint of `shards`, relative to the disk root.
    pub(crate) fn path(self, shards: &[ShardImage]) -> String {
        match self {
            Self::Manifest => checkpoint::manifest_path(),
            Self::Index(shard) => {
                let image = shards.get(usize::from(shard.0));
                checkpoint::index_path(image.map_or(0, ShardImage::file_generation), shard)
            }
            Self::Pages(shard, number) => pages::path(shard, number),
        }
    }
}
