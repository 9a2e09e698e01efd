//! Copies a core's local counters into its block of the shared metrics.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::{Duration, Instant, SystemTime};

use engine::env::activity::Class;
use engine::env::scheduler::Scheduler;
use engine::env::task::sleep;
use engine::error::Error;
use engine::memory::Purpose;
use engine::node::cores::context::counts::Sample;
use engine::wal::Stage;
use futures::future::select;
use runtime::watchdog::StallCounts;

use crate::Core;
use crate::admission::{Admission, CoreWrites};
use crate::grpc::Method;
use crate::metrics::peer::LogState;
use crate::metrics::{CoreMetrics, Counters, Metrics, slow_syncs};

/// WAL writes that take this long log a warning, as in etcd.
const SLOW: Duration = Duration::from_secs(1);

/// A scrape that has waited this long for the disk reports its earlier figures.
const DISK_TIMEOUT: Duration = Duration::from_millis(500);

const READS: [Method; 5] = [
    Method::KvRange,
    Method::KvRangeStream,
    Method::Hash,
    Method::HashKv,
    Method::Snapshot,
];

/// Brings all metrics up to date, so that they include everything acknowledged before the call.
pub async fn collect(core: &Core, metrics: &Metrics) -> Result<(), Error> {
    select(pin!(metrics.disk().refresh()), pin!(sleep(DISK_TIMEOUT))).await;
    core.report_all().await?;
    publish_node(core, metrics).await;
    Ok(())
}

/// Records the engine's samples in the core's histograms.
pub fn take_samples(core: &Core, metrics: &Metrics) {
    let Some(block) = metrics.core(core.context().core.0).cloned() else {
        return;
    };
    let observer = move |sample, value| {
        let histogram = match sample {
            Sample::Seal => {
                block.backend_commit.observe_ns(value);
                &block.seal
            }
            Sample::Hash => &block.hash,
            Sample::Sweep => &block.sweep,
            Sample::SweepStep => &block.sweep_step,
            Sample::IndexSweepStep => &block.index_sweep_step,
            Sample::LeaseTtl => &block.lease_ttl,
        };
        histogram.observe_ns(value);
    };
    core.context().counts.observe(Box::new(observer));
}

/// Records the duration of each of the core's write rounds in its WAL histograms.
pub fn time_log(core: &Core, metrics: &Metrics) {
    let Some(block) = metrics.core(core.context().core.0).cloned() else {
        return;
    };
    let began = Cell::new(Instant::now());
    let written = Cell::new(Duration::ZERO);
    core.observe_log(Rc::new(move |stage| match stage {
        Stage::RoundBegins => began.set(Instant::now()),
        Stage::Written => written.set(began.get().elapsed()),
        Stage::RoundEnds { .. } => {
            let took = began.get().elapsed();
            if took >= SLOW {
                // Same message as etcd, because tools match on it.
                let (took, expected) = (format!("{took:?}"), format!("{SLOW:?}"));
                tracing::warn!(took, "expected-duration" = expected, "slow fdatasync");
            }
            block.wal_fsync.observe(took);
            block.wal_write.observe(written.get());
            block.backend_commit.observe(took);
            slow_syncs::note(took);
            block.wal_fsync_fine.observe(took);
        }
    }));
}

pub fn publish_counts(
    core: &Core,
    block: &CoreMetrics,
    calls: &Counters,
    admission: &Admission,
    stalls: &StallCounts,
) {
    let (started, refused) = calls.totals();
    let pages = || core.owned().map(|shard| shard.pages().stats());
    let counts = &core.context().counts;
    for (counter, sum) in [
        (&block.requests, started),
        (&block.requests_refused, refused),
        (&block.client_received_bytes, calls.received_bytes.get()),
        (&block.client_sent_bytes, calls.sent_bytes.get()),
        (&block.slow_applies, calls.slow.get()),
        (&block.puts, counts.puts.get()),
        (&block.deletes, counts.deletes.get()),
        (&block.ranges, counts.ranges.get()),
        (&block.txns, counts.txns.get()),
        (&block.events, counts.events.get()),
        (&block.compacted_keys, counts.compacted.get()),
        (&block.sorted_files, counts.sorted_files.get()),
        (&block.sorted_bytes, counts.sorted_bytes.get()),
        (&block.leases_granted, counts.leases_granted.get()),
        (&block.leases_renewed, counts.leases_renewed.get()),
        (&block.leases_revoked, counts.leases_revoked.get()),
        (&block.leases_expired, counts.leases_expired.get()),
        (&block.multi_part, counts.multi_part.get()),
        (&block.batches, counts.batches.get()),
        (&block.batched_operations, counts.batched.get()),
        (&block.proposals_failed, counts.failed.get()),
        (&block.writes_recovered, counts.writes_recovered.get()),
        (&block.writes_resent, counts.writes_resent.get()),
        (&block.writes_unknown, counts.writes_unknown.get()),
        (&block.slow_read_indexes, counts.read_indexes_slow.get()),
        (&block.read_indexes_failed, counts.read_indexes_failed.get()),
        (&block.mail_sent, counts.mail.get()),
        (&block.answers_given_up, admission.responses.given_up.get()),
        (&block.watchdog_wakeups, stalls.stalls(core.context().core)),
        (&block.page_hits, pages().map(|pages| pages.hits).sum()),
        (
            &block.trimmed_pages,
            pages().map(|it| it.trimmed_pages).sum(),
        ),
        (
            &block.trimmed_bytes,
            pages().map(|it| it.trimmed_bytes).sum(),
        ),
        (&block.page_misses, pages().map(|pages| pages.reads).sum()),
    ] {
        counter.set(sum);
    }
    block
        .cpu_ns
        .set(runtime::background::cpu_time().as_nanos() as u64);
}

pub fn publish_state(core: &Core, block: &CoreMetrics, calls: &Counters, admission: &Admission) {
    let context = core.context();
    let (mut keys, mut current, mut cached) = (0, 0, 0);
    for shard in core.owned() {
        let store = shard.store.borrow();
        keys += store.index.stats().live_keys as i64;
        current += store.index.stats().current_bytes as i64;
        cached += store.pages.stats().cached_bytes as i64;
    }
    let watch = context.watching.with(|hub| hub.counts());
    // The member's permits count once, on core 0.
    let (heavy, most) = match context.core.0 {
        0 => admission.heavy.running(),
        _ => (0, 0),
    };
    let reads: u64 = READS.iter().map(|it| calls.method(*it).open()).sum();
    let logged = core.lane().map_or(0, |lane| lane.stats().bytes);
    for (gauge, value) in [
        (&block.keys, keys),
        (&block.current_bytes, current),
        (&block.open_reads, reads as i64),
        (&block.shards, core.owned().count() as i64),
        (&block.page_cache_bytes, cached),
        (&block.put_bytes, context.counts.put_bytes.get() as i64),
        (&block.wal_bytes, logged as i64),
        (
            &block.defrags,
            calls.method(Method::Defragment).open() as i64,
        ),
        (&block.watchers, watch.watchers as i64),
        (&block.watch_streams, watch.streams as i64),
        (&block.slow_watchers, watch.slow as i64),
        (&block.pending_events, watch.pending_events as i64),
        (&block.watcher_bytes, context.watching.held_bytes() as i64),
        (&block.heavy_reads, heavy as i64),
        (&block.heavy_reads_most, most as i64),
        (&block.proposals_pending, context.settler.waiting() as i64),
        (&block.connections, calls.connections.get()),
        (&block.answers_unread, admission.responses.unread() as i64),
        (&block.partial_bytes, admission.requests.bytes() as i64),
    ] {
        gauge.set(value);
    }
}

pub fn publish_queues(block: &CoreMetrics, writes: &CoreWrites) {
    for class in Class::ALL {
        let usage = runtime::with_scheduler(|it| it.usage(class));
        block.run_ns[class as usize].set(usage.run_ns);
        block.wait_ns[class as usize].set(usage.wait_ns);
    }
    let writes = writes.stats();
    block.write_window.set(writes.window_bytes as i64);
    block.write_queue.set(writes.waiting_bytes as i64);
    block.write_wait_ns.set(writes.waited_ns);
}

/// Logs what has held the core too long since the last call.
pub fn report_long_turns(core: &Core, block: &CoreMetrics) {
    let Some(long) = runtime::with_scheduler(Scheduler::take_long_turns) else {
        return;
    };
    // Until then no client waits.
    if !core.context().status.is_ready() {
        return;
    }
    block.long_turns.add(long.count);
    tracing::warn!(
        core = core.context().core.0,
        times = long.count,
        longest = ?Duration::from_nanos(long.longest_ns),
        work = long.activity.name(),
        method = long.call,
        "a task held a core too long, or the host withheld the CPU"
    );
}

pub fn applied_entries(core: &Core) -> u64 {
    core.owned().map(|shard| shard.group.status().1).sum()
}

/// Proposals are counted from `applied_before`, since a restored log begins at its revision.
pub fn publish_logs(core: &Core, block: &CoreMetrics, applied_before: u64) {
    let mut committed = 0;
    let mut logs = Vec::new();
    for shard in core.owned() {
        let group = &shard.group;
        committed += group.committed_index();
        logs.push(LogState {
            shard: shard.id.0,
            committed: group.committed_index(),
            kept: group.kept(),
            // A deposed leader keeps some groups until its successor takes them.
            lacking: match shard.leads() {
                true => group.followers().lacking(),
                false => Default::default(),
            },
        });
    }
    let since_start = |entries: u64| entries.saturating_sub(applied_before) as i64;
    block.proposals_committed.set(since_start(committed));
    block
        .proposals_applied
        .set(since_start(applied_entries(core)));
    block.peers.set_logs(logs);
}

/// Records the current time if the compaction revision differs from `before`. The first call only
/// initializes `before`.
pub fn note_compaction(core: &Core, metrics: &Metrics, before: &Cell<Option<i64>>) {
    let compacted = core.context().order.compacted();
    if before
        .replace(Some(compacted))
        .is_some_and(|before| before != compacted)
    {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let now_s = now.map_or(0, |now| now.as_secs());
        metrics.node().last_compaction_s.set(now_s as i64);
    }
}

/// Publishes the node-wide metrics. Can be called on any core.
async fn publish_node(core: &Core, metrics: &Metrics) {
    let node = metrics.node();
    let Ok(status) = core.maintenance.status().await else {
        return;
    };
    let order = &core.context().order;
    node.has_leader.set(i64::from(status.leader.is_some()));
    node.leader_changes
        .set(core.context().status.leader_changes());
    let accounts = core.context().guard.accounts();
    node.epoch.set(order.epoch().0 as i64);
    node.fail_over_ms
        .set(core.context().status.fail_over_ms() as i64);
    node.auth_revision.set(accounts.revision as i64);
    node.is_leader
        .set(i64::from(status.leader == Some(core.about().member)));
    let members = core.context().members();
    let is_learner = members.is_learner(core.about().member);
    node.is_learner.set(i64::from(is_learner));
    node.level
        .set(engine::level::minor_version(members.level()).into());
    node.quota_bytes.set(status.reported_quota());
    node.data_bytes.set(status.db_size);
    node.data_in_use_bytes.set(status.db_size_in_use);
    node.current_revision.set(status.revision);
    node.compact_revision.set(order.compacted());
    node.standby.set(core.context().alarms.is_standby().into());
    node.unsafe_no_fsync
        .set(runtime::disk::syncs::are_skipped().into());
    node.disk_full
        .set(i64::from(core.context().space.is_full()));
    let (memory, index) = (&core.context().memory, &core.context().index_memory);
    core.relieve_memory();
    node.memory_limit_bytes.set(memory.total() as i64);
    node.memory_others_bytes.set(memory.others() as i64);
    node.memory_used_bytes.set(memory.used() as i64);
    node.memory_allocated_bytes.set(memory.allocated() as i64);
    node.memory_cache_bytes
        .set(memory.balance(Purpose::Cache) as i64);
    let pinned = memory
        .balance(Purpose::Segments)
        .saturating_sub(memory.balance(Purpose::Cache));
    node.memory_pinned_bytes.set(pinned as i64);
    node.memory_refusals.set(memory.refusals());
    node.memory_full.set(index.is_full().into());

    node.index_bytes.set(index.bytes() as i64);
    node.index_limit_bytes.set(index.limit() as i64);
    node.unsettled_revisions.set(order.last() - order.settled());
    if let Ok(alarms) = core.maintenance.alarms().await {
        node.set_alarms(alarms);
    }
}
