//! The engine's limits. The relations between them are checked at compile time.

/// Unit of direct I/O: offsets and lengths are multiples of this many bytes.
pub const BLOCK_BYTES: usize = 4096;

/// Default size of a WAL segment. A tuning profile may override it.
pub const WAL_SEGMENT_BYTES: u64 = 32 << 20;

/// Maximum size of a lane's write buffer, unless a single frame needs more.
pub const WAL_BUFFER_BYTES: usize = 256 << 10;

/// A lane adds no more writes to a round once it reaches this size.
pub const WAL_ROUND_BYTES: usize = 4 << 20;

/// Maximum number of concurrent disk writes per lane.
pub const WAL_ROUND_WRITES: usize = 16;

/// Limit on a lane's queued bytes, excluding writes in flight. Appends beyond it are rejected.
pub const WAL_QUEUE_BYTES: usize = 64 << 20;

/// I/O size for zero-filling a segment and for reading it during recovery.
pub const WAL_FILL_BYTES: usize = 1 << 20;

/// Maximum response size, as in etcd.
pub const RESPONSE_BYTES_MAX: u64 = i32::MAX as u64;

/// Maximum size of an encoded batch (one Raft entry). A larger transaction is split into parts.
pub const BATCH_BYTES_MAX: usize = 4 << 20;

/// A value that does not fit in a batch is split into pieces of this size.
pub const VALUE_PIECE_BYTES: usize = BATCH_BYTES_MAX - (64 << 10);

/// Largest value of `--max-request-bytes`.
pub const REQUEST_BYTES_MAX: usize = 64 << 20;

/// Maximum key length. A key must fit in a batch and in an index file entry.
pub const KEY_BYTES_MAX: usize = VALUE_PIECE_BYTES;

/// A batch takes no further part once it has this many changes. A follower stages it in one turn.
pub const BATCH_OPS_MAX: usize = 1024;

/// The most changes in one part of a revision. The leader stages it in one turn.
pub const PART_CHANGES_MAX: usize = 256;

/// A revision with about this many changes gets no events. Watchers read their own from history.
pub const REVISION_EVENTS_MAX: usize = 8192;

/// A page ends at this size, or as soon after it as little of its last block is padding.
pub const PAGE_BYTES_MIN: usize = 8 << 10;

/// Pages that begin within this many bytes may share one read.
pub const PAGE_RUN_BYTES: usize = 256 << 10;

/// The pages that a response of several reads keeps, so as not to load them again.
pub const HELD_PAGES_BYTES: usize = 16 << 20;

/// Maximum size of a page. A larger value gets a page of its own.
pub const PAGE_BYTES: usize = 64 << 10;

/// Size at which a page file is closed and a new one started.
pub const PAGE_FILE_BYTES: u64 = 64 << 20;

/// Default number of page files that are kept open. Other files are opened on demand.
pub const PAGE_HANDLES_MAX: usize = 64;

/// Lower bound on the page file size, for small disks.
pub const PAGE_FILE_BYTES_MIN: u64 = 2 << 20;

/// Lower bound on the segment size, for small disks: twice the largest batch.
pub const WAL_SEGMENT_BYTES_MIN: u64 = 8 << 20;

/// Minimum size of the page cache, unless it is configured explicitly.
pub const PAGE_CACHE_BYTES_MIN: usize = 64 << 20;

/// I/O size for writing pages and checkpoints.
pub const WRITE_BYTES: usize = 1 << 20;

/// Maximum number of concurrent page reads per caller.
pub const PAGE_READS_MAX: usize = 16;

/// Size at which a chunk of a checkpoint's index file is closed.
pub const INDEX_CHUNK_BYTES: usize = 64 << 10;

/// Maximum number of versions per index file entry. A key with more spans several entries.
pub const INDEX_ENTRY_VERSIONS: usize = 512;

/// Maximum number of sections in an index file. A start merges them all.
pub const INDEX_SECTIONS_MAX: usize = 256;

/// Maximum size of an index file chunk.
pub const INDEX_CHUNK_BYTES_MAX: usize = 16 << 20;

/// Maximum size of a manifest or superblock.
pub const DOCUMENT_BYTES_MAX: usize = 1 << 30;

/// WAL growth that triggers a checkpoint.
pub const CHECKPOINT_WAL_BYTES: u64 = 64 << 20;

/// Amount of log retained before the checkpoint, so that a briefly absent member can catch up from
/// the log.
pub const KEPT_LOG_BYTES: u64 = 64 << 20;

/// Maximum disk space reserved for handling a full disk, in addition to the size of a checkpoint.
pub const RESERVE_BYTES: u64 = 256 << 20;

/// A shard seals its staged values into pages once they reach this size, or sooner.
pub const SEAL_BYTES: usize = 4 << 20;

/// What all shards together keep of their applied log entries.
pub const LOG_CACHE_BYTES: usize = 4 << 20;

/// What each of `shards` seals at a time.
pub fn buffer_bytes(shards: u16) -> usize {
    (2 * SEAL_BYTES / usize::from(shards.max(1))).clamp(SEAL_BYTES / 8, SEAL_BYTES)
}

/// Per-shard limit on staged values. At the limit, writes wait for sealing.
pub const STAGED_BYTES_MAX: usize = 512 << 20;

/// What each of `shards` may stage, or have unapplied as a follower, however much memory there is.
pub fn staged_bytes_max(shards: u16) -> u64 {
    ((2 << 30) / u64::from(shards.max(1))).clamp(64 << 20, STAGED_BYTES_MAX as u64)
}

/// Maximum number of in-flight requests per core. More are rejected with `too many requests`.
pub const CORE_REQUESTS_MAX: usize = 65_536;

/// Limit on the total size of in-flight requests, split equally among the cores. More are rejected
/// with `too many requests`.
pub const NODE_REQUEST_BYTES: usize = 512 << 20;

/// Minimum per-core share of `NODE_REQUEST_BYTES`: one maximum-size request plus many small ones.
pub const CORE_REQUEST_BYTES_MIN: usize = 96 << 20;

/// Maximum number of assigned but unsettled revisions, and the size of the settled ring.
pub const UNSETTLED_MAX: u64 = 1 << 16;

/// Applying a log yields to other tasks after this many bytes.
pub const APPLY_STEP_BYTES: usize = 256 << 10;

/// Expired leases that are revoked every 500 ms, as in etcd.
pub const EXPIRE_MAX: usize = 500;

/// The keys of one step of long work. After each, it yields if its time slice is used up.
pub const STEP_KEYS: usize = 512;

/// The bytes that such a step copies.
pub const STEP_BYTES: usize = 256 << 10;

/// How many keys of a step or turn `key` counts as, so that those are bounded in bytes too.
pub const fn key_weight(key: &[u8]) -> usize {
    1 + key.len() / 256
}

/// Keys that a read may scan without a permit. A larger read is heavy.
pub const READ_TURN_KEYS: usize = 4 * STEP_KEYS;

/// Bytes that a read may collect without a permit. A larger read is heavy.
pub const READ_TURN_BYTES: usize = 4 << 20;

/// Keys that a write may scan on one shard without a permit for heavy work.
pub const CHANGE_TURN_KEYS: u64 = 4 * READ_TURN_KEYS as u64;

/// Limit on the keys that a write scans on one shard, excluding its longest range. Evaluation does
/// not yield, so it blocks other requests.
pub const CHANGE_KEYS_MAX: u64 = 1 << 20;

/// Limit on the pages that a write loads on one shard to give watchers previous values. The
/// remaining values are read later.
pub const CHANGE_PREVIOUS_BYTES: usize = 256 * PAGE_BYTES;

/// A write claims at most this many spans to read, and as many to delete. More are joined.
pub const CLAIMED_SPANS_MAX: usize = 16;

/// How often a request begins again because a compaction, or a change of users, has overtaken it.
pub const RETRIES_MAX: usize = 64;

/// Attempts at a transaction that writes. It may lose one for each seal while it waits for room.
pub const WRITE_ATTEMPTS_MAX: usize = 1024;

/// What a read may return without asking for more (`request/budget.rs`). With its header, that fits
/// the smallest usual window of an HTTP/2 stream.
pub const READ_ALLOWANCE_BYTES: usize = 60 << 10;

/// The allowance of a get. A connection's gets reach another core in batches of as many as it has
/// allowances. A get of a larger key and value is read as a list is.
pub const GET_ALLOWANCE_BYTES: usize = 16 << 10;

/// Memory budget for concurrent heavy reads, estimated from counts. A lone read may exceed it.
pub const HEAVY_BYTES: u64 = 512 << 20;

/// Maximum number of open dumps. Each one delays space reclamation.
pub const DUMPS_MAX: usize = 16;

/// Maximum number of login tokens. Each takes about 250 bytes on every member.
pub const TOKENS_MAX: usize = 1 << 18;

/// Default of `--max-request-bytes`.
pub const REQUEST_BYTES_DEFAULT: usize = 1_572_864;

/// Default of `--max-txn-ops`.
pub const TXN_OPS_DEFAULT: usize = 128;

/// Default of `--quota-backend-bytes`.
pub const QUOTA_BYTES_DEFAULT: u64 = 2 << 30;

/// Maximum lease TTL.
pub const LEASE_TTL_MAX_S: i64 = 9_000_000_000;

/// The TTL of a lease that is known only from its keys.
pub const UNKNOWN_LEASE_TTL_S: i64 = 60;

/// Number of recent compaction hashes retained, as in etcd.
pub const KEPT_HASHES_MAX: usize = 10;

/// Above this in-use size, compaction skips its hash, which would have to read the whole store.
pub const HASHED_COMPACTION_BYTES_MAX: u64 = 64 << 20;

/// Size at which a watch response is split, if the watcher enabled fragmentation.
pub const WATCH_FRAGMENT_BYTES: usize = 2 << 20;

/// Limit on the events queued on a watch stream. Beyond it, its watchers fall back to history.
pub const WATCH_STREAM_BYTES: usize = 8 << 20;

/// Size of all cores' buffers of recent events, which let a watcher switch from history to live.
pub const WATCH_RECENT_BYTES: usize = 8 << 20;

/// Maximum number of revisions read for a watcher per catch-up step, and sent in one response.
pub const WATCH_CATCH_UP_REVISIONS: usize = 1000;

/// Byte limit of a catch-up step while few events are queued.
pub const WATCH_CATCH_UP_BYTES: usize = 16 << 20;

/// Lower bound on that limit, however many events are queued.
pub const WATCH_CATCH_UP_BYTES_MIN: usize = 64 << 10;

/// Limit on the events queued on all watch streams of a core. One stream may use at most a quarter
/// of the remaining budget.
pub const WATCH_QUEUED_BYTES: usize = 256 << 20;

/// Amount of response data dequeued from a watch stream at a time.
pub const WATCH_DRAIN_BYTES: usize = 256 << 10;

/// Memory limit for all watchers of a node, including their keys.
pub const WATCHERS_BYTES: usize = 512 << 20;

/// Memory limit for the watchers of one connection.
pub const WATCHERS_CONNECTION_BYTES: usize = 128 << 20;

/// Maximum number of shards in a cluster.
pub const SHARDS_MAX: u16 = 1024;

const _: () = assert!(BATCH_BYTES_MAX * 4 < WAL_SEGMENT_BYTES as usize);
const _: () = assert!(BATCH_BYTES_MAX * 2 <= WAL_SEGMENT_BYTES_MIN as usize);
const _: () = assert!(WAL_BUFFER_BYTES.is_multiple_of(BLOCK_BYTES));
const _: () = assert!(WAL_FILL_BYTES.is_multiple_of(BLOCK_BYTES));
const _: () = assert!(BATCH_BYTES_MAX <= WAL_QUEUE_BYTES);
const _: () = assert!(PAGE_BYTES.is_multiple_of(BLOCK_BYTES));
const _: () = assert!(WRITE_BYTES.is_multiple_of(BLOCK_BYTES));
const _: () = assert!(INDEX_CHUNK_BYTES + BATCH_BYTES_MAX < INDEX_CHUNK_BYTES_MAX);
const _: () = assert!(SEAL_BYTES * 8 <= STAGED_BYTES_MAX);
const _: () = assert!(CORE_REQUEST_BYTES_MIN <= NODE_REQUEST_BYTES);
const _: () = assert!(UNSETTLED_MAX.is_power_of_two());
const _: () = assert!(UNSETTLED_MAX >= 2 * BATCH_OPS_MAX as u64);
const _: () = assert!(REQUEST_BYTES_MAX + (16 << 20) <= CORE_REQUEST_BYTES_MIN);
const _: () = assert!(REQUEST_BYTES_MAX < u32::MAX as usize);
const _: () = assert!(REQUEST_BYTES_DEFAULT < BATCH_BYTES_MAX);
const _: () = assert!(WATCH_CATCH_UP_BYTES_MIN <= WATCH_CATCH_UP_BYTES);
const _: () = assert!(WATCH_CATCH_UP_BYTES * 4 <= WATCH_QUEUED_BYTES);
const _: () = assert!(WATCHERS_CONNECTION_BYTES * 4 <= WATCHERS_BYTES);
