//! What a modelled Kubernetes cluster asks of the disk of each member.

use std::time::Duration;

use super::{APISERVERS, HISTORY, LIST_OBJECTIVE, Model, WRITE_OBJECTIVE};

/// The size of an entry that `disk` writes to a log, roughly that of a Kubernetes object.
pub const ENTRY_BYTES: usize = 1024;
/// etcd's hardware guide asks ten times as much of a disk from so many nodes on.
const ETCD_LARGE_NODES: usize = 1000;
/// Each rate is measured alone, while a server needs all of them at once.
const MARGIN: f64 = 2.0;
/// A write goes to a WAL that was filled before, and later to the store.
const COPIES: f64 = 3.0;
/// A write waits for the sync in progress and for its own, on more than one member.
const SYNCS: f64 = 4.0;

#[derive(Clone, Copy, Debug)]
pub struct DiskDemand {
    nodes: usize,
    /// Writes a second.
    pub writes: f64,
    /// Their bytes, as entries of the size that is measured.
    pub entries: f64,
    /// In MB/s: the writes, and the whole store again between two compactions.
    pub written: f64,
    /// Reads a second if nothing is cached. A write needs the previous value for the watches.
    pub reads: f64,
    /// In MB/s: the lists of all apiservers at once, within their objective.
    pub listed: f64,
    /// The p99 of a commit in ms, beside a checkpoint and alone.
    pub busy_commit: f64,
    pub commit: f64,
}

impl DiskDemand {
    pub fn of(model: &Model) -> DiskDemand {
        let seconds = |text| crate::span::parse(text).expect("it is valid").as_secs_f64();
        let second = model.history(Duration::from_secs(1));
        let store = model.store();
        let lists = f64::from(APISERVERS) * model.live(Duration::ZERO).bytes;
        let busy_commit = seconds(WRITE_OBJECTIVE) * 1e3 / SYNCS;
        DiskDemand {
            nodes: model.nodes,
            writes: MARGIN * second.versions,
            entries: MARGIN * second.bytes / ENTRY_BYTES as f64,
            written: MARGIN * (COPIES * second.bytes + store.bytes / HISTORY.as_secs_f64()) / 1e6,
            reads: MARGIN * model.operations_per_second(),
            listed: MARGIN * lists / seconds(LIST_OBJECTIVE) / 1e6,
            busy_commit,
            commit: busy_commit / MARGIN,
        }
    }

    /// The same with etcd's guidelines, which ask for:
    ///
    /// - 50 synced writes a second, or 500 for a large cluster.
    /// - A sync's p99 within 10 ms, or 25 ms (its backend commit limit) during database writes.
    /// - 10 or 100 MB/s for a member that is catching up.
    pub fn for_etcd(self) -> DiskDemand {
        let times = if self.nodes < ETCD_LARGE_NODES {
            1.0
        } else {
            10.0
        };
        DiskDemand {
            writes: self.writes.max(50.0 * times),
            written: self.written.max(10.0 * times),
            busy_commit: 25.0,
            commit: 10.0,
            ..self
        }
    }
}
