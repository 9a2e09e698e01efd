//! Per-core metrics. Most are summed over the cores and exported under etcd's names; those named
//! `stoa_core_` are exported per core.

use std::sync::{Arc, OnceLock};
use std::time::Instant;

use engine::env::activity::{ByClass, Class};

use super::cell::{
    Counter, DISK_BOUNDS, FINE_BOUNDS, Gauge, HASH_BOUNDS, Histogram, INDEX_STEP_BOUNDS,
    STEP_BOUNDS, SWEEP_BOUNDS, Snapshot, TTL_BOUNDS,
};
use super::grpc::Counters;
use super::page::{Page, seconds};
use super::peer::PeerMetrics;
use super::recent::{Reading, Recent};

/// Declares the struct and how each field is exported: `sum` over all cores, or `each` with a
/// `core` label. A field's doc comment is its HELP text.
macro_rules! core_metrics {
    ($(
        $(#[doc = $doc:literal])+
        $field:ident: $kind:ident $(($bounds:ident))? => $show:ident $name:literal;
    )+) => {
        /// One core's metrics. Only that core writes them; any core may read. Aligned to avoid
        /// false sharing.
        #[derive(Debug)]
        #[repr(align(128))]
        pub struct CoreMetrics {
            $($(#[doc = $doc])+ pub $field: $kind,)+
            /// The core's gRPC counters, set once its gRPC server exists.
            pub grpc: OnceLock<Arc<Counters>>,
            pub peers: PeerMetrics,
            /// CPU time of the core's thread.
            pub cpu_ns: Counter,
            pub run_ns: ByClass<Counter>,
            pub wait_ns: ByClass<Counter>,
            pub write_wait_ns: Counter,
            pub recent: Recent,
        }

        impl Default for CoreMetrics {
            fn default() -> Self {
                Self {
                    $($field: core_metrics!(@new $kind $($bounds)?),)+
                    grpc: OnceLock::new(),
                    peers: PeerMetrics::default(),
                    cpu_ns: Counter::default(),
                    run_ns: Default::default(),
                    wait_ns: Default::default(),
                    write_wait_ns: Counter::default(),
                    recent: Recent::default(),
                }
            }
        }

        /// Renders everything except the gRPC and peer metrics.
        pub fn render(cores: &[&CoreMetrics], page: &mut Page) {
            $(core_metrics!(
                @$show $kind, page, cores, $field, $name, concat!($($doc),+) $(, $bounds)?
            );)+
            render_times(cores, page);
        }
    };
    (@new Histogram $bounds:ident) => { Histogram::new(&$bounds) };
    (@new $kind:ident) => { $kind::default() };
    (@sum Counter, $page:ident, $cores:ident, $field:ident, $name:literal, $help:expr) => {
        $page.counter($name, $help, $cores.iter().map(|core| core.$field.get()).sum());
    };
    (@sum Gauge, $page:ident, $cores:ident, $field:ident, $name:literal, $help:expr) => {
        let sum: i64 = $cores.iter().map(|core| core.$field.get()).sum();
        $page.gauge($name, $help, sum);
    };
    (
        @sum Histogram, $page:ident, $cores:ident, $field:ident, $name:literal, $help:expr,
        $bounds:ident
    ) => {
        let mut all = Snapshot::empty(&$bounds);
        $cores.iter().for_each(|core| all.add(&core.$field));
        $page.histogram($name, $help, &all);
    };
    (@each $kind:ident, $page:ident, $cores:ident, $field:ident, $name:literal, $help:expr) => {
        $page.head($name, $help, core_metrics!(@word $kind));
        for (i, core) in $cores.iter().enumerate() {
            $page.sample($name, &[("core", &i.to_string())], core.$field.get());
        }
    };
    (@word Counter) => { "counter" };
    (@word Gauge) => { "gauge" };
}

core_metrics! {
    /// Puts applied on this member.
    puts: Counter => sum "etcd_mvcc_put_total";
    /// Keys deleted on this member.
    deletes: Counter => sum "etcd_mvcc_delete_total";
    /// Range requests served by this member.
    ranges: Counter => sum "etcd_mvcc_range_total";
    /// Transactions that this member has run.
    txns: Counter => sum "etcd_mvcc_txn_total";
    /// Number of live keys.
    keys: Gauge => sum "etcd_debugging_mvcc_keys_total";
    /// Events sent to watchers.
    events: Counter => sum "etcd_debugging_mvcc_events_total";
    /// Events waiting to be sent to watchers.
    pending_events: Gauge => sum "etcd_debugging_mvcc_pending_events_total";
    /// Bytes of keys and values put since this member started.
    put_bytes: Gauge => sum "etcd_debugging_mvcc_total_put_size_in_bytes";
    /// Key versions removed by compaction.
    compacted_keys: Counter => sum "etcd_debugging_mvcc_db_compaction_keys_total";
    /// Defragmentations in progress.
    defrags: Gauge => sum "etcd_disk_defrag_inflight";
    /// Open watchers.
    watchers: Gauge => sum "etcd_debugging_mvcc_watcher_total";
    /// Open watch streams, each of which can carry many watchers.
    watch_streams: Gauge => sum "etcd_debugging_mvcc_watch_stream_total";
    /// Watchers that read history because they fell behind.
    slow_watchers: Gauge => sum "etcd_debugging_mvcc_slow_watcher_total";
    /// Leases granted while this member was the leader.
    leases_granted: Counter => sum "etcd_debugging_lease_granted_total";
    /// Leases revoked while this member was the leader, including expired ones.
    leases_revoked: Counter => sum "etcd_debugging_lease_revoked_total";
    /// Lease renewals while this member was the leader.
    leases_renewed: Counter => sum "etcd_debugging_lease_renewed_total";
    /// Leases that expired while this member was the leader.
    leases_expired: Counter => sum "etcd_debugging_server_lease_expired_total";
    /// Raft entries (batches of writes) committed since this member started, over all shards.
    proposals_committed: Gauge => sum "etcd_server_proposals_committed_total";
    /// Raft entries (batches of writes) applied since this member started, over all shards.
    proposals_applied: Gauge => sum "etcd_server_proposals_applied_total";
    /// Proposals that failed, as at a change of leader.
    proposals_failed: Counter => sum "etcd_server_proposals_failed_total";
    /// Writes of this member's clients that lost their leader or their response, and were found to
    /// have taken effect. Their clients got the response.
    writes_recovered: Counter => sum "stoa_writes_recovered_total";
    /// Writes of this member's clients that lost their leader or their response, and were found to
    /// have done nothing. They went to the leader again, unless their client had left.
    writes_resent: Counter => sum "stoa_writes_resent_total";
    /// Writes of this member's clients that lost their leader or their response, and failed with an
    /// unknown outcome.
    writes_unknown: Counter => sum "stoa_writes_unknown_total";
    /// Requests that wait for a revision to be committed.
    proposals_pending: Gauge => sum "etcd_server_proposals_pending";
    /// Writes and ranges whose whole duration reached --warning-apply-duration.
    slow_applies: Counter => sum "etcd_server_slow_apply_total";
    /// Confirmations of leadership for linearizable reads that timed out.
    slow_read_indexes: Counter => sum "etcd_server_slow_read_indexes_total";
    /// Confirmations of leadership for linearizable reads that failed, other than by timing out.
    read_indexes_failed: Counter => sum "etcd_server_read_indexes_failed_total";
    /// Seconds to make a batch of the write-ahead log durable.
    wal_fsync: Histogram(DISK_BOUNDS) => sum "etcd_disk_wal_fsync_duration_seconds";
    /// Seconds to write or submit a batch of the write-ahead log, without waiting for durability.
    wal_write: Histogram(DISK_BOUNDS) => sum "etcd_disk_wal_write_duration_seconds";
    /// Bytes written to the write-ahead log.
    wal_bytes: Gauge => sum "etcd_disk_wal_write_bytes_total";
    /// Seconds of each durable write, to the write-ahead log or to pages.
    backend_commit: Histogram(DISK_BOUNDS) => sum "etcd_disk_backend_commit_duration_seconds";
    /// Seconds to write recent values from memory into pages on disk. A shard does so after at most
    /// 4 MiB of writes, and at checkpoints.
    seal: Histogram(DISK_BOUNDS) => sum "stoa_page_seal_duration_seconds";
    /// Seconds to hash the store at a revision, as for HashKV.
    hash: Histogram(HASH_BOUNDS) => sum "etcd_mvcc_hash_rev_duration_seconds";
    /// Milliseconds that a shard took to remove old versions after a compaction.
    sweep: Histogram(SWEEP_BOUNDS)
        => sum "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds";
    /// Milliseconds for which one step of a compaction kept its core from serving requests.
    sweep_step: Histogram(STEP_BOUNDS)
        => sum "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds";
    /// Milliseconds that one step of a compaction spent in the index.
    index_sweep_step: Histogram(INDEX_STEP_BOUNDS)
        => sum "etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds";
    /// TTLs in seconds of the leases granted while this member was the leader.
    lease_ttl: Histogram(TTL_BOUNDS) => sum "etcd_debugging_lease_ttl_total";
    /// Seconds to encode and queue a watch stream's pending events.
    watch_events: Histogram(DISK_BOUNDS)
        => sum "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds";
    /// Seconds to encode and queue a watch stream's pending events, per event.
    watch_event: Histogram(DISK_BOUNDS)
        => sum "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds";
    /// Seconds to encode and queue responses that create or cancel watchers.
    watch_control: Histogram(DISK_BOUNDS)
        => sum "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds";
    /// Seconds to encode and queue progress notifications.
    watch_progress: Histogram(DISK_BOUNDS)
        => sum "etcd_debugging_server_watch_send_loop_progress_duration_seconds";
    /// Ranges, hashes and snapshots in progress.
    open_reads: Gauge => sum "etcd_mvcc_db_open_read_transactions";
    /// The same as etcd_disk_wal_fsync_duration_seconds, in finer buckets.
    wal_fsync_fine: Histogram(FINE_BOUNDS) => sum "stoa_wal_sync_duration_seconds";
    /// Bytes received from clients.
    client_received_bytes: Counter => sum "etcd_network_client_grpc_received_bytes_total";
    /// Bytes sent to clients.
    client_sent_bytes: Counter => sum "etcd_network_client_grpc_sent_bytes_total";
    /// Heavy reads (over 2,048 keys or 4 MiB) in progress. A few run at a time, and the rest wait.
    heavy_reads: Gauge => sum "stoa_heavy_reads";
    /// The highest value of stoa_heavy_reads since this member started.
    heavy_reads_most: Gauge => sum "stoa_heavy_reads_most";
    /// Bytes of memory that watchers take, without their queued events.
    watcher_bytes: Gauge => sum "stoa_watcher_bytes";
    /// Bytes that the current value of each key takes in pages, with the key. Lists read from the
    /// disk once this exceeds the page cache.
    current_bytes: Gauge => sum "stoa_page_current_bytes";
    /// Page files whose compacted values were rewritten in key order, to free garbage or because
    /// the current values exceed the page cache.
    sorted_files: Counter => sum "stoa_page_sorted_files_total";
    /// Bytes of the keys and values that were rewritten in key order.
    sorted_bytes: Counter => sum "stoa_page_sorted_bytes_total";
    /// Cached pages that were trimmed of superseded values, to make room for current ones.
    trimmed_pages: Counter => sum "stoa_page_cache_trimmed_pages_total";
    /// Bytes of the page cache that trimming has freed.
    trimmed_bytes: Counter => sum "stoa_page_cache_trimmed_bytes_total";
    /// Shards that this core owns.
    shards: Gauge => each "stoa_core_shards";
    /// Client connections open on this core.
    connections: Gauge => each "stoa_core_connections";
    /// Response bytes that this core's clients have not read yet.
    answers_unread: Gauge => each "stoa_core_answers_unread_bytes";
    /// Times a client's unread responses were dropped to free memory for other clients.
    answers_given_up: Counter => each "stoa_core_answers_given_up_total";
    /// Bytes of partially received requests.
    partial_bytes: Gauge => each "stoa_core_partial_request_bytes";
    /// Requests received on this core.
    requests: Counter => each "stoa_core_requests_total";
    /// Requests that ended with ResourceExhausted, as for a full queue, lack of memory or the
    /// quota.
    requests_refused: Counter => each "stoa_core_requests_refused_total";
    /// Messages sent to other cores.
    mail_sent: Counter => each "stoa_core_mail_sent_total";
    /// Revisions that span several shards or Raft entries.
    multi_part: Counter => each "stoa_core_multi_part_revisions_total";
    /// Raft entries proposed, each a batch of operations.
    batches: Counter => each "stoa_core_batches_total";
    /// Operations in the proposed Raft entries. Divide by stoa_core_batches_total for the mean
    /// batch size.
    batched_operations: Counter => each "stoa_core_batched_operations_total";
    /// Page reads served from the page cache.
    page_hits: Counter => each "stoa_core_page_hits_total";
    /// Page reads that went to the disk.
    page_misses: Counter => each "stoa_core_page_misses_total";
    /// Bytes in this core's part of the page cache.
    page_cache_bytes: Gauge => each "stoa_core_page_cache_bytes";
    /// Times that this core's event loop stalled for about 2 s or more, so that the watchdog woke
    /// it.
    watchdog_wakeups: Counter => each "stoa_core_watchdog_wakeups_total";
    /// Times that one task kept this core for 100 ms or more. The log names it.
    long_turns: Counter => each "stoa_core_long_turns_total";
    /// Bytes of its clients' writes that the member lets into the cluster at once. All cores share
    /// that window, and show the same value.
    write_window: Gauge => each "stoa_core_write_window_bytes";
    /// Bytes of this core's writes that wait for room in the member's window of writes.
    write_queue: Gauge => each "stoa_core_write_queue_bytes";
}

impl CoreMetrics {
    pub fn reading(&self) -> Reading {
        Reading {
            at: Instant::now(),
            requests: self.requests.get(),
            cpu_ns: self.cpu_ns.get(),
            wal_syncs: self.wal_fsync.snapshot(),
            seals: self.seal.snapshot(),
        }
    }
}

fn render_times(cores: &[&CoreMetrics], page: &mut Page) {
    let mut by_core = |name, help, of: fn(&CoreMetrics) -> &Counter| {
        page.head(name, help, "counter");
        for (i, core) in cores.iter().enumerate() {
            page.sample(name, &[("core", &i.to_string())], seconds(of(core).get()));
        }
    };
    by_core(
        "stoa_core_cpu_seconds_total",
        "CPU time of this core's thread.",
        |core| &core.cpu_ns,
    );
    by_core(
        "stoa_core_write_queue_wait_seconds_total",
        "Time that this core's writes have waited for room in the window, added up.",
        |core| &core.write_wait_ns,
    );
    let mut by_class = |name, help, of: fn(&CoreMetrics) -> &ByClass<Counter>| {
        page.head(name, help, "counter");
        for (i, core) in cores.iter().enumerate() {
            for (class, ns) in Class::ALL.iter().zip(of(core)) {
                page.sample(
                    name,
                    &[("class", class.name()), ("core", &i.to_string())],
                    seconds(ns.get()),
                );
            }
        }
    };
    by_class(
        "stoa_core_class_run_seconds_total",
        "Time that this core has given to a class of work: consensus, short, writers, bulk or \
         upkeep.",
        |core| &core.run_ns,
    );
    by_class(
        "stoa_core_class_wait_seconds_total",
        "Time in which a class of work was ready on this core, but did not run.",
        |core| &core.wait_ns,
    );
}
