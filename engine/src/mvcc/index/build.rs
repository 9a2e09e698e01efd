//! Bulk-loads an index from a checkpoint. Entries arrive in key order, so the tree is built in one
//! pass, and the history is sorted once.

use super::Index;
use super::attachments::Attachments;
use super::entry::{Entry, compacted_len};
use super::keys::separator;
use super::leaves::{LEAF_BYTES, Leaves};
use super::node::Subtree;
use super::save::Saved;
use super::tree::{BUILT, Tree};
use crate::error::Error;
use crate::mvcc::history::Change;
use crate::mvcc::packed::Packed;
use crate::mvcc::version::{Key, PageSlot, Value};

/// Until the history is sorted, these bits of a change's id mark a key's creation and deletion.
const BORN: u32 = 1 << 31;
const DIED: u32 = 1 << 30;

/// Builds an index from entries in key order.
#[derive(Debug, Default)]
pub struct Builder {
    index: Index,
    leaves: Leaves,
    /// The finished leaves, each with the separator before it, and their last key.
    level: Vec<(Key, Subtree)>,
    last: Option<Key>,
    /// The next leaf.
    keys: Vec<Key>,
    ids: Vec<u32>,
    key_bytes: usize,
    changes: Vec<Change>,
    attached: Vec<(i64, u32)>,
}

impl Builder {
    /// For a checkpoint at revision `settled`. `compacted` is 0 if there was no compaction.
    pub fn new(settled: i64, compacted: i64) -> Self {
        let mut builder = Self::default();
        builder.index.saved = Saved::at(settled);
        // The log has the versions for which a later compaction drops those here.
        builder.index.compact_begin(compacted.min(settled));
        builder
    }

    /// Adds a key and its sealed versions, oldest first, except those that are compacted. `kept`
    /// gets the slots of the others.
    ///
    /// # Errors
    /// Keys or revisions are not ascending, which means the input is corrupt.
    pub fn push(
        &mut self,
        key: &[u8],
        versions: &[Packed],
        mut kept: impl FnMut(&PageSlot),
    ) -> Result<(), Error> {
        if (self.keys.last().or(self.last.as_ref())).is_some_and(|last| **last >= *key) {
            return Err(damaged("keys out of order", key));
        }
        if versions.is_empty() || !versions.is_sorted_by(|a, b| a.revision() < b.revision()) {
            return Err(damaged("revisions of a key out of order", key));
        }
        let index = &mut self.index;
        let versions = &versions[compacted_len(versions, index.compacted)..];
        if versions.is_empty() {
            return Ok(());
        }
        index.longest = index.longest.max(versions.len() as u64);
        let entry = Entry::saved(versions);
        index.sizes.current_bytes += entry.current_bytes(key.len());
        let (lease, id) = (entry.lease(), self.leaves.entries.insert(entry));
        assert!(id < DIED, "fewer than 2^30 keys on a shard");
        self.attached.extend((lease != 0).then_some((lease, id)));
        let mut is_alive = false;
        for version in versions.iter().map(Packed::unpack) {
            if u32::try_from(version.revision.sub).is_err() {
                return Err(damaged("a sub-revision is out of bounds", key));
            }
            index.sizes.add(key.len(), &version);
            index.newest = index.newest.max(version.revision);
            if let Value::Sealed(slot) = &version.value {
                kept(slot);
            }
            let turn = match (
                std::mem::replace(&mut is_alive, !version.is_delete()),
                is_alive,
            ) {
                (false, true) => BORN,
                (true, false) => DIED,
                _ => 0,
            };
            if version.revision.main >= index.compacted {
                self.changes.push(Change::of(version.revision, id | turn));
            }
        }
        index.sizes.key_bytes += key.len() as u64;
        self.key_bytes += key.len();
        self.keys.push(Key::from(key));
        self.ids.push(id);
        if self.ids.len() == BUILT || self.key_bytes > LEAF_BYTES {
            self.close_leaf();
        }
        Ok(())
    }

    /// # Errors
    /// Two changes have the same revision, which means the input is corrupt.
    pub fn finish(mut self) -> Result<Index, Error> {
        self.close_leaf();
        let mut index = self.index;
        index.tree = Tree::build(self.leaves, self.level);
        index.attachments = Attachments::new(self.attached);
        self.changes
            .sort_unstable_by_key(|it| i128::from(it.main) << 32 | i128::from(it.sub));
        for marked in self.changes {
            let id = marked.id & !(BORN | DIED);
            let change = Change { id, ..marked };
            if index.history.back().map(|it| it.revision()) == Some(change.revision()) {
                return Err(damaged("duplicate revision", &index.tree.leaves.key(id)));
            }
            index.history.push(change);
            // Counts are never requested below the compaction revision.
            if marked.id != id && change.main > index.compacted {
                index.lifetimes.note(change, marked.id & BORN != 0);
            }
        }
        // `push` already compacted every entry. This only marks the sweep as done.
        index.compact_step(usize::MAX, &mut Vec::new());
        Ok(index)
    }

    fn close_leaf(&mut self) {
        let Some(first) = self.keys.first() else {
            return;
        };
        let before = self.last.as_ref().map(|last| separator(last, first));
        let (mut live, mut newest) = (0, 0);
        for (place, id) in self.ids.iter().enumerate() {
            let entry = &self.leaves.entries[*id];
            live |= u64::from(entry.is_alive()) << place;
            newest = newest.max(entry.versions().last().map_or(0, Packed::main));
        }
        let leaf = self.leaves.add(&self.keys, &self.ids, [live, 0]);
        let leaf = Subtree::leaf(&self.leaves, leaf, newest);
        self.level.push((before.unwrap_or_default(), leaf));
        (self.last, self.key_bytes) = (self.keys.pop(), 0);
        self.keys.clear();
        self.ids.clear();
    }
}

fn damaged(what: &str, key: &[u8]) -> Error {
    Error::Damaged(format!(
        "index of a checkpoint: {what} at key {}",
        key.escape_ascii()
    ))
}

#[cfg(test)]
mod tests;
