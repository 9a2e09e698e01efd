//! What a modelled Kubernetes cluster asks of the disk of each member.

use std::time::Duration;

use super::case::ENTRY_BYTES;
use crate::model::{APISERVERS, HISTORY, Inputs, LIST_OBJECTIVE, Model, WRITE_OBJECTIVE};

/// Each rate is measured alone, while a server needs all of them at once.
const MARGIN: f64 = 2.0;
/// A write goes to a WAL that was filled before, and later to the store.
const COPIES: f64 = 3.0;
/// A write waits for the sync in progress and for its own, on more than one member.
const SYNCS: f64 = 4.0;

pub struct Demand {
    pub nodes: u32,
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

impl Demand {
    pub fn of(nodes: u32, inputs: Inputs) -> Demand {
        let seconds = |text| crate::span::parse(text).expect("it is valid").as_secs_f64();
        let model = inputs.apply(Model::of_nodes(nodes as usize));
        let second = model.history(Duration::from_secs(1));
        let store = model.live(Duration::MAX) + model.history(2 * HISTORY);
        let lists = f64::from(APISERVERS) * model.live(Duration::ZERO).bytes;
        let busy_commit = seconds(WRITE_OBJECTIVE) * 1e3 / SYNCS;
        Demand {
            nodes,
            writes: MARGIN * second.versions,
            entries: MARGIN * second.bytes / ENTRY_BYTES as f64,
            written: MARGIN * (COPIES * second.bytes + store.bytes / HISTORY.as_secs_f64()) / 1e6,
            reads: MARGIN * model.operations_per_second(),
            listed: MARGIN * lists / seconds(LIST_OBJECTIVE) / 1e6,
            busy_commit,
            commit: busy_commit / MARGIN,
        }
    }
}
