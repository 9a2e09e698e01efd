//! etcd metrics for components that Stoa lacks: the v2 store, the gRPC proxy, snapshot files and
//! bbolt commit phases. They are exported as 0 for monitoring templates and probes that expect
//! every etcd metric.

use super::page::Page;

const NO_V2: &str = "Always 0: Stoa has no v2 store.";
const NO_PROXY: &str = "Always 0: Stoa has no gRPC proxy.";
const NO_FILES: &str = "Always 0: Stoa has neither bbolt nor Raft snapshot files.";

const NUMBERS: [(&str, &str, &str); 8] = [
    ("etcd_debugging_store_expires_total", "counter", NO_V2),
    (
        "etcd_debugging_store_watch_requests_total",
        "counter",
        NO_V2,
    ),
    ("etcd_debugging_store_watchers", "gauge", NO_V2),
    ("etcd_grpc_proxy_cache_hits_total", "gauge", NO_PROXY),
    ("etcd_grpc_proxy_cache_keys_total", "gauge", NO_PROXY),
    ("etcd_grpc_proxy_cache_misses_total", "gauge", NO_PROXY),
    (
        "etcd_grpc_proxy_events_coalescing_total",
        "counter",
        NO_PROXY,
    ),
    (
        "etcd_grpc_proxy_watchers_coalescing_total",
        "gauge",
        NO_PROXY,
    ),
];

/// Counters and the values of their `action` label.
const ACTIONS: [(&str, &[&str]); 2] = [
    ("etcd_debugging_store_reads_total", &["get", "getRecursive"]),
    (
        "etcd_debugging_store_writes_total",
        &["create", "delete", "set", "update"],
    ),
];

/// Duration histograms.
const TIMES: [&str; 8] = [
    "etcd_debugging_disk_backend_commit_rebalance_duration_seconds",
    "etcd_debugging_disk_backend_commit_spill_duration_seconds",
    "etcd_debugging_disk_backend_commit_write_duration_seconds",
    "etcd_debugging_snap_save_marshalling_duration_seconds",
    "etcd_debugging_snap_save_total_duration_seconds",
    "etcd_snap_db_fsync_duration_seconds",
    "etcd_snap_db_save_total_duration_seconds",
    "etcd_snap_fsync_duration_seconds",
];

pub fn render(page: &mut Page) {
    for (name, kind, help) in NUMBERS {
        page.head(name, help, kind);
        page.sample(name, &[], 0);
    }
    for (name, actions) in ACTIONS {
        page.head(name, NO_V2, "counter");
        for action in actions {
            page.sample(name, &[("action", action)], 0);
        }
    }
    for name in TIMES {
        page.head(name, NO_FILES, "histogram");
        page.sample(&format!("{name}_bucket"), &[("le", "+Inf")], 0);
        page.sample(&format!("{name}_sum"), &[], 0);
        page.sample(&format!("{name}_count"), &[], 0);
    }
}
