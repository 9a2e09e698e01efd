//! All the numbers of admission, and the limits of a client's connection. `node` derives [`Limits`]
//! from the configuration.

use std::sync::Arc;
use std::time::Duration;

use engine::group::distance::FAR;
use engine::limits::{READ_ALLOWANCE_BYTES, READ_TURN_BYTES, REQUEST_BYTES_DEFAULT};
use engine::memory::Ledger;
use engine::node::options::LoadMax;
use http2::Config;
use runtime::seam::ns;

// Requests.

/// The allowance that etcd adds to `--max-request-bytes` for the gRPC envelope.
pub const MESSAGE_OVERHEAD_BYTES: usize = 512 << 10;

/// Node-wide limit on incomplete messages, divided among the cores. Above it the connection that
/// buffers the most loses its messages, or several connections do if all buffer little.
const NODE_PARTIAL_BYTES: usize = 256 << 20;

/// A connection gets no more flow-control credit while this much of its writes waits, and no
/// further large message does while this much of them is coming in.
const CONNECTION_REQUEST_BYTES: usize = 16 << 20;

/// Node-wide limit on open calls, divided among the cores. Above it, connections with many open
/// calls are refused new ones.
pub const NODE_CALLS: usize = 100_000;

/// A core's least share of the node-wide limits on calls, and on bytes of requests or responses.
const CORE_CALLS: usize = 10_000;
const CORE_BYTES: usize = 64 << 20;

/// Open calls guaranteed to each connection even when the core is at its limit, so that heavy
/// clients cannot lock out light ones.
pub(super) const OWN_CALLS: usize = 100;

/// Beyond this many, a core's calls may not hold more memory than they leave, except for one on
/// each connection.
pub(super) const ASSURED_CALLS: usize = 256;

/// About what a waiting call takes.
pub(super) const CALL_BYTES: usize = 4 << 10;

/// Largest header list of a request, decoded.
const HEADER_BYTES_MAX: u32 = 1 << 20;

// Writes.

/// The least and the largest window of a member.
pub(super) const WINDOW_BYTES_MIN: usize = 1280 << 10;
pub(super) const WINDOW_BYTES_MAX: usize = 64 << 20;

/// What batching and a busy CPU may add to a write's latency without narrowing the window.
pub(super) const WINDOW_SLACK_NS: u64 = 1_000_000;

/// A burst finds a window that is wide enough for 100 MB/s: a byte for so much of the base latency,
/// up to that between zones.
pub(super) const BURST_NS_PER_BYTE: u64 = 10;
pub(super) const BURST_LATENCY_MAX_NS: u64 = 25_000_000;

/// So many writes run however large they are, so that one is copied while another is synced.
pub(super) const WRITES_MIN: usize = 2;

/// What a member's writes may have in flight outside the window. A write may overdraw if what is
/// left would hold so many like it, or so many for each of its connection's open calls.
pub(super) const OVERDRAFT_BYTES: usize = 256 << 10;
pub(super) const OVERDRAFT_WRITES: usize = 96;
pub(super) const OVERDRAFT_PER_CALL: usize = 8;

/// What stands for the CPU time of one operation in a transaction, far away and nearby.
const OPERATION_BYTES: std::ops::RangeInclusive<u64> = 384..=1280;

/// A connection's turn in a queue goes on for this much after its first request. Writes that are
/// let in together are answered with one send.
pub(super) const BURST_BYTES: usize = 64 << 10;

/// A request waits until the other connections have each had as many bytes as it has, or about so
/// many times the mean size of their requests.
pub(super) const MEANS_AHEAD: usize = 4;

// Heavy work. Its memory is `engine::limits::HEAVY_BYTES`.

/// A member runs this many heavy reads at once, or one per core if that is more.
pub(super) const HEAVY_MIN: usize = 4;

/// Beyond this many waiting heavy reads, a connection that has one waiting is refused another.
pub(super) const HEAVY_WAITING_MAX: usize = 4096;

// Responses.

/// Node-wide budget for response bytes that clients have not read, divided among the cores. Above
/// it a large response starts only while the member has memory to spare, and stalled clients lose
/// their queued responses.
pub const NODE_UNREAD_BYTES: usize = 384 << 20;

/// A message up to this size, such as a lease's renewal, takes less memory than its call. It waits
/// for nothing but its own stream.
pub const TINY_BYTES_MAX: usize = 1 << 10;

/// A message up to this size is small. It waits for no larger one.
pub const SMALL_BYTES_MAX: usize = 64 << 10;

/// A response up to this size is medium. A connection may queue a few of them even while large
/// responses use up the core's budget.
pub(super) const MEDIUM_BYTES_MAX: usize = READ_TURN_BYTES;

/// The least that is set aside for the values that a write returns. Writes wait for the disk, so
/// they need more concurrency than the allowance of a read would leave them.
pub(super) const RETURNED_BYTES_MIN: usize = 8 << 10;

/// Queued response bytes above which a stream blocks. One message may overshoot it.
pub const STREAM_QUEUED_BYTES: usize = 256 << 10;

/// The ledger learns of unread responses in steps of this size, which spares most turns a write.
pub(super) const CHARGE_STEP_BYTES: usize = 256 << 10;

/// A client that stalls this long loses its queued responses if others need the memory.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(3);

/// Bytes that a client must read within `GIVE_UP_AFTER` to not count as stalled.
pub const PROGRESS_BYTES: usize = 64 << 10;

/// The least interval between scans for stalled clients.
pub(super) const STALL_SCAN_INTERVAL_NS: u64 = 100_000_000;

/// A connection is closed if the peer reads none of its queued bytes for this long.
pub const STALLED_WRITE_TIMEOUT: Duration = Duration::from_secs(300);

const _: () = assert!(READ_ALLOWANCE_BYTES + TINY_BYTES_MAX < SMALL_BYTES_MAX);
const _: () = assert!(OVERDRAFT_BYTES < WINDOW_BYTES_MIN && WINDOW_BYTES_MIN < WINDOW_BYTES_MAX);
const _: () = assert!(2 * CONNECTION_REQUEST_BYTES <= CORE_BYTES);

/// Whether a client that has made no progress since `since_ns` counts as stalled.
pub fn has_stalled(since_ns: u64, now_ns: u64) -> bool {
    now_ns.saturating_sub(since_ns) >= ns(GIVE_UP_AFTER)
}

/// Limits of a client connection. All sizes are in bytes.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The limits of the core are lower while this is short.
    pub memory: Arc<Ledger>,
    /// The cores of the member.
    pub cores: usize,
    /// What stands for the CPU time of a put in the window of writes.
    pub put_weight_bytes: usize,
    /// The writes that may wait on this core.
    pub core_waiting_writes_max: LoadMax,
    /// Maximum message size. As in etcd, `--max-request-bytes` plus [`MESSAGE_OVERHEAD_BYTES`].
    pub message_bytes_max: usize,
    /// Limit on incomplete messages across the core's connections.
    pub core_partial_bytes_max: usize,
    /// Limit on queued responses across the core's connections; see [`NODE_UNREAD_BYTES`].
    pub core_unread_bytes_max: usize,
    /// The core's budget for medium responses that are being read from the store. Small ones have
    /// as much.
    pub core_medium_bytes_max: usize,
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
            cores: 1,
            put_weight_bytes: 512,
            core_waiting_writes_max: LoadMax::of_core(1),
            message_bytes_max,
            core_partial_bytes_max: NODE_PARTIAL_BYTES,
            core_unread_bytes_max: NODE_UNREAD_BYTES,
            core_medium_bytes_max: CORE_BYTES,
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

    /// What the core's clients may leave unread now.
    pub(super) fn unread_max(&self) -> usize {
        self.core_unread_bytes_max.min(self.memory.spare_share())
    }

    /// What one connection may have of large responses.
    pub(super) fn connection_large_max(&self) -> usize {
        (self.core_unread_bytes_max).min(self.memory.limit() as usize / 8) / 2
    }

    /// What the core may hold of incomplete messages now.
    pub(super) fn partial_max(&self) -> usize {
        let share = self.memory.share().max(2 * self.message_bytes_max);
        self.core_partial_bytes_max.min(share)
    }

    /// What one connection may have now of waiting writes, and of large messages that come in.
    pub(crate) fn connection_requests_max(&self) -> usize {
        CONNECTION_REQUEST_BYTES.min(self.memory.share() / 8)
    }

    /// What a write of `bytes` takes of the window, with bytes that stand for the CPU time of its
    /// `operations` beyond those of a put. The least window is sized for a disk's bytes. Of small
    /// operations it must hold no more than a core executes within the latency of one write.
    pub(crate) fn write_weight(
        &self,
        bytes: usize,
        operations: usize,
        base_latency_ns: impl FnOnce() -> u64,
    ) -> usize {
        if operations == 0 {
            return self.put_weight_bytes + bytes;
        }
        // A follower's write takes two round trips.
        let nearby_ns = 2 * ns(FAR);
        let scaled = OPERATION_BYTES.end() * nearby_ns / base_latency_ns().max(nearby_ns);
        self.put_weight_bytes + bytes + operations * scaled.max(*OPERATION_BYTES.start()) as usize
    }

    pub(crate) fn http2(&self) -> Config {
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
        let partial = share(self.core_partial_bytes_max, CORE_BYTES);
        let medium = share(memory.total() as usize / 8, MEDIUM_BYTES_MAX / 2);
        Self {
            memory,
            cores,
            core_medium_bytes_max: self.core_medium_bytes_max.min(medium),
            core_partial_bytes_max: partial.max(2 * self.message_bytes_max),
            core_unread_bytes_max: share(self.core_unread_bytes_max, CORE_BYTES)
                .min(self.core_unread_bytes_max),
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
