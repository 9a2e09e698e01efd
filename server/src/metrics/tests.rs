//! Tests that `/metrics` is what Prometheus and etcd's dashboards expect.
#![allow(clippy::unwrap_used)]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use engine::ids::MemberId;

use super::{Counters, Metrics};
use crate::rpc::{Code, Kind, Method};

fn metrics() -> Metrics {
    Metrics::new(2, 0x8e9e_05c5_2164_694d)
}

/// Samples by name and labels.
fn samples(text: &str) -> BTreeMap<String, f64> {
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    lines
        .map(|line| {
            let (name, value) = line.rsplit_once(' ').unwrap();
            (
                name.to_owned(),
                value.parse().unwrap_or_else(|_| panic!("{line}")),
            )
        })
        .collect()
}

#[test]
fn per_core_metrics_sum_under_etcd_names() {
    let metrics = metrics();
    metrics.core(0).unwrap().puts.add(3);
    metrics.core(1).unwrap().puts.inc();
    metrics.core(0).unwrap().watchers.add(5);
    metrics.core(1).unwrap().watchers.add(-1);
    metrics.core(1).unwrap().connections.set(7);
    metrics.node().has_leader.set(1);
    metrics.node().level.set(7);
    assert!(metrics.core(2).is_none());
    let samples = samples(&metrics.render());
    assert_eq!(samples["etcd_mvcc_put_total"], 4.0);
    assert_eq!(samples["etcd_debugging_mvcc_watcher_total"], 4.0);
    assert_eq!(samples["stoa_core_connections{core=\"1\"}"], 7.0);
    assert_eq!(samples["stoa_core_connections{core=\"0\"}"], 0.0);
    assert_eq!(samples["etcd_server_has_leader"], 1.0);
    assert_eq!(
        samples["etcd_server_id{server_id=\"8e9e05c52164694d\"}"],
        1.0
    );
    assert_eq!(
        samples["etcd_cluster_version{cluster_version=\"3.7\"}"],
        1.0
    );
}

#[test]
fn histograms_are_cumulative_with_etcds_buckets() {
    let metrics = metrics();
    let core = |i| metrics.core(i).unwrap();
    core(0).wal_fsync.observe(Duration::from_millis(1));
    core(0).wal_fsync.observe(Duration::from_micros(1001));
    core(1).wal_fsync.observe(Duration::from_millis(300));
    core(1).wal_fsync.observe(Duration::from_secs(60));
    let samples = samples(&metrics.render());
    let name = "etcd_disk_wal_fsync_duration_seconds";
    let bucket = |le: &str| samples[&format!("{name}_bucket{{le=\"{le}\"}}")];
    let bounds = [
        "0.001", "0.002", "0.004", "0.008", "0.016", "0.032", "0.064", "0.128", "0.256", "0.512",
        "1.024", "2.048", "4.096", "8.192", "+Inf",
    ];
    let counts: Vec<f64> = bounds.iter().map(|le| bucket(le)).collect();
    let mut expected = vec![1.0];
    expected.extend([2.0; 8]);
    expected.extend([3.0; 5]);
    expected.push(4.0);
    assert_eq!(counts, expected);
    assert_eq!(samples[&format!("{name}_count")], 4.0);
    assert!((samples[&format!("{name}_sum")] - 60.302_001).abs() < 1e-9);
}

#[test]
fn grpc_calls_are_labelled_as_dashboards_expect() {
    let metrics = metrics();
    let [first, second] = [0, 1].map(|core| {
        let counters = Arc::<Counters>::default();
        let block = metrics.core(core).unwrap();
        block.grpc.set(counters.clone()).unwrap();
        counters
    });
    first.begin(Method::KvPut).end(Code::Ok);
    second.begin(Method::KvPut).end(Code::Unavailable);
    drop(second.begin(Method::KvPut));
    let samples = samples(&metrics.render());
    let labels = "grpc_method=\"Put\",grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"";
    let handled =
        |code| samples[&format!("grpc_server_handled_total{{grpc_code=\"{code}\",{labels}}}")];
    assert_eq!(
        (handled("OK"), handled("Unavailable"), handled("Canceled")),
        (1.0, 1.0, 1.0)
    );
    let started = samples
        .iter()
        .filter(|(n, _)| n.starts_with("grpc_server_started_total"));
    assert_eq!(started.map(|s| s.1).sum::<f64>(), 3.0);
    let is_watch = |n: &&String| n.contains("handled") && n.contains("etcdserverpb.Watch");
    assert_eq!(samples.keys().filter(is_watch).count(), Code::ALL.len());
}

#[test]
fn client_version_labels_are_bounded() {
    let metrics = metrics();
    let counters = Arc::<Counters>::default();
    let block = metrics.core(0).unwrap();
    block.grpc.set(counters.clone()).unwrap();
    counters.called_by(None, Kind::Unary);
    for _ in 0..2 {
        (0..20).for_each(|n| counters.called_by(Some(&format!("3.{n}")), Kind::Bidi));
    }
    let samples = samples(&metrics.render());
    let calls = |version: &str, kind: &str| {
        let labels = format!("client_api_version=\"{version}\",type=\"{kind}\"");
        samples.get(&format!("etcd_server_client_requests_total{{{labels}}}"))
    };
    assert_eq!(calls("unknown", "unary"), Some(&1.0));
    assert_eq!(
        (calls("3.0", "stream"), calls("3.14", "stream")),
        (Some(&2.0), Some(&2.0))
    );
    assert_eq!(
        (calls("3.15", "stream"), calls("other", "stream")),
        (None, Some(&10.0))
    );
}

/// A member counts once, however many cores have links with it.
#[test]
fn peer_metrics_merge_across_cores() {
    let metrics = metrics();
    let links = [0, 1].map(|core| metrics.core(core).unwrap().peers.link(MemberId(0xab)));
    for link in &links {
        link.sent_bytes.add(5);
        link.is_connected.set(1);
    }
    let told = |name: &str, labels: &str| {
        samples(&metrics.render())[&format!("etcd_network_{name}{{{labels}}}")]
    };
    let remote = "Local=\"8e9e05c52164694d\",Remote=\"ab\"";
    assert_eq!(told("peer_sent_bytes_total", "To=\"ab\""), 10.0);
    assert_eq!(told("active_peers", remote), 1.0);
    links[1].is_connected.set(0);
    links[1].disconnected.inc();
    assert_eq!(told("active_peers", remote), 0.0);
    assert_eq!(told("disconnected_peers_total", remote), 1.0);
}

/// The metrics used by the dashboards and alerts of etcd's mixin that apply to a single node.
#[test]
fn etcd_mixin_metrics_are_present() {
    let text = metrics().render();
    for name in [
        "etcd_server_has_leader",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
        "etcd_server_proposals_failed_total",
        "etcd_server_proposals_pending",
        "etcd_server_quota_backend_bytes",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "etcd_disk_wal_fsync_duration_seconds",
        "etcd_disk_backend_commit_duration_seconds",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "etcd_network_peer_received_bytes_total",
        "etcd_network_peer_sent_bytes_total",
        "etcd_network_peer_sent_failures_total",
        "etcd_network_peer_round_trip_time_seconds",
        "grpc_server_started_total",
        "grpc_server_handled_total",
        "process_resident_memory_bytes",
    ] {
        assert!(text.contains(&format!("# TYPE {name} ")), "{name}");
    }
}

#[test]
fn exposition_is_well_formed() {
    let text = metrics().render();
    let mut seen = BTreeSet::new();
    let mut current = String::new();
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            current = rest.split(' ').next().unwrap().to_owned();
            assert!(seen.insert(current.clone()), "{current} comes twice");
        } else if let Some(rest) = line.strip_prefix("# HELP ") {
            let (_, help) = rest.split_once(' ').unwrap();
            assert!(!help.is_empty());
        } else {
            let name = line.split(['{', ' ']).next().unwrap();
            assert!(name.starts_with(&current), "{line} stands under {current}");
        }
    }
    assert!(text.ends_with('\n'));
    let bytes_of_a_block = std::mem::align_of::<super::CoreMetrics>();
    assert_eq!(bytes_of_a_block, 128);
}
