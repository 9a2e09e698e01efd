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

use super::Index;
use super::entry::{Entry, compacted_len};
use crate::mvcc::history::Change;
use crate::mvcc::{PageSlot, Value};

/// Dropping this many versions of a key takes as long as getting to it.
const DROPS_PER_CHANGE: usize = 4;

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
        let mut work = 0;
        while work < changes && !self.sweep.done {
            match self.next_to_sweep() {
                Some(change) => work += 1 + self.sweep_entry(change.id, dropped) / DROPS_PER_CHANGE,
                None => self.sweep.done = true,
            }
        }
        self.longest = self.longest.min(self.history.len() as u64 + 1);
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

    /// Returns the number of versions that it has dropped.
    fn sweep_entry(&mut self, id: u32, dropped: &mut Vec<PageSlot>) -> usize {
        let leaves = &mut self.tree.leaves;
        let versions = leaves.entries.get(id).map_or(&[][..], Entry::versions);
        let count = compacted_len(versions, self.compacted);
        let Some(last) = versions[..count].last() else {
            return 0;
        };
        let (key, is_gone) = (leaves.key(id), count == versions.len());
        if last.is_delete() && leaves.entries[id].is_saved.get() {
            self.saved
                .sweep(&key, last.revision(), leaves.entries.len());
        }
        leaves.entries[id].remove(0..count, |version| {
            let version = version.unpack();
            self.sizes.remove(key.len(), &version);
            if let Value::Sealed(slot) = version.value {
                dropped.push(slot);
            }
        });
        if is_gone {
            self.tree.update(&key, 0, |_, _| {});
            self.forget(&key);
        }
        count
    }
}
