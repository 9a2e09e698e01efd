//! Node configuration: limits, retention and the log directory.

use std::time::Duration;

use crate::limits;
pub use crate::node::core::load::LoadMax;

/// Directory of the WAL's lanes.
pub const WAL_DIR: &str = "wal";

/// Limits and tuning parameters passed to every core.
#[derive(Clone, Debug)]
pub struct Limits {
    /// `--max-txn-ops`.
    pub txn_ops_max: usize,
    /// `--quota-backend-bytes`, 0 for none.
    pub quota_bytes: u64,
    pub auto_compaction: AutoCompaction,
    /// Bytes logged that trigger a checkpoint.
    pub checkpoint_bytes: u64,
    /// Per-core limits on in-flight requests. `None` uses the core's share of the node's.
    pub load_max: Option<LoadMax>,
    /// Value bytes staged on a shard after which they are sealed into pages.
    pub seal_bytes: u64,
    /// Staged value bytes per shard at which writes wait for pages to be written (backpressure).
    pub staged_bytes_max: u64,
    /// Size at which a new page file is started.
    pub page_file_bytes: u64,
    /// Bytes of each log retained after a checkpoint for lagging members.
    pub kept_log_bytes: u64,
    /// `--strict-reconfig-check`: reject membership changes that would endanger the quorum.
    pub strict_reconfig: bool,
    /// `--max-learners`.
    pub learners_max: usize,
    /// `--auth-token-ttl`: how long a token stays valid after its last use.
    pub token_ttl: Duration,
    /// Space reserved for recovering from a full disk, in addition to the checkpoint reserve.
    pub reserve_bytes: u64,
    /// Minimum space reserved for the next checkpoint.
    pub reserve_checkpoint_bytes: u64,
}

impl Limits {
    /// Minimum total disk reserve in bytes.
    pub fn reserve_total_bytes(&self) -> u64 {
        self.reserve_bytes + self.reserve_checkpoint_bytes
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            txn_ops_max: limits::TXN_OPS_DEFAULT,
            quota_bytes: limits::QUOTA_BYTES_DEFAULT,
            auto_compaction: AutoCompaction::Off,
            load_max: None,
            checkpoint_bytes: limits::CHECKPOINT_WAL_BYTES,
            seal_bytes: limits::SEAL_BYTES as u64,
            staged_bytes_max: limits::STAGED_BYTES_MAX as u64,
            page_file_bytes: limits::PAGE_FILE_BYTES,
            kept_log_bytes: limits::KEPT_LOG_BYTES,
            strict_reconfig: true,
            learners_max: 1,
            token_ttl: Duration::from_secs(300),
            reserve_bytes: limits::RESERVE_BYTES,
            reserve_checkpoint_bytes: limits::RESERVE_BYTES,
        }
    }
}

/// Automatic compaction policy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AutoCompaction {
    /// No automatic compaction.
    #[default]
    Off,
    /// Retain this much history. Must be positive.
    Periodic(Duration),
    /// Retain this many revisions. Must be positive.
    Revision(i64),
}
