//! Sweeps the versions that a compaction made unreachable. The shard's background task drives it in
//! bounded steps.
//!
//! After compacting at C, every key keeps its newest version up to C, unless that is a delete below
//! C. A delete at C itself stays for watches that start at C. These are etcd's rules
//! (`server/storage/mvcc/key_index.go`).
//!
//! The sweep walks the history instead of the keys: a version is dropped only if it is a delete or
//! a change up to C superseded it, and either change is in the history. Swept changes leave the
//! history, so each write is visited about once, regardless of the number of keys.

use super::{Index, quota_bytes, record_bytes};
use crate::mvcc::history::Change;
use crate::mvcc::{PageSlot, Value, Version};

/// Progress of the latest compaction's sweep.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    /// Number of swept changes at the compaction revision itself. They stay in the history.
    at_revision: usize,
    done: bool,
}

impl Index {
    /// The latest compaction revision, or 0 if there is none (etcd reports -1). Reads below it must
    /// be rejected even if the sweep is unfinished.
    pub fn compacted(&self) -> i64 {
        self.compacted
    }

    /// Sets the compaction revision, below which nothing may be read. [`Index::compact_step`] drops
    /// the versions; a sweep in progress continues with the new revision. Does nothing unless `rev`
    /// is above the current compaction revision.
    pub fn compact_begin(&mut self, rev: i64) {
        if rev > self.compacted {
            self.compacted = rev;
            self.sweep = Sweep::default();
        }
    }

    /// Sweeps up to `changes` changes and appends the page slots of dropped versions to `dropped`.
    /// Returns whether the sweep is finished.
    pub fn compact_step(&mut self, changes: usize, dropped: &mut Vec<PageSlot>) -> bool {
        for _ in 0..changes {
            if self.sweep.done {
                break;
            }
            match self.next_to_sweep() {
                Some(change) => self.sweep_entry(change.id, dropped),
                None => self.sweep.done = true,
            }
        }
        self.is_swept()
    }

    /// Whether everything that the compaction made unreachable has been dropped.
    pub fn is_swept(&self) -> bool {
        self.sweep.done || self.compacted == 0
    }

    fn next_to_sweep(&mut self) -> Option<Change> {
        let front = *self.history.front()?;
        if front.main < self.compacted {
            self.lifetimes.drop_through(front.main);
            return self.history.pop_front();
        }
        let change = *self.history.get(self.sweep.at_revision)?;
        self.sweep.at_revision += 1;
        (change.main == self.compacted).then_some(change)
    }

    fn sweep_entry(&mut self, id: u32, dropped: &mut Vec<PageSlot>) {
        let compacted = self.compacted;
        let key_len = self.slab.key(id).len();
        let mut gone = Vec::new();
        self.slab[id].compact(compacted, &mut |version| gone.push(version));
        if !gone.is_empty() && self.slab[id].versions().is_empty() {
            self.remove_entry(id);
        }
        for version in gone {
            dropped.extend(self.forget(key_len, version));
        }
    }

    /// Updates the counters for a removed version. Returns its page slot if it was sealed.
    pub(super) fn forget(&mut self, key_len: usize, version: Version) -> Option<PageSlot> {
        self.versions -= 1;
        self.record_bytes -= record_bytes(key_len, &version);
        self.quota_bytes -= quota_bytes(key_len, &version);
        match version.value {
            Value::Deleted => None,
            Value::Staged(bytes) => {
                self.staging.bytes -= bytes.len() as u64;
                None
            }
            Value::Sealed(slot) => Some(slot),
        }
    }
}
