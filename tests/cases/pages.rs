//! HTTP endpoints on the client port: metrics that track client activity, and the health, liveness
//! and readiness probes that Kubernetes uses.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, Instant, SystemTime};

use testkit::client::{Client, create, pb, run};
use testkit::page::samples;
use testkit::target::{Kind, Target};

const LIMIT: Duration = testkit::limit::WAIT_TIMEOUT;

/// Returns the status and body of `GET path`.
fn page(addr: SocketAddr, path: &str) -> (u16, String) {
    testkit::page::page(addr, path).unwrap()
}

/// Scrapes until each metric reaches its minimum. Cores publish their counters within half a
/// second.
fn wait_for(addr: SocketAddr, wanted: &[(&str, f64)]) -> BTreeMap<String, f64> {
    let began = Instant::now();
    loop {
        let samples = samples(addr);
        let missing: Vec<_> = wanted
            .iter()
            .filter(|(name, least)| {
                let value = samples.get(*name);
                value.unwrap_or_else(|| panic!("no {name}")) < least
            })
            .collect();
        if missing.is_empty() {
            return samples;
        }
        assert!(began.elapsed() < LIMIT, "never came: {missing:?}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

async fn work(client: &Client) {
    let lease = pb::LeaseGrantRequest {
        ttl: 600,
        ..Default::default()
    };
    let lease = client.lease_grant(&lease).await.unwrap().id;
    for n in 0..20 {
        client.put_pair(format!("k/{n}"), "value").await.unwrap();
    }
    for n in 0..5 {
        let key = format!("k/{n}").into();
        let delete = pb::DeleteRangeRequest {
            key,
            ..Default::default()
        };
        client.delete_range(&delete).await.unwrap();
    }
    for _ in 0..7 {
        client.get("k/7", "").await.unwrap();
    }
    client.txn(&pb::TxnRequest::default()).await.unwrap();
    let revision = client.get("k", "l").await.unwrap().header.unwrap().revision;
    client.compact_at(revision, true).await.unwrap();
    let revoke = pb::LeaseRevokeRequest { id: lease };
    client.lease_revoke(&revoke).await.unwrap();
    client.defragment(&pb::DefragmentRequest {}).await.unwrap();
}

/// Sends a watch request that is larger than the server receives.
async fn a_broken_stream_counts(client: &Client, addr: SocketAddr) {
    let name = "etcd_network_server_stream_failures_total";
    assert_eq!(samples(addr)[name], 0.0);
    let (mut requests, mut responses) = client.watch().await.unwrap();
    let watch = pb::WatchCreateRequest {
        key: vec![b'k'; 3 << 20].into(),
        ..Default::default()
    };
    requests.send(&create(watch)).unwrap();
    assert!(responses.next_within(LIMIT).await.is_err());
    let (_, text) = page(addr, "/metrics");
    let line = format!("{name}{{API=\"watch\",Type=\"receive\"}} 1\n");
    assert!(text.contains(&line), "{text}");
}

#[test]
#[ignore = "tests/run system"]
fn metrics_track_client_activity() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let addr = target.addr();
    let before = samples(addr);
    assert_eq!(before["etcd_debugging_mvcc_keys_total"], 0.0);
    run(async {
        let client = Client::connect(addr).await.unwrap();
        let (mut requests, mut responses) = client.watch().await.unwrap();
        let watch = pb::WatchCreateRequest {
            key: "k".into(),
            range_end: "l".into(),
            ..Default::default()
        };
        requests.send(&create(watch)).unwrap();
        responses.next_within(LIMIT).await.unwrap().unwrap();
        work(&client).await;
        let mut events = 0;
        while events < 25 {
            let response = responses.next_within(LIMIT).await.unwrap().unwrap();
            events += response.events.len();
        }
        let after = wait_for(
            addr,
            &[
                ("etcd_mvcc_put_total", 20.0),
                ("etcd_mvcc_delete_total", 5.0),
                ("etcd_mvcc_range_total", 8.0),
                ("etcd_mvcc_txn_total", 1.0),
                ("etcd_debugging_mvcc_keys_total", 15.0),
                ("etcd_debugging_mvcc_events_total", 25.0),
                ("etcd_debugging_mvcc_watcher_total", 1.0),
                ("etcd_debugging_mvcc_watch_stream_total", 1.0),
                ("etcd_debugging_mvcc_current_revision", 26.0),
                ("etcd_debugging_mvcc_compact_revision", 26.0),
                ("etcd_debugging_mvcc_db_compaction_keys_total", 9.0),
                ("etcd_debugging_mvcc_total_put_size_in_bytes", 20.0 * 8.0),
                ("etcd_debugging_lease_granted_total", 1.0),
                ("etcd_debugging_lease_revoked_total", 1.0),
                ("etcd_disk_wal_fsync_duration_seconds_count", 10.0),
                ("etcd_disk_wal_write_bytes_total", 1000.0),
                ("etcd_disk_backend_commit_duration_seconds_count", 1.0),
                ("etcd_mvcc_db_total_size_in_bytes", 1.0),
                ("etcd_mvcc_db_total_size_in_use_in_bytes", 1.0),
                ("etcd_server_has_leader", 1.0),
                ("etcd_server_is_leader", 1.0),
                ("etcd_server_proposals_committed_total", 1.0),
                ("etcd_server_proposals_applied_total", 1.0),
                ("etcd_server_quota_backend_bytes", 1.0),
                ("etcd_network_client_grpc_received_bytes_total", 100.0),
                ("etcd_network_client_grpc_sent_bytes_total", 100.0),
                ("grpc_server_started_total", 30.0),
                ("grpc_server_handled_total", 30.0),
                ("process_resident_memory_bytes", 1e6),
                ("stoa_core_batches_total", 10.0),
                ("stoa_core_batched_operations_total", 25.0),
                ("stoa_core_connections", 1.0),
                ("stoa_core_requests_total", 30.0),
                ("stoa_checkpoints_total", 1.0),
            ],
        );
        let puts = after["etcd_mvcc_put_total"] - before["etcd_mvcc_put_total"];
        assert_eq!(puts, 20.0, "each put counts once");
        assert_eq!(after["etcd_debugging_mvcc_keys_total"], 15.0);
        assert_eq!(after["etcd_server_proposals_failed_total"], 0.0);
        a_broken_stream_counts(&client, addr).await;
    });
}

/// An acknowledged write shows in the next scrape, whichever core handled it.
#[test]
#[ignore = "tests/run system"]
fn acknowledged_write_is_in_next_scrape() {
    let target = Target::start(Kind::Stoa(2), &["--cores", "2"]).unwrap();
    let addr = target.addr();
    run(async {
        for n in 0..50 {
            // The connection and the scrape may each land on either core.
            let client = Client::connect(addr).await.unwrap();
            let before = samples(addr)["etcd_mvcc_put_total"];
            client.put_pair(format!("k/{n}"), "value").await.unwrap();
            assert_eq!(samples(addr)["etcd_mvcc_put_total"], before + 1.0);
        }
    });
}

/// Scripts search for etcd's wording.
#[test]
#[ignore = "tests/run compat"]
fn slow_requests_are_logged() {
    let limits = [
        "--warning-apply-duration=1ns",
        "--warning-unary-request-duration=1ns",
    ];
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let target = Target::start(kind, &limits).unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            client.put_pair("slow-key", "value").await.unwrap();
            client.get("slow-key", "").await.unwrap();
        });
        for (message, of) in [
            ("apply request took too long", "read-only range"),
            ("apply request took too long", "value_size:5"),
            ("request stats", "KV/Put"),
            ("request stats", "KV/Range"),
        ] {
            let is_told = |line: &str| {
                [message, of, "slow-key"]
                    .iter()
                    .all(|part| line.contains(part))
            };
            let began = Instant::now();
            while !target.process().log_text().lines().any(is_told) {
                let log = target.process().log_text();
                assert!(began.elapsed() < LIMIT, "no {message} of {of}: {log}");
                std::thread::sleep(Duration::from_millis(20));
            }
        }
    }
}

/// Metrics that are determined by the requests alone.
#[test]
#[ignore = "tests/run compat"]
fn deterministic_metrics_match_etcd() {
    let mut stories = Vec::new();
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let target = Target::start(kind, &[]).unwrap();
        let addr = target.addr();
        let names = [
            "etcd_debugging_auth_revision",
            "etcd_debugging_mvcc_db_compaction_last",
            "etcd_disk_defrag_inflight",
            "etcd_server_leader_changes_seen_total",
        ];
        let told = || names.map(|name| samples(addr)[name]);
        let before = told();
        let begun_s = unix_s();
        run(async { work(&Client::connect(addr).await.unwrap()).await });
        let last = "etcd_debugging_mvcc_db_compaction_last";
        let compacted_s = wait_for(addr, &[(last, 1.0)])[last];
        assert!((begun_s..=unix_s()).contains(&compacted_s), "{compacted_s}");
        let mut after = told();
        after[1] = 0.0;
        stories.push((before, after));
    }
    assert!(
        stories.windows(2).all(|two| two[0] == two[1]),
        "{stories:?}"
    );
    assert_eq!(stories[0].1, [1.0, 0.0, 0.0, 1.0]);
}

fn unix_s() -> f64 {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    now.unwrap().as_secs() as f64
}

/// Compares the status, `Content-Type` and `X-Content-Type-Options`.
#[test]
#[ignore = "tests/run compat"]
fn health_headers_match_etcd() {
    let mut stories = Vec::new();
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let target = Target::start(kind, &[]).unwrap();
        let told = |path: &str| {
            let (head, _) = testkit::page::whole(target.addr(), path).unwrap();
            let head = head.to_ascii_lowercase();
            let header = |name| head.lines().find(|line| line.starts_with(name));
            let status = head.split(' ').nth(1).unwrap().to_owned();
            let headers = [header("content-type:"), header("x-content-type-options:")];
            (
                path.to_owned(),
                status,
                headers.map(|h| h.map(str::to_owned)),
            )
        };
        let paths = ["/health", "/livez", "/readyz", "/readyz?verbose"];
        let mut heads: Vec<_> = paths.iter().map(|path| told(path)).collect();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            client.alarm(&no_space()).await.unwrap();
        });
        heads.extend(paths.iter().map(|path| told(path)));
        assert_eq!(heads[4].1, "503");
        stories.push(heads);
    }
    assert!(
        stories.windows(2).all(|two| two[0] == two[1]),
        "{stories:#?}"
    );
}

/// Raises the alarm for a full disk.
fn no_space() -> pb::AlarmRequest {
    pb::AlarmRequest {
        action: 1,
        alarm: 1,
        ..Default::default()
    }
}

#[test]
#[ignore = "tests/run system"]
fn an_alarm_makes_a_node_unhealthy_and_leaves_it_ready() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let addr = target.addr();
    let healthy = r#"{"health":"true","reason":""}"#;
    assert_eq!(page(addr, "/health"), (200, healthy.to_owned()));
    for path in ["/livez", "/readyz", "/readyz/linearizable_read"] {
        assert_eq!(page(addr, path), (200, "ok\n".to_owned()), "{path}");
    }
    let (_, checks) = page(addr, "/readyz?verbose");
    for check in ["data_corruption", "serializable_read", "linearizable_read"] {
        assert!(checks.contains(&format!("[+]{check} ok\n")), "{checks}");
    }
    let alarm = |action| pb::AlarmRequest {
        action,
        alarm: 1,
        ..Default::default()
    };
    run(async {
        let client = Client::connect(addr).await.unwrap();
        client.alarm(&alarm(1)).await.unwrap();
        let sick = "{\"health\":\"false\",\"reason\":\"ALARM NOSPACE\"}\n";
        assert_eq!(page(addr, "/health"), (503, sick.to_owned()));
        assert_eq!(page(addr, "/health?exclude=NOSPACE").0, 200);
        assert_eq!(page(addr, "/livez").0, 200);
        assert_eq!(page(addr, "/readyz").0, 200);
        client.alarm(&alarm(2)).await.unwrap();
        assert_eq!(page(addr, "/health").0, 200);
    });
    assert_eq!(page(addr, "/nothing").0, 404);
    let samples = samples(addr);
    assert_eq!(samples["etcd_server_health_success"], 3.0);
    assert_eq!(samples["etcd_server_health_failures"], 1.0);
}

#[test]
#[ignore = "tests/run system"]
fn tuning_profile_is_logged_and_persisted() {
    let mut target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let kept = target.data_dir().join("member/TUNING.toml");
    let text = std::fs::read_to_string(&kept).unwrap();
    assert!(text.contains("durable write takes"), "{text}");
    let log = target.process().log_text();
    let line = log
        .lines()
        .find(|line| line.contains("\"starting\""))
        .unwrap();
    for said in ["cores", "profile", "durable write takes", "durable-writes"] {
        assert!(line.contains(said), "{said} in {line}");
    }
    target.stop().unwrap();
    std::fs::write(&kept, text.replacen("name = \"", "name = \"my-", 1)).unwrap();
    target.restart().unwrap();
    let log = target.process().log_text();
    assert!(log.contains("\"profile\":\"my-"), "{log}");
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        client.put_pair("k", "v").await.unwrap();
    });
}

#[test]
#[ignore = "tests/run compat"]
fn debug_vars_match_etcd() {
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let is_stoa = kind != Kind::Etcd;
        let target = Target::start(kind, &[]).unwrap();
        let (status, text) = page(target.addr(), "/debug/vars");
        assert_eq!(status, 200);
        let all: serde_json::Value = serde_json::from_str(&text).unwrap();
        let command = all["cmdline"].as_array().unwrap();
        assert!(command.iter().any(|part| part == "--data-dir"), "{text}");
        assert!(all["file_descriptor_limit"].as_u64().unwrap() > 0);
        let raft = &all["raft.status"];
        assert_eq!(raft["raftState"], "StateLeader", "{raft}");
        assert_eq!(raft["id"], raft["lead"]);
        assert!(raft["term"].as_u64().unwrap() > 0 && raft["commit"].as_u64().unwrap() > 0);
        // Go's heap.
        assert_eq!(all["memstats"].is_object(), !is_stoa);
    }
}

/// etcd 3.7 metrics that Stoa lacks, with the reason.
const NO_SUCH_METRICS: &[(&str, &str)] = &[
    ("go_", "there is no Go in it"),
    ("promhttp_", "of Go's library"),
    ("etcd_server_go_version", "there is no Go in it"),
    (
        "etcd_server_apply_duration_seconds",
        "a change is evaluated before it is logged: nothing is left to apply",
    ),
    (
        "etcd_debugging_mvcc_range_total",
        "was replaced by etcd_mvcc_range_total in 3.4",
    ),
];

/// The metric names and types in `/metrics`.
fn types(addr: SocketAddr) -> Vec<String> {
    let text = page(addr, "/metrics").1;
    let lines = text.lines().filter_map(|l| l.strip_prefix("# TYPE "));
    lines.map(str::to_owned).collect()
}

#[test]
#[ignore = "tests/run compat"]
fn metric_names_and_types_match_etcd() {
    let extensive = ["--metrics", "extensive"];
    let etcd = Target::start(Kind::Etcd, &extensive).unwrap();
    let stoa = Target::start(Kind::Stoa(1), &extensive).unwrap();
    // Labelled metrics appear only after their first observation.
    for addr in [etcd.addr(), stoa.addr()] {
        run(async {
            let client = Client::connect(addr).await.unwrap();
            client.put_pair("k", "v").await.unwrap();
            client.get("k", "").await.unwrap();
            client.alarm(&no_space()).await.unwrap();
        });
        assert_eq!(page(addr, "/livez").0, 200);
    }
    let (theirs, ours) = (types(etcd.addr()), types(stoa.addr()));
    for wanted in &theirs {
        let excused = NO_SUCH_METRICS
            .iter()
            .any(|(name, _)| wanted.starts_with(name));
        assert_ne!(ours.contains(wanted), excused, "{wanted}");
    }
    assert!(theirs.len() > 50, "{theirs:?}");
}

/// Scripts and alerts rely on these: the server version comes first in `/version`, a quota of -1 is
/// reported as given, and irrelevant flags and variables are ignored.
#[test]
#[ignore = "tests/run compat"]
fn version_and_quota_output_match_etcd() {
    let told = |kind: Kind| {
        let flags = [
            "--quota-backend-bytes=-1",
            "-v",
            "--peer-election-timeout=1",
        ];
        let mut target = Target::prepare(kind, &flags).unwrap();
        if target.is_stoa() {
            // Go programs tolerate non-UTF-8 environment variables; Rust programs by default do
            // not.
            let mut command = target.command();
            command
                .env("OTHER", OsStr::from_bytes(b"\xff"))
                .arg("--version");
            assert!(command.status().unwrap().success());
        }
        target.restart().unwrap();
        let version = page(target.addr(), "/version").1;
        let first = version.split('"').nth(3).map(str::to_owned);
        (
            first,
            samples(target.addr())["etcd_server_quota_backend_bytes"],
        )
    };
    let etcd = told(Kind::Etcd);
    assert_eq!(told(Kind::Stoa(2)), etcd);
}
