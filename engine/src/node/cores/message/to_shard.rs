//! Shard requests other than puts, and their replies.

use crate::mvcc::read::Run;
use crate::request::RangeRequest;

/// Waits in line with the puts that backpressure holds back, for a write of this many bytes.
#[derive(Clone, Debug)]
pub struct WaitForRoom(pub usize);

/// A read of one key at a settled revision. It finds `None` if the value is not cached.
#[derive(Clone, Debug)]
pub struct GetInShard {
    pub request: RangeRequest,
    /// The revision to read at.
    pub at: i64,
    /// The largest pair for which the caller has memory.
    pub bytes_max: usize,
}

/// The result of a [`GetInShard`].
#[derive(Debug)]
pub struct ShardRun {
    /// The key-value pairs.
    pub run: Run,
    /// Number of keys in the range, regardless of the limit.
    pub count: i64,
}
