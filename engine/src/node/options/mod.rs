//! Node configuration: identity, limits, retention and the log directory.

pub mod layout;

use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use crate::format::identity::Identity;
use crate::group::Timing;
use crate::group::types::{Members, Peer};
use crate::ids::{MemberId, StoreId};
use crate::limits::{CORE_REQUEST_BYTES_MIN, CORE_REQUESTS_MAX, NODE_REQUEST_BYTES};
use crate::node::options::layout::Layout;
use crate::wal::LaneOptions;
use crate::{level, limits};

/// Directory of the WAL's lanes.
pub const WAL_DIR: &str = "wal";

/// Startup configuration of a node.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The IDs for a new data directory. The store's, a random number, is also for an older store
    /// that has none.
    pub identity: Identity,
    /// `--wal-dir`, which the witness records.
    pub wal_dir: Option<String>,
    /// This member's name, URLs and level.
    pub peer: Peer,
    /// The other initial members of a new cluster.
    pub others: BTreeMap<MemberId, Peer>,
    /// The initial members that are learners. A joining member does not vote until its log lists it
    /// as a voter.
    pub learners: BTreeSet<MemberId>,
    /// Allows a member with a new data directory to resync from its peers even if it has served
    /// before.
    pub joins_existing: bool,
    /// `--force-new-cluster`: this member is the only one from now on.
    pub is_reduced: bool,
    /// With `is_reduced`, the lowest term to continue from, since the others may be ahead.
    pub reduced_term: u64,
    /// Requested shard count. `None` accepts the data directory's.
    pub shards: Option<u16>,
    /// Shard count for a new data directory if `shards` is `None`.
    pub new_shards: u16,
    /// Number of cores on this node.
    pub cores: u16,
    /// Most WAL lanes to use. On devices where concurrent syncs block each other, one lane that all
    /// cores share is faster than several.
    pub lanes: u16,
    /// Recorded in a new superblock.
    pub created_by: String,
    /// Request limits and quota.
    pub limits: Limits,
    /// Election timing.
    pub timing: Timing,
    /// Minimum lease TTL in seconds. Shorter grants are raised to it.
    pub ttl_min_s: i64,
    /// Write-ahead log options.
    pub lane: LaneOptions,
    pub watch: crate::watch::Settings,
    /// Page cache size for all shards combined.
    pub page_cache_bytes: u64,
    /// How long a batch waits for more operations before it is proposed.
    pub batch_delay: Duration,
}

impl NodeOptions {
    /// The level of this release.
    pub fn level(&self) -> u16 {
        self.peer.level.max(level::OLDEST)
    }

    /// These options for a data directory that has `shards` shards.
    pub(crate) fn with_shards(&self, shards: u16) -> Self {
        Self {
            shards: Some(shards),
            lanes: self.layout(shards).lanes(),
            ..self.clone()
        }
    }

    pub(crate) fn layout(&self, shards: u16) -> Layout {
        Layout::new(self.cores, shards, self.lanes)
    }

    pub(crate) fn first_members(&self) -> Members {
        let mut peers = self.others.clone();
        // Every member must write the same initial entry, so each publishes its level and client
        // URLs later.
        let own = Peer {
            client_urls: Vec::new(),
            level: match peers.is_empty() {
                true => self.level(),
                false => 0,
            },
            ..self.peer.clone()
        };
        peers.insert(self.identity.member, own);
        Members::first(peers, &self.learners)
    }
}

/// This node's identity and join options.
#[derive(Clone, Debug, Default)]
pub struct About {
    /// The cluster's id.
    pub cluster: u64,
    /// This member's id.
    pub member: MemberId,
    pub store: StoreId,
    /// This member's name and URLs.
    pub peer: Peer,
    /// As [`NodeOptions::joins_existing`].
    pub joins_existing: bool,
    /// As [`NodeOptions::is_reduced`].
    pub is_reduced: bool,
    /// The store had the marker `JUMP` at the start.
    pub is_marked_to_jump: bool,
}

impl About {
    /// The owner that this member's files name.
    pub fn identity(&self) -> Identity {
        Identity::new(self.cluster, self.member.0).with_store(self.store)
    }
}

/// Limits and tuning parameters passed to every core.
#[derive(Clone, Debug)]
pub struct Limits {
    /// `--max-txn-ops`.
    pub txn_ops_max: usize,
    /// Bytes of the log that a start keeps in memory. It reads the rest again as it applies it.
    pub replay_bytes: u64,
    /// Page files that all shards together keep open.
    pub page_handles_max: usize,
    pub auto_compaction: AutoCompaction,
    pub checks: Checks,
    /// The feature gate `LeaseCheckpoint`.
    pub checkpoints_leases: bool,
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
    /// Minimum space reserved for the next checkpoint, unless the store is much smaller.
    pub reserve_checkpoint_bytes: u64,
    /// The size at which a batch is closed. A WAL segment must hold two.
    pub batch_bytes_max: usize,
    /// Bytes of a log that are applied before other tasks get a turn.
    pub apply_step_bytes: usize,
    /// Expired leases that are revoked in one round.
    pub expire_max: usize,
    /// A delete or revoke of this many keys is prepared in steps, and keeps no copies of them.
    pub large_delete_keys: usize,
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
            replay_bytes: limits::CHECKPOINT_WAL_BYTES,
            page_handles_max: limits::PAGE_HANDLES_MAX,
            auto_compaction: AutoCompaction::Off,
            checks: Checks::default(),
            checkpoints_leases: false,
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
            batch_bytes_max: limits::BATCH_BYTES_MAX,
            apply_step_bytes: limits::APPLY_STEP_BYTES,
            expire_max: limits::EXPIRE_MAX,
            large_delete_keys: limits::STEP_KEYS,
        }
    }
}

/// Which checks of the stored data run. By default none does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checks {
    /// Compare with the peers before serving.
    pub is_initial: bool,
    /// How often the leader compares all members.
    pub periodic: Option<Duration>,
    /// How often it does so if there was a compaction since.
    pub compaction: Option<Duration>,
    /// Bytes per second that the scrubber may read.
    pub scrub_rate: Option<NonZeroU64>,
    /// The pause between its passes.
    pub scrub_interval: Duration,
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

/// Limits on a core's in-flight requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LoadMax {
    /// Maximum number of requests.
    pub requests: usize,
    /// Maximum total size. A larger request is admitted if no other bytes are reserved.
    pub bytes: usize,
}

impl LoadMax {
    /// One core's share of the limits on a node with `cores` cores.
    pub fn of_core(cores: u16) -> Self {
        let share = NODE_REQUEST_BYTES / usize::from(cores.max(1));
        Self {
            requests: CORE_REQUESTS_MAX,
            bytes: share.max(CORE_REQUEST_BYTES_MIN),
        }
    }
}

/// The options of a lone member with one core.
#[cfg(test)]
pub(crate) fn for_tests() -> NodeOptions {
    NodeOptions {
        identity: Identity::new(1, 2).with_store(StoreId(3)),
        wal_dir: None,
        peer: Peer::default(),
        others: Default::default(),
        learners: Default::default(),
        joins_existing: false,
        is_reduced: false,
        reduced_term: 0,
        shards: None,
        new_shards: 1,
        cores: 1,
        lanes: 1,
        created_by: "test".to_owned(),
        limits: Limits::default(),
        timing: Timing {
            heartbeat_ms: 100,
            election_ms: 1000,
        },
        ttl_min_s: 2,
        lane: LaneOptions::default(),
        watch: crate::watch::Settings::default(),
        page_cache_bytes: 0,
        batch_delay: std::time::Duration::ZERO,
    }
}
