//! Converts the server configuration to engine options.

use std::time::Duration;

use engine::format::identity::Identity;
use engine::group::Timing;
use engine::group::types::Peer;
use engine::limits::{
    CHECKPOINT_WAL_BYTES, INDEX_PERCENT, PAGE_CACHE_BYTES_MIN, buffer_bytes, staged_bytes_max,
};
use engine::node::options::{self, Limits, LoadMax};
use engine::node::startup::NodeOptions;
use engine::wal::LaneOptions;
use engine::watch::Settings;
use tuning::{DurableWrites, Profile};

use crate::config::flags::PEER_URL;
use crate::config::{AutoCompaction, ClusterState, Config, version};
use crate::grpc::limits::MESSAGE_OVERHEAD_BYTES;
use crate::node::memory;
use crate::sizing;

/// The page cache defaults to 1/N of the memory. The rest is for the index, requests and other
/// processes.
const MEMORY_PARTS: u64 = 4;

/// In-flight requests, staged changes and events queued for slow watchers each get 1/N of the
/// memory.
const CHANGES_PARTS: u64 = 8;

/// What the process takes without data.
const OWN_BYTES: u64 = 64 << 20;

/// A start reads the log into memory. So no more than 1/N is logged between checkpoints, or kept.
const LOG_PARTS: u64 = 16;

/// Minimum per-core budget for watch events, and for requests on top of one of maximum size.
const REQUESTS_BYTES_LEAST: u64 = 16 << 20;

/// This member's name, URLs and level.
pub(super) fn own_peer(config: &Config) -> Peer {
    let texts = |urls: &[crate::config::urls::Url]| {
        urls.iter().map(|url| url.as_str().to_owned()).collect()
    };
    Peer {
        name: config.flags.name.clone(),
        peer_urls: texts(&config.flags.initial_advertise_peer_urls),
        client_urls: texts(&config.advertise_client_urls),
        level: version::RELEASE.level,
    }
}

pub(super) fn node_options(
    config: &Config,
    profile: &Profile,
    cores: u16,
    shards: u16,
) -> NodeOptions {
    let flags = &config.flags;
    let memory = memory::usable();
    let lanes = sizing::lanes(&profile.wal, cores, shards);
    NodeOptions {
        identity: Identity::new(config.cluster_id.0, config.member_id.0),
        peer: own_peer(config),
        others: config.others.clone(),
        learners: config.learners.clone(),
        joins_existing: flags.initial_cluster_state == ClusterState::Existing,
        is_reduced: flags.force_new_cluster && !crate::reexec::has_happened(),
        reduced_term: crate::backup::term::above_all_earlier(),
        shards: flags.shards,
        new_shards: shards,
        cores,
        lanes: lanes.count,
        created_by: version::OWN.to_owned(),
        limits: Limits {
            txn_ops_max: flags.max_txn_ops as usize,
            checkpoint_bytes: profile
                .wal
                .checkpoint_bytes
                .unwrap_or(CHECKPOINT_WAL_BYTES.min(memory / LOG_PARTS)),
            index_bytes_max: (memory - OWN_BYTES.min(memory / 2)) / 100 * INDEX_PERCENT,
            page_handles_max: usize::try_from(runtime::descriptors::limit() / 4)
                .unwrap_or(usize::MAX),
            seal_bytes: buffer_bytes(shards) as u64,
            staged_bytes_max: staged_bytes_max(shards, memory / CHANGES_PARTS),
            kept_log_bytes: lanes
                .kept_bytes
                .min(memory / LOG_PARTS / u64::from(lanes.count)),
            load_max: Some(load_max(cores, memory, flags.max_request_bytes)),
            strict_reconfig: flags.strict_reconfig_check,
            learners_max: flags.max_learners as usize,
            checks: flags.integrity.checks(&flags.feature_gates),
            checkpoints_leases: flags.feature_gates.is_on("LeaseCheckpoint"),
            token_ttl: config.auth.token_ttl,
            auto_compaction: match config.auto_compaction {
                AutoCompaction::Off => options::AutoCompaction::Off,
                AutoCompaction::Periodic(time) => options::AutoCompaction::Periodic(time),
                AutoCompaction::Revision(kept) => options::AutoCompaction::Revision(kept),
            },
            ..Limits::default()
        },
        timing: timing(config),
        ttl_min_s: ttl_min_s(config),
        lane: LaneOptions {
            segment_bytes: lanes.segment_bytes,
            durable_writes: profile.wal.durable_writes != DurableWrites::WriteSync,
            keep_segments: profile.wal.segment_count as usize,
            ..LaneOptions::default()
        },
        watch: Settings {
            progress_interval_ns: flags.watch_progress_notify_interval.as_nanos() as u64,
            fragment_bytes: flags.max_request_bytes as usize + MESSAGE_OVERHEAD_BYTES,
            queued_bytes: watch_bytes_max(cores, memory),
            ..Settings::default()
        },
        page_cache_bytes: page_cache_bytes(config),
        batch_delay: Duration::from_micros(u64::from(profile.wal.group_commit_delay_us)),
    }
}

/// Whether the configuration names other members.
pub(super) fn is_cluster(config: &Config) -> bool {
    config.initial_cluster.members() > 1
}

/// Whether the peer port must be free at startup: true if other members or a non-default peer
/// listen URL are configured. A standalone node can start with the default port taken.
pub(super) fn expects_members(config: &Config) -> bool {
    let mut listened = config.flags.listen_peer_urls.iter();
    is_cluster(config) || listened.any(|url| url.as_str() != PEER_URL)
}

pub(super) fn call_limits(config: &Config) -> crate::grpc::Limits {
    /// A flag value of 0 means never.
    fn or_never(time: Duration) -> Duration {
        if time.is_zero() { Duration::MAX } else { time }
    }
    let flags = &config.flags;
    let mut limits = crate::grpc::Limits::for_request_bytes(flags.max_request_bytes as usize);
    limits.streams_max = limits.streams_max.min(flags.max_concurrent_streams);
    limits.ping_min_time = flags.grpc_keepalive_min_time;
    limits.keepalive_interval = or_never(flags.grpc_keepalive_interval);
    limits.keepalive_timeout = or_never(flags.grpc_keepalive_timeout);
    limits.warning_apply = flags.warning_apply_duration;
    limits.warning_request = flags.warning_unary_request_duration;
    limits
}

/// One `CHANGES_PARTS` fraction of `memory`, divided by `among`.
fn share(memory: u64, among: u16) -> u64 {
    memory / CHANGES_PARTS / u64::from(among.max(1))
}

/// Per-core limit on in-flight requests, with a floor that covers a maximum-size request.
fn load_max(cores: u16, memory: u64, request_bytes_max: u64) -> LoadMax {
    let usual = LoadMax::of_core(cores);
    let part = share(memory, cores).max(request_bytes_max + REQUESTS_BYTES_LEAST);
    LoadMax {
        bytes: usual.bytes.min(usize::try_from(part).unwrap_or(usize::MAX)),
        ..usual
    }
}

/// Per-core limit on the bytes of events queued for slow watchers.
fn watch_bytes_max(cores: u16, memory: u64) -> usize {
    let part = share(memory, cores).max(REQUESTS_BYTES_LEAST);
    let usual = Settings::default().queued_bytes;
    usual.min(usize::try_from(part).unwrap_or(usize::MAX))
}

pub(super) fn page_cache_bytes(config: &Config) -> u64 {
    page_cache_of(config, memory::usable())
}

/// The flag's value, or else a fraction of the memory capped at the quota.
fn page_cache_of(config: &Config, memory: u64) -> u64 {
    let quota = config.quota_bytes.unwrap_or(u64::MAX);
    let usual = (memory / MEMORY_PARTS).min(quota);
    let usual = usual.max(PAGE_CACHE_BYTES_MIN as u64);
    config.flags.page_cache_bytes.unwrap_or(usual)
}

/// Timing from the flags or etcd's defaults. The tuning profile is ignored: all members need the
/// same timing regardless of their disks, and a standalone node may gain members later.
pub(super) fn timing(config: &Config) -> Timing {
    let raft = config.timing.unwrap_or_default();
    Timing {
        heartbeat_ms: raft.heartbeat_interval_ms,
        election_ms: raft.election_timeout_ms,
    }
}

/// Minimum lease TTL.
fn ttl_min_s(config: &Config) -> i64 {
    timing(config).ttl_min_s()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

    #[test]
    fn page_cache_is_quarter_of_memory_capped_by_quota() {
        let of = |flags: &str, memory: u64| page_cache_of(&config(flags), memory);
        assert_eq!(of("", 6 << 30), 3 << 29);
        assert_eq!(of("", 64 << 30), 2 << 30);
        assert_eq!(of("--quota-backend-bytes 8589934592", 64 << 30), 8 << 30);
        assert_eq!(of("--quota-backend-bytes=-1", 64 << 30), 16 << 30);
        assert_eq!(of("", 1 << 20), 64 << 20);
        assert_eq!(of("--page-cache-bytes 1000", 64 << 30), 1000);
    }

    #[test]
    fn buffer_limits_shrink_in_small_container() {
        let all = |shards: u16, memory: u64| {
            let grpc = call_limits(&config("")).shared_by(1, memory);
            let answers = grpc.core_unread_bytes_max + grpc.core_large_bytes_max;
            let requests = grpc.core_partial_bytes_max + load_max(1, memory, 1 << 20).bytes;
            let staged = u64::from(shards) * staged_bytes_max(shards, memory / CHANGES_PARTS);
            (answers + requests + watch_bytes_max(1, memory)) as u64 + staged
        };
        let small = 256 << 20;
        for bytes in [all(4, small), all(16, small)] {
            assert!(bytes <= small * 7 / 8, "{bytes}");
        }
        // The budgets stop growing on large machines.
        assert_eq!(all(4, 32 << 30), all(4, 64 << 30));
        assert_eq!(all(16, 128 << 30), all(16, 256 << 30));
        // Ordinary requests still fit when many cores each get a small share.
        let grpc = call_limits(&config("")).shared_by(31, small);
        assert!(grpc.core_partial_bytes_max >= 2 * grpc.message_bytes_max);
        assert!(load_max(63, small, 60 << 20).bytes > 60 << 20);
    }

    #[test]
    fn minimum_lease_ttl_matches_etcd() {
        for profile in Profile::built_in_names() {
            let profile = Profile::built_in(profile).expect("built in");
            let of = |flags: &str| node_options(&config(flags), &profile, 1, 1).ttl_min_s;
            // The TTLs that etcd 3.7.3 returns for a one-second grant.
            assert_eq!(of(""), 2, "{}", profile.name);
            assert_eq!(of("--election-timeout 1350"), 2);
            assert_eq!(of("--heartbeat-interval 300 --election-timeout 1700"), 3);
            assert_eq!(of("--heartbeat-interval 300 --election-timeout 3000"), 5);
            assert_eq!(of("--heartbeat-interval 10 --election-timeout 50"), 1);
        }
    }

    #[test]
    fn raft_timers_ignore_tuning_profile() {
        let spinning = Profile::built_in("spinning").expect("built in");
        let of = |flags: &str| {
            let found = node_options(&config(flags), &spinning, 1, 1).timing;
            (found.heartbeat_ms, found.election_ms)
        };
        assert_eq!(of(""), (100, 1000));
        assert_eq!(of("--heartbeat-interval 50"), (50, 1000));
        assert_eq!(of("--election-timeout 4000"), (100, 4000));
    }
}
