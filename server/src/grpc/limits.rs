//! Per-connection and per-core limits for clients. `node` derives them from the configuration;
//! `conn`, `call` and `net` enforce them.

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use engine::limits::REQUEST_BYTES_DEFAULT;
use engine::memory::Ledger;
use engine::node::options::LoadMax;
use http2::Config;

/// The allowance that etcd adds to `--max-request-bytes` for the gRPC envelope.
pub const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// Per-connection limit on incomplete messages. Raised if needed to fit one maximum-size message.
const PARTIAL_BYTES_MAX: usize = 64 << 20;
/// Node-wide limit on response bytes that clients have not read, divided among the cores. Above it
/// no large response starts, and stalled clients lose their queued responses.
pub const NODE_UNREAD_BYTES: usize = 384 << 20;

/// Node-wide limit on incomplete messages, divided among the cores. Above it the connection that
/// buffers the most loses its messages, or several connections do if all buffer little.
pub const NODE_PARTIAL_BYTES: usize = 256 << 20;

/// Node-wide limit on open calls, divided among the cores. Above it, connections with many open
/// calls are refused new ones.
pub const NODE_CALLS: usize = 100_000;

/// Minimum per-core shares of the node-wide limits.
const CORE_CALLS: usize = 10_000;
const CORE_UNREAD_BYTES: usize = 64 << 20;
const CORE_PARTIAL_BYTES: usize = 16 << 20;

/// Per-core budget for large responses being read from the store. One may always proceed, whatever
/// its size.
pub const LARGE_BYTES: usize = 32 << 20;

/// A message up to this size, such as a lease's renewal, takes less memory than its call. It waits
/// for nothing but its own stream.
pub const TINY_BYTES_MAX: usize = 1 << 10;

/// A response up to this size is small. It waits for no larger one.
pub const SMALL_BYTES_MAX: usize = 64 << 10;

/// A response up to this size, such as one value, is medium. A connection may queue a few of them
/// even while large responses use up the core's budget.
pub const MEDIUM_BYTES_MAX: usize = 2 << 20;

/// Minimum reservation for a large response, whose size is unknown until it has been read.
pub const LARGE_ESTIMATE_BYTES: usize = 4 << 20;

/// Initial reservation for a large response, before any sizes have been observed.
pub const LARGE_FIRST_ESTIMATE_BYTES: usize = 16 << 20;

/// Maximum number of large responses that one connection reads from the store concurrently.
pub const LARGE_CALLS_MAX: usize = 4;

/// Per-core budget for single-value responses being read from the store.
pub const VALUES_BYTES: usize = 64 << 20;

/// Minimum reservation for a single-value read. The real size is unknown in advance, so this bounds
/// the number of concurrent reads, however large their values are.
pub const VALUE_ESTIMATE_BYTES: usize = 64 << 10;

/// Minimum reservation for a write that returns a value. It is lower because writes wait for the
/// disk and so need more concurrency.
pub const FORMER_ESTIMATE_BYTES: usize = 8 << 10;

/// A client that stalls this long loses its queued responses if others need the memory.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(3);

/// Bytes that a client must read within `GIVE_UP_AFTER` to not count as stalled.
pub const PROGRESS_BYTES: usize = 64 << 10;

/// Queued response bytes above which a stream blocks. One message may overshoot it.
pub const STREAM_QUEUED_BYTES: usize = 256 << 10;

/// A connection gets no more flow-control credit while this much of its writes waits.
const WAITING_WRITE_BYTES: usize = 16 << 20;

/// Largest header list of a request, decoded.
const HEADER_BYTES_MAX: u32 = 1 << 20;

/// A connection is closed if the peer reads none of its queued bytes for this long.
pub const STALLED_WRITE_TIMEOUT: Duration = Duration::from_secs(300);

/// Limits of a client connection. All sizes are in bytes.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The limits of the core are lower while this is short.
    pub memory: Arc<Ledger>,
    /// The number of cores on which writes wait. They all share it.
    pub flooded_cores: Arc<AtomicUsize>,
    /// What stands for the CPU time of a put in the window of writes.
    pub write_call_bytes: usize,
    /// The writes that may wait on this core.
    pub core_waiting_writes_max: LoadMax,
    /// Maximum message size. As in etcd, `--max-request-bytes` plus [`MESSAGE_OVERHEAD_BYTES`].
    pub message_bytes_max: usize,
    /// Limit on incomplete messages across all calls of the connection.
    pub partial_bytes_max: usize,
    /// The same over all connections of the core; see [`NODE_PARTIAL_BYTES`].
    pub core_partial_bytes_max: usize,
    /// Limit on queued responses across the core's connections; see [`NODE_UNREAD_BYTES`].
    pub core_unread_bytes_max: usize,
    /// The core's budget for large responses; see [`LARGE_BYTES`].
    pub core_large_bytes_max: usize,
    /// The same for single values; see [`VALUES_BYTES`].
    pub core_values_bytes_max: usize,
    /// Calls open on all connections of the core; see [`NODE_CALLS`].
    pub core_calls_max: usize,
    /// Maximum concurrent calls, as advertised to the peer.
    pub streams_max: u32,
    /// What a connection may queue whatever the core's budget: this much each of small responses,
    /// medium responses and messages of streams. One response may overshoot it. It does not apply
    /// while unread responses use up the memory.
    pub queued_bytes_max: usize,
    /// Time allowed for the client's preface and SETTINGS to arrive.
    pub handshake_timeout: Duration,
    /// Time allowed to finish a frame or header block once it has started.
    pub frame_timeout: Duration,
    /// Minimum ping interval while calls are open (`--grpc-keepalive-min-time`). A peer that pings
    /// more often is disconnected.
    pub ping_min_time: Duration,
    /// Idle time before the server sends a keepalive ping (`--grpc-keepalive-interval`).
    pub keepalive_interval: Duration,
    pub keepalive_timeout: Duration,
    pub drain_timeout: Duration,
    /// Warning threshold for slow writes and ranges (`--warning-apply-duration`). 0 disables it.
    pub warning_apply: Duration,
    /// Warning threshold for any unary request (`--warning-unary-request-duration`).
    pub warning_request: Duration,
}

impl Limits {
    pub fn for_request_bytes(request_bytes_max: usize) -> Self {
        let message_bytes_max = request_bytes_max.saturating_add(MESSAGE_OVERHEAD_BYTES);
        Self {
            memory: Arc::default(),
            flooded_cores: Arc::default(),
            write_call_bytes: 512,
            core_waiting_writes_max: LoadMax::of_core(1),
            message_bytes_max,
            partial_bytes_max: PARTIAL_BYTES_MAX.max(message_bytes_max),
            core_partial_bytes_max: NODE_PARTIAL_BYTES,
            core_unread_bytes_max: NODE_UNREAD_BYTES,
            core_large_bytes_max: LARGE_BYTES,
            core_values_bytes_max: VALUES_BYTES,
            core_calls_max: NODE_CALLS,
            streams_max: 1 << 16,
            queued_bytes_max: 4 << 20,
            handshake_timeout: Duration::from_secs(10),
            frame_timeout: Duration::from_secs(60),
            ping_min_time: Duration::from_secs(5),
            keepalive_interval: Duration::from_secs(2 * 3600),
            keepalive_timeout: Duration::from_secs(20),
            drain_timeout: Duration::from_secs(5),
            warning_apply: Duration::from_millis(100),
            warning_request: Duration::from_millis(300),
        }
    }
}

impl Limits {
    /// `most`, or less if the member has little memory.
    pub(super) fn fitted(&self, most: usize) -> usize {
        most.min(self.memory.limit() as usize / 8)
    }

    /// Whether a connection is slowed if it has `bytes` of writes waiting.
    pub(super) fn is_over_write_share(&self, bytes: usize) -> bool {
        bytes > 0 && bytes > WAITING_WRITE_BYTES.min(self.memory.share() / 8)
    }

    pub(super) fn http2(&self) -> Config {
        Config {
            streams_max: self.streams_max,
            header_bytes_max: HEADER_BYTES_MAX,
            ..Config::default()
        }
    }

    /// Divides the node-wide limits among `cores`.
    #[must_use]
    pub fn shared_by(self, cores: usize, memory: Arc<Ledger>) -> Self {
        let cores = cores.max(1);
        let share = |all: usize, least: usize| (all / cores).max(least);
        let partial = share(self.core_partial_bytes_max, CORE_PARTIAL_BYTES);
        let values = share(memory.total() as usize / 8, MEDIUM_BYTES_MAX);
        Self {
            memory,
            core_values_bytes_max: self.core_values_bytes_max.min(values),
            core_partial_bytes_max: partial.max(2 * self.message_bytes_max),
            core_unread_bytes_max: share(self.core_unread_bytes_max, CORE_UNREAD_BYTES),
            core_waiting_writes_max: LoadMax::of_core(cores as u16),
            core_calls_max: (self.core_calls_max / cores).max(CORE_CALLS),
            ..self
        }
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self::for_request_bytes(REQUEST_BYTES_DEFAULT)
    }
}
