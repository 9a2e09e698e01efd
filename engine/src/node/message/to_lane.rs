//! What a shard sends to the core that writes its WAL lane, and what comes back.

use bytes::Bytes;

use crate::format::manifest::LogEnd;
use crate::group::lane_access::Place;
use crate::ids::ShardId;
use crate::wal::{FrameHead, Lsn, WalError};

/// A frame of a shard on another core. It is answered with [`Appended`].
#[derive(Debug)]
pub struct Append {
    pub shard: ShardId,
    /// Chosen by the shard and echoed in the answer.
    pub token: usize,
    pub head: FrameHead,
    pub payload: Bytes,
}

/// A frame is durable, or has failed.
#[derive(Debug)]
pub struct Appended {
    pub shard: ShardId,
    pub token: usize,
    pub place: Result<Place, WalError>,
}

/// Asks how far the lane has come.
#[derive(Clone, Debug)]
pub struct SurveyLane;

#[derive(Clone, Debug)]
pub struct LaneSurvey {
    /// The last durable frame.
    pub end: LogEnd,
    /// The LSN that the next frame will get.
    pub next: Lsn,
    /// Earlier frames need not be kept for lagging members.
    pub kept_from: Lsn,
    /// Whether the lane's files take much more space than its frames need.
    pub has_excess: bool,
}

/// Writes a group's vote and purge point again. Replies when they and all frames before them are
/// durable. It does not wait for space, because freeing any depends on it.
#[derive(Clone, Debug)]
pub struct Restate(pub Vec<(FrameHead, Bytes)>);

/// Releases the frames below this one. Replies once their files are gone.
#[derive(Clone, Debug)]
pub struct ReleaseLog(pub Lsn);
