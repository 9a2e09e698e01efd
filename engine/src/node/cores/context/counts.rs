//! Per-core metrics counters. The core and its shards update them, and the server reads them for
//! its metrics endpoint. They are plain cells because no other core touches them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use crate::env::Clock;
use crate::error::Error;
use crate::format::effects::Change;
use crate::node::cores::transfers::Transfers;

/// What a value for a histogram measures. Durations are in nanoseconds.
#[derive(Clone, Copy, Debug)]
pub enum Sample {
    /// Sealing staged versions into durable pages.
    Seal,
    /// Hashing the store at a revision.
    Hash,
    /// A shard's whole sweep after a compaction.
    Sweep,
    /// One step of a sweep, during which its core serves nobody.
    SweepStep,
    /// The part of such a step that is spent in the index.
    IndexSweepStep,
    /// The TTL of a new lease, in seconds.
    LeaseTtl,
}

type Observer = Box<dyn Fn(Sample, u64)>;

/// The work of the scrubber and the hash checks. All but the bytes are counted on core 0.
#[derive(Clone, Debug, Default)]
pub struct CheckCounts {
    pub scrubbed_bytes: Cell<u64>,
    /// Completed passes.
    pub scrubs: Cell<u64>,
    /// Damaged files other than pages that the scrubber has found.
    pub damaged_files: Cell<u64>,
    /// Hash checks by their result.
    pub agreed: Cell<u64>,
    pub differed: Cell<u64>,
    pub incomplete: Cell<u64>,
}

/// Counts since the start of the node.
#[derive(Default)]
pub struct Counts {
    /// Keys put.
    pub puts: Cell<u64>,
    /// Values that were loaded for ranges.
    pub values_read: Cell<u64>,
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
    /// Page files whose rewrite made runs.
    pub sorted_files: Cell<u64>,
    /// Bytes of the records that were written to runs.
    pub sorted_bytes: Cell<u64>,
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
    pub checks: CheckCounts,
    /// Proposals that failed.
    pub failed: Cell<u64>,
    /// Writes of this core's clients that lost their leader or their connection to it, and were
    /// then answered from the log, sent again, or left with an unknown outcome.
    pub writes_recovered: Cell<u64>,
    /// See [`Counts::writes_recovered`].
    pub writes_resent: Cell<u64>,
    /// See [`Counts::writes_recovered`].
    pub writes_unknown: Cell<u64>,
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
    observer: RefCell<Option<Observer>>,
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

    /// Passes all later samples to `observer`.
    pub fn observe(&self, observer: Observer) {
        self.observer.replace(Some(observer));
    }

    pub(crate) fn sample(&self, sample: Sample, value: u64) {
        if let Some(observer) = &*self.observer.borrow() {
            observer(sample, value);
        }
    }

    /// Samples the time since `began_ns`.
    pub(crate) fn time(&self, sample: Sample, clock: &dyn Clock, began_ns: u64) {
        self.sample(sample, clock.now_ns().saturating_sub(began_ns));
    }
}

pub(crate) fn add(count: &Cell<u64>, by: u64) {
    count.set(count.get().wrapping_add(by));
}
