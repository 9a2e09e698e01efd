//! How much a shard may stage before it seals pages, and before its writes wait.

use crate::memory::ShardShare;
use crate::mvcc::Index;
use crate::node::options::Limits;

/// Sealing starts at 1/N of what makes writes wait.
const SEAL_PARTS: u64 = 4;

pub(crate) struct StagingLimits {
    memory: ShardShare,
    /// The memory of staged versions that starts a seal, unless memory is scarce.
    pub usual_seal_bytes: u64,
    /// The staged values that the disk's reserve can hold.
    value_bytes_max: u64,
}

impl StagingLimits {
    pub fn new(limits: &Limits, memory: ShardShare) -> Self {
        Self {
            memory,
            usual_seal_bytes: limits.seal_bytes.min(limits.staged_bytes_max / SEAL_PARTS),
            value_bytes_max: limits.staged_bytes_max,
        }
    }

    fn seal_bytes(&self) -> u64 {
        self.usual_seal_bytes
            .min(self.memory.queue_bytes() / SEAL_PARTS)
    }

    pub fn is_seal_due(&self, index: &Index) -> bool {
        index.staged_memory_bytes() > self.seal_bytes()
    }

    pub fn is_seal_late(&self, index: &Index) -> bool {
        index.staged_memory_bytes() > 2 * self.seal_bytes()
    }

    pub fn are_exceeded(&self, index: &Index) -> bool {
        index.stats().staged_bytes > self.value_bytes_max
            || index.staged_memory_bytes() > self.memory_bytes_max()
    }

    /// The lower of the two limits.
    pub fn bytes_max(&self) -> u64 {
        self.value_bytes_max.min(self.memory_bytes_max())
    }

    /// The memory of staged versions, and as much for the entries that a follower has not applied.
    pub fn memory_bytes_max(&self) -> u64 {
        self.memory
            .backlog_bytes(SEAL_PARTS * self.usual_seal_bytes)
    }
}
