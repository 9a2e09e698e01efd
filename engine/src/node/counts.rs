//! Per-core metrics counters. The core and its shards update them, and the server reads them for
//! its metrics endpoint. They are plain cells because no other core touches them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use crate::error::Error;
use crate::format::effects::Change;
use crate::node::transfers::Transfers;

/// Maximum seal durations buffered between reads. Further samples are dropped.
const SEALS_MAX: usize = 1024;

/// Counts since the start of the node.
#[derive(Debug, Default)]
pub struct Counts {
    /// Keys put.
    pub puts: Cell<u64>,
    /// Keys deleted.
    pub deletes: Cell<u64>,
    /// Bytes of keys and values put.
    pub put_bytes: Cell<u64>,
    /// Ranges read for this core's clients.
    pub ranges: Cell<u64>,
    /// Transactions run for this core's clients.
    pub txns: Cell<u64>,
    /// Events sent to this core's watchers.
    pub events: Cell<u64>,
    /// Versions removed by compactions.
    pub compacted: Cell<u64>,
    /// Leases granted, renewed, revoked (expired ones included) and expired; all but the renewals
    /// on core 0.
    pub leases_granted: Cell<u64>,
    /// See [`Counts::leases_granted`].
    pub leases_renewed: Cell<u64>,
    /// See [`Counts::leases_granted`].
    pub leases_revoked: Cell<u64>,
    /// See [`Counts::leases_granted`].
    pub leases_expired: Cell<u64>,
    /// Raft entries proposed.
    pub batches: Cell<u64>,
    /// Records in the proposed entries.
    pub batched: Cell<u64>,
    /// Revisions assigned here that consist of several parts.
    pub multi_part: Cell<u64>,
    /// Unsettled revisions dropped at the start of an epoch; on core 0.
    pub voided: Cell<u64>,
    /// Whether a peer's checkpoint is being fetched or about to be installed; on core 0.
    pub is_installing: Cell<bool>,
    /// Checkpoints that this member fetched; on core 0.
    pub checkpoints_received: RefCell<Transfers>,
    /// Proposals that failed.
    pub failed: Cell<u64>,
    /// Requests for the leader's revision that timed out.
    pub read_indexes_slow: Cell<u64>,
    /// Requests for the leader's revision that failed, excluding [`Counts::read_indexes_slow`].
    pub read_indexes_failed: Cell<u64>,
    /// Messages sent to other cores.
    pub mail: Cell<u64>,
    /// Checkpoints made; on core 0.
    pub checkpoints: Cell<u64>,
    /// Learner promotions by error message, which is empty for success. Leader's core 0 only.
    pub promotions: RefCell<BTreeMap<String, u64>>,
    seals: RefCell<Vec<u64>>,
}

impl Counts {
    /// Counts the changes of a transaction or of one of its parts.
    pub(crate) fn changes(&self, changes: &[Change]) {
        for change in changes {
            match &change.put {
                Some(put) => {
                    add(&self.puts, 1);
                    add(&self.put_bytes, (change.key.len() + put.value.len()) as u64);
                }
                None => add(&self.deletes, 1),
            }
        }
    }

    /// Counts a learner promotion's outcome. As in etcd, only the leader counts these.
    pub(crate) fn promotion(&self, refused: Option<&Error>) {
        if refused != Some(&Error::NoLeader) {
            let why = refused.map(Error::to_string).unwrap_or_default();
            *self.promotions.borrow_mut().entry(why).or_default() += 1;
        }
    }

    /// Records the time taken to seal staged versions into durable pages.
    pub(crate) fn sealed(&self, ns: u64) {
        let mut seals = self.seals.borrow_mut();
        if seals.len() < SEALS_MAX {
            seals.push(ns);
        }
    }

    /// Drains the seal durations, in nanoseconds, recorded since the last call.
    pub fn take_seals(&self) -> Vec<u64> {
        std::mem::take(&mut *self.seals.borrow_mut())
    }
}

pub(crate) fn add(count: &Cell<u64>, by: u64) {
    count.set(count.get().wrapping_add(by));
}
