//! The write-ahead log. Each lane is an append-only sequence of frames in segment files, with one
//! writer at a time. `group` appends and reads frames. The node recovers all lanes at startup and
//! releases the frames that a checkpoint covers.
//!
//! Segments are zero-filled once and then recycled by renaming, so a sync never has to write
//! metadata. Those that a lane needs beyond its usual number are only allocated. A lane's directory
//! contains:
//!
//! | name | contents |
//! |---|---|
//! | `<number>.seg` | a segment: begun if its header has this number, otherwise a spare |
//! | `new-<number>` | a file being zero-filled; discarded after a crash |
//!
//! Numbers only increase. A file is renamed to a later segment only once it is fully written and
//! synced, or all its frames are released. Renames and removals happen one at a time, oldest first,
//! each followed by a directory sync, so only a prefix can be missing after a crash. A segment's
//! header is written only once all earlier frames are durable ([`crate::format::segment`]).

mod batch;
mod bypass;
mod bypass_writer;
mod ends;
mod error;
mod extents;
mod frame_reader;
mod lane;
mod names;
mod reader;
mod recover;
mod remains;
mod room;
mod segment_files;
mod segments;
mod verify;
mod writer;

pub use bypass::FailedWrite;
pub use bypass_writer::{BypassWriter, Bypassed};
pub use ends::{check_begins, check_ends, check_store};
pub use error::WalError;
pub use extents::Extents;
pub use frame_reader::FrameReader;
pub use lane::{Lane, LaneStats, Observer, Stage};
pub use recover::{
    LaneImage, LaneTail, Recovered, TailSegment, any_lane, era_after, recover, recover_keeping,
    remove_lane, sync_lane,
};
pub use remains::{Gap, Remains, owner};
pub use room::Room;
pub use verify::verify;

pub use crate::format::frame::FrameHead;
pub use crate::format::identity::Identity;
use crate::ids::LaneId;
use crate::limits::{WAL_QUEUE_BYTES, WAL_SEGMENT_BYTES};

/// A frame's sequence number in its lane. Consecutive from 1; 0 means before the first frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Lsn(pub u64);

/// Where a frame's payload is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FrameLocation {
    pub lane: LaneId,
    /// Number of the segment in the lane.
    pub segment: u64,
    /// That of the segment's checksums.
    pub seed: u32,
    /// Byte offset of the payload in the segment.
    pub offset: u32,
    /// Payload length in bytes.
    pub len: u32,
}

/// Called once, in append order, when a frame is durable or has failed.
pub type Done = Box<dyn FnOnce(Result<(), WalError>)>;

/// A lane's settings, taken from the tuning profile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LaneOptions {
    /// Size of a segment file: a multiple of the block size, below 4 GiB.
    pub segment_bytes: u64,
    /// Whether to write with O_DSYNC instead of syncing after each round.
    pub durable_writes: bool,
    /// Whether a new segment is filled with zeros, which makes syncs cheaper, or only allocated.
    pub writes_zeros: bool,
    /// Files kept ready for the next segments, at least 1.
    pub spare_segments: usize,
    /// Released segments are recycled while the lane has fewer files than this, counting spares,
    /// and removed otherwise.
    pub keep_segments: usize,
    /// Limit on queued bytes, excluding writes in flight.
    pub queue_bytes: usize,
}

impl Default for LaneOptions {
    fn default() -> Self {
        Self {
            segment_bytes: WAL_SEGMENT_BYTES,
            durable_writes: true,
            writes_zeros: true,
            spare_segments: 2,
            keep_segments: 8,
            queue_bytes: WAL_QUEUE_BYTES,
        }
    }
}
