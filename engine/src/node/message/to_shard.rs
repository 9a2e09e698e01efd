//! Shard requests other than puts, and their replies.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use crate::event::Event;
use crate::format::manifest::{GroupImage, LogEnd, ShardImage};
use crate::group::types::{LogId, Members};
use crate::ids::ShardMask;
use crate::keys::KeyRange;
use crate::mvcc::hash::HashParams;
use crate::mvcc::pages::HeldPages;
use crate::mvcc::read::Run;
use crate::node::connection::ConnectionId;
use crate::node::request::RangeRequest;
use crate::wal::Lsn;

/// Waits in line with the puts that backpressure holds back, for a write of this many bytes.
#[derive(Clone, Debug)]
pub struct WaitForRoom(pub usize);

/// A read of one key at a settled revision.
#[derive(Clone, Debug)]
pub struct GetInShard {
    pub request: RangeRequest,
    /// The revision to read at.
    pub at: i64,
}

/// The result of a [`GetInShard`].
#[derive(Debug)]
pub struct ShardRun {
    /// The key-value pairs.
    pub run: Run,
    /// Number of keys in the range, regardless of the limit.
    pub count: i64,
}

/// Estimates the cost of these reads.
#[derive(Clone, Debug)]
pub struct WeighReads {
    pub reads: Arc<[RangeRequest]>,
    /// How many shards are asked.
    pub shards: usize,
}

/// Estimates what each of these reads returns, at `current` unless it names a revision.
#[derive(Clone, Debug)]
pub struct MeasureReads {
    /// Each with the shards that may have its keys.
    pub reads: Arc<[(RangeRequest, ShardMask)]>,
    pub current: i64,
    /// How many shards are asked.
    pub shards: usize,
}

/// Makes this node the leader of the shard's group, and commits its fence. Replies `None` once the
/// shard has applied that, or with the member whose entries did not come in time.
#[derive(Clone, Debug)]
pub struct TakeLead {
    /// The term in which this node leads group 0.
    pub reign: u64,
    /// The members in group 0's log.
    pub members: Arc<Members>,
    /// How long to wait for entries that another member has.
    pub patience: Duration,
}

/// Gives the shard's group these voters and learners. Replies once that is committed.
#[derive(Clone, Debug)]
pub struct SetGroupMembers {
    /// The term in which this node leads group 0.
    pub reign: u64,
    pub members: Arc<Members>,
}

/// Appends an empty entry and replies with its id when it has committed.
#[derive(Clone, Debug)]
pub struct WriteBarrier;

/// Lets a member with a new data directory follow. Replies once it has stored this barrier.
#[derive(Clone, Debug)]
pub struct Rejoin(pub LogId);

/// Gets the number of entries that each member has stored. A follower reports only its own applied
/// count.
#[derive(Clone, Debug)]
pub struct ReadProgress;

/// Reads historical watch events.
#[derive(Clone, Debug)]
pub struct History {
    pub held: HeldPages,
    pub range: KeyRange,
    /// First revision.
    pub from: i64,
    /// Last revision, inclusive.
    pub through: i64,
    /// Give only the key and revision of puts.
    pub no_put: bool,
    /// Give only the key and revision of deletes.
    pub no_delete: bool,
    /// Include the previous key-value pairs.
    pub previous: bool,
    /// Stop after this many revisions that have events.
    pub revisions_max: usize,
    /// Stop after about this many bytes.
    pub bytes_max: usize,
}

/// Historical watch events.
#[derive(Clone, Debug)]
pub struct PastEvents {
    pub events: Vec<Event>,
    /// `events` is complete up to and including this revision.
    pub through: i64,
}

/// Asks whether the shard contributes to etcd's set of kept revisions for a hash.
#[derive(Clone, Debug)]
pub struct HashKeeps {
    /// The revision to hash at.
    pub at: i64,
    /// The hash is taken during a compaction at `at`.
    pub compacting: bool,
}

/// Gets the shard's records for a hash.
#[derive(Clone, Debug)]
pub struct HashShard(pub HashParams);

/// Opens a dump with this id and suspends compaction sweeps. Replies with the compaction revision.
#[derive(Clone, Debug)]
pub struct OpenDump {
    pub id: u64,
    pub connection: Option<ConnectionId>,
}

/// Collects the versions that belong in a dump. Replies with the leases of its keys.
#[derive(Clone, Debug)]
pub struct GatherDump {
    pub id: u64,
    /// The settled revision to dump.
    pub at: i64,
    /// The compaction revision.
    pub compacted: i64,
}

/// Rewinds a dump to its first record.
#[derive(Clone, Debug)]
pub struct RewindDump(pub u64);

/// Reads the next records of a dump.
#[derive(Clone, Debug)]
pub struct ReadDump {
    pub id: u64,
    /// Return the records rather than only their lengths.
    pub values: bool,
}

/// Closes the dump with this id.
#[derive(Clone, Debug)]
pub struct CloseDump(pub u64);

/// Lists the keys attached to any of these leases.
#[derive(Clone, Debug)]
pub struct LeaseKeys(pub Vec<i64>);

/// Asks what a revoke has to claim.
#[derive(Clone, Debug)]
pub struct SampleLease {
    pub id: i64,
    /// So many keys are not listed.
    pub many: usize,
}

/// Reads the keys of these entries of the index, as far as they fit a batch.
#[derive(Clone, Debug)]
pub struct ReadKeys(pub Vec<u32>);

/// Estimates the memory for listing the keys of a lease.
#[derive(Clone, Debug)]
pub struct WeighLease(pub i64);

/// Lists the leases that have keys.
#[derive(Clone, Debug)]
pub struct AttachedLeases;

/// Removes the history below a revision.
#[derive(Clone, Debug)]
pub struct CompactShard {
    /// The compaction revision.
    pub revision: i64,
    /// Reply only when the sweep is over.
    pub wait: bool,
}

/// Finishes rewriting pages.
#[derive(Clone, Debug)]
pub struct DefragmentShard;

/// Writes the shard's part of a checkpoint.
#[derive(Clone, Debug)]
pub struct WriteCheckpoint {
    pub generation: u64,
    /// The settled revision to checkpoint.
    pub settled: i64,
    /// The epoch that the manifest will name.
    pub epoch: u64,
    /// The length of the log from which it no longer gives way to clients.
    pub urgent_log_bytes: u64,
    /// The format version for the index files.
    pub version: u16,
    /// The shards of the last checkpoint, if deltas may follow it.
    pub last: Option<Arc<[ShardImage]>>,
}

/// A shard's part of a checkpoint, for the manifest.
#[derive(Clone, Debug)]
pub struct ShardPart {
    /// The shard's index file.
    pub shard: ShardImage,
    /// The group's log position.
    pub group: GroupImage,
    /// The end of the lane, which shards share.
    pub end: LogEnd,
    /// Level required to read the log after the checkpoint, or 0 for any.
    pub level: u16,
}

/// Gets these bytes of a page file in pieces, or nothing unless they are cached.
#[derive(Clone, Debug)]
pub struct ReadCached {
    pub file: u32,
    pub range: Range<u64>,
}

/// Releases the data covered by this checkpoint generation, which is now durable.
#[derive(Clone, Debug)]
pub struct ReleaseCheckpoint(pub u64);

/// What a shard still needs of the WAL.
#[derive(Clone, Debug)]
pub struct LogNeed {
    /// The oldest frame in its lane. `None` retains all.
    pub oldest: Option<Lsn>,
    /// Whether it needs frames, its vote perhaps, from a lane that it has left.
    pub needs_other_lanes: bool,
}
