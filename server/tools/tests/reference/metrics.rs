//! The tables of metrics, read from what a member and a backup serve at `/metrics`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

use engine::ids::MemberId;
use runtime::local::Executor;
use server::metrics::peer::LogState;
use server::metrics::{Counters, Metrics, transfers};
use server::rpc::{Kind, Method};

use crate::page::{Tables, markdown};

/// A metric stands under the heading of the first prefix that it has.
const HEADINGS: &[(&str, &str)] = &[
    ("stoa_index_", "Memory"),
    ("stoa_memory_", "Memory"),
    ("stoa_watcher_", "Memory"),
    ("stoa_checkpoints_", "Disk"),
    ("stoa_disk_", "Disk"),
    ("stoa_page_", "Disk"),
    ("stoa_volume_", "Disk"),
    ("stoa_wal_", "Disk"),
    ("stoa_damaged_", "Integrity"),
    ("stoa_hash_", "Integrity"),
    ("stoa_scrub_", "Integrity"),
    ("stoa_core_", "Cores"),
    ("stoa_backup_", "Backup"),
    ("stoa_", "Member and cluster"),
    ("etcd_disk_", "Storage"),
    ("etcd_mvcc_", "Storage"),
    ("etcd_network_", "Network and gRPC"),
    ("grpc_", "Network and gRPC"),
    ("etcd_debugging_", "Keys, leases and watches"),
    ("etcd_", "Server"),
];

struct Metric<'a> {
    kind: &'a str,
    help: &'a str,
    /// `None` without a sample.
    labels: Option<BTreeSet<&'a str>>,
}

#[test]
fn the_manuals_page_of_metrics_is_current() {
    let dir = tempfile::tempdir().unwrap();
    let backup = tools::backup::metrics::Metrics::new(dir.path());
    let text = member_with_every_series(dir.path()).render() + &backup.page();
    let mut tables = Tables::default();
    for (name, metric) in parse(&text) {
        // These are Prometheus' standard ones, and some depend on the host.
        if name.starts_with("process_") || name.starts_with("os_") {
            continue;
        }
        let Some(labels) = metric.labels else {
            panic!("give {name} a sample in member_with_every_series, to show its labels");
        };
        let labels: Vec<String> = labels.iter().map(|it| format!("`{it}`")).collect();
        let cells = [
            ("metric", &*format!("`{name}`")),
            ("type", metric.kind),
            ("labels", &labels.join(", ")),
            ("meaning", &markdown(metric.help)),
        ];
        tables.add(heading(name, metric.help), &cells);
    }
    tables.check("docs/reference/metrics.md");
}

fn heading(name: &str, help: &str) -> &'static str {
    if help.starts_with("Always 0") {
        return "Always zero";
    }
    let found = HEADINGS.iter().find(|(prefix, _)| name.starts_with(prefix));
    found.unwrap_or_else(|| panic!("{name} has no heading")).1
}

/// Many series appear only once something has happened.
fn member_with_every_series(data_dir: &Path) -> Metrics {
    let (own, peer) = (1, MemberId(2));
    let metrics = Metrics::new(1, own);

    let node = metrics.node();
    node.checked("livez", "serializable_read", true);
    node.set_alarms(vec![(own, 1)]);
    node.set_promotions([("not ready".to_owned(), 1)].into());
    let certificates = ["file", "name"].map(|kind| ((kind, "a".to_owned()), 1));
    node.set_certificates(0, certificates.into());
    let mut checkpoints = transfers::inherited();
    checkpoints.0.entry(peer).or_default();
    node.set_transfers(checkpoints.clone(), checkpoints);

    let core = metrics.core(0).unwrap();
    let calls: &Counters = core.grpc.get_or_init(Arc::default);
    calls.time_all(true);
    calls.took(Method::KvPut, true, 1);
    calls.called_by(None, Kind::Unary);
    core.peers.link(peer);
    core.peers.set_logs(vec![LogState {
        shard: 0,
        committed: 1,
        kept: 1,
        lacking: vec![(peer, 1)],
    }]);

    std::fs::create_dir_all(server::store_dir::of(data_dir)).unwrap();
    metrics.disk().start(data_dir.to_owned(), None);
    let executor = Executor::on_epoll().unwrap();
    executor.block_on(metrics.disk().refresh());
    metrics
}

fn parse(text: &str) -> BTreeMap<&str, Metric<'_>> {
    let mut metrics = BTreeMap::new();
    for block in text.split("# HELP ").skip(1) {
        let mut lines = block.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
        let labels = lines.map(label_names).reduce(|all, more| &all | &more);
        metrics.insert(name, Metric { kind, help, labels });
    }
    metrics
}

/// Leaves out `le`, which every histogram has.
fn label_names(sample: &str) -> BTreeSet<&str> {
    let pairs = sample.split(['{', ',']).filter_map(|it| it.split_once('='));
    pairs
        .map(|(name, _)| name)
        .filter(|it| *it != "le")
        .collect()
}
