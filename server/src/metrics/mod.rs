//! The node's metrics and their rendering for `/metrics`. Each core updates its own counters; any
//! core can render them all.
//!
//! Boot creates one [`Metrics`]. Core i gets `metrics.core(i)`, an `Arc` to a block that only it
//! writes, so the request path needs no lock or atomic read-modify-write. Node-wide values are in
//! [`NodeMetrics`]. Names, types and buckets match etcd 3.7 so that its dashboards and alerts work.
//! Metrics that etcd lacks start with `stoa_`. The help texts make up `docs/reference/metrics.md`.

pub mod absent;
pub mod activity;
mod cell;
mod core;
pub mod disk;
pub mod grpc;
mod integrity;
pub mod node;
pub mod page;
pub mod peer;
mod process;
pub mod recent;
pub mod slow_syncs;
pub mod transfers;

use std::sync::Arc;

pub use cell::Snapshot;
use engine::ids::MemberId;
pub use grpc::Counters;
pub use node::NodeMetrics;
use page::Page;

pub use self::core::CoreMetrics;
use crate::config::version;

#[derive(Clone, Debug)]
pub struct Metrics {
    pub integrity: Arc<integrity::IntegrityMetrics>,
    node: Arc<NodeMetrics>,
    cores: Vec<Arc<CoreMetrics>>,
    disk: Arc<disk::DiskMeter>,
    started_s: f64,
}

impl Metrics {
    pub fn new(cores: u16, member_id: u64) -> Self {
        Self {
            integrity: Arc::default(),
            node: Arc::new(NodeMetrics::new(member_id)),
            cores: (0..cores).map(|_| Arc::default()).collect(),
            disk: Arc::default(),
            started_s: process::start_time_s(),
        }
    }

    pub fn with_gates(self, gates: &crate::config::Gates) -> Self {
        self.integrity.set_gates(gates);
        self
    }

    pub fn node(&self) -> &Arc<NodeMetrics> {
        &self.node
    }

    /// The metrics of `core`, which only that core may write. `None` if there is no such core.
    pub fn core(&self, core: u16) -> Option<&Arc<CoreMetrics>> {
        self.cores.get(usize::from(core))
    }

    pub fn cores(&self) -> impl Iterator<Item = &CoreMetrics> {
        self.cores.iter().map(Arc::as_ref)
    }

    pub fn disk(&self) -> &disk::DiskMeter {
        &self.disk
    }

    /// Renders the Prometheus text format (version 0.0.4) in about 100 us. Values are read one by
    /// one while the cores keep updating them.
    pub fn render(&self) -> String {
        let mut page = Page::default();
        let cores: Vec<&CoreMetrics> = self.cores().collect();
        self.node.render(&mut page);
        self.integrity.render(&mut page);
        core::render(&cores, &mut page);
        let calls = cores.iter().filter_map(|core| core.grpc.get());
        grpc::render(&calls.map(Arc::as_ref).collect::<Vec<_>>(), &mut page);
        let peers: Vec<_> = cores.iter().map(|core| &core.peers).collect();
        peer::render(MemberId(self.node.member_id()), &peers, &mut page);
        process::render(self.started_s, &mut page);
        self.disk.render(&mut page);
        absent::render(&mut page);
        let dropped = crate::log::dropped_lines();
        page.counter(
            "stoa_log_lines_dropped_total",
            "Log lines dropped because the log's destination was too slow.",
            dropped,
        );
        page.labelled_gauge(
            "stoa_build_info",
            "Stoa's version, and the etcd version that it reports; always 1.",
            &[("version", version::OWN), ("etcd_version", version::ETCD)],
            1,
        );
        page.finish()
    }
}

pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

#[cfg(test)]
mod tests;
