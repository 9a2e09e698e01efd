//! Converts the server configuration to engine options.

use std::time::Duration;

use engine::format::identity::Identity;
use engine::group::types::Peer;
use engine::ids::StoreId;
use engine::limits::{
    BATCH_BYTES_MAX, CHECKPOINT_WAL_BYTES, WATCH_RECENT_BYTES, buffer_bytes, staged_bytes_max,
};
use engine::node::options::{self, Limits};
use engine::node::startup::NodeOptions;
use engine::wal::LaneOptions;
use engine::watch::Settings;
use tuning::{DurableWrites, Profile};

use crate::admission::limits::MESSAGE_OVERHEAD_BYTES;
use crate::config::{AutoCompaction, ClusterState, Config, version};
use crate::{sizing, store_dir};

/// No more than 1/N of the memory is logged between checkpoints, or kept: the log's small entries
/// take almost as much in memory. A start keeps as much of their payloads.
const LOG_PARTS: u64 = 16;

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
    let memory = sizing::memory::usable();
    let lanes = sizing::lanes(&profile.wal, cores, shards);
    let store = StoreId(rand::random_range(1..=u32::MAX));
    NodeOptions {
        identity: Identity::new(config.cluster_id.0, config.member_id.0).with_store(store),
        wal_dir: config.wal_dir.as_deref().map(store_dir::wal_name),
        peer: own_peer(config),
        others: config.others.clone(),
        learners: config.learners.clone(),
        joins_existing: flags.initial_cluster_state == ClusterState::Existing,
        is_reduced: flags.force_new_cluster && !crate::reexec::has_happened(),
        reduced_term: crate::snapshot::term::above_all_earlier(),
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
            replay_bytes: memory / LOG_PARTS,
            page_handles_max: usize::try_from(runtime::descriptors::limit() / 4)
                .unwrap_or(usize::MAX),
            // A follower, however small, holds a few copies of each shard's batch.
            batch_bytes_max: BATCH_BYTES_MAX / usize::from(shards.clamp(2, 8)),
            seal_bytes: buffer_bytes(shards) as u64,
            staged_bytes_max: staged_bytes_max(shards),
            kept_log_bytes: lanes
                .kept_bytes
                .min(memory / LOG_PARTS / u64::from(lanes.count)),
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
        timing: config.raft_timing(),
        ttl_min_s: config.raft_timing().ttl_min_s(),
        lane: LaneOptions {
            segment_bytes: lanes.segment_bytes,
            durable_writes: profile.wal.durable_writes != DurableWrites::WriteSync,
            writes_zeros: !flags.unsafe_no_fsync,
            keep_segments: profile.wal.segment_count as usize,
            ..LaneOptions::default()
        },
        watch: Settings {
            progress_interval_ns: flags.watch_progress_notify_interval.as_nanos() as u64,
            fragment_bytes: flags.max_request_bytes as usize + MESSAGE_OVERHEAD_BYTES,
            recent_bytes: WATCH_RECENT_BYTES / usize::from(cores.max(1)),
            ..Settings::default()
        },
        // No fixed cap here: the memory ledger sizes the cache.
        page_cache_bytes: u64::MAX,
        batch_delay: Duration::from_micros(u64::from(profile.wal.group_commit_delay_us)),
    }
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::tests::config;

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
