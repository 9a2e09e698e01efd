//! What a shard sends to the core that writes its WAL lane, and what comes back.

use crate::format::rope::Rope;
use crate::group::lane_access::Place;
use crate::ids::ShardId;
use crate::wal::{FrameHead, WalError};

/// A frame of a shard on another core. It is answered with [`Appended`].
#[derive(Debug)]
pub struct Append {
    pub shard: ShardId,
    /// Chosen by the shard and echoed in the answer.
    pub token: usize,
    pub head: FrameHead,
    pub payload: Rope,
}

/// A frame is durable, or has failed.
#[derive(Debug)]
pub struct Appended {
    pub shard: ShardId,
    pub token: usize,
    pub place: Result<Place, WalError>,
}
