//! A shard's in-memory index of keys, their versions and the locations of their values. Evaluation,
//! reads and background work all use it.
//!
//! Each key has an entry in a slab. A B+tree orders the entry ids by key and counts the live keys
//! in every subtree. The history lists changes by revision. All operations are synchronous and
//! deterministic.

mod build;
mod check;
mod compact;
mod heads;
mod node;
mod range;
mod slab;
mod staging;
mod tree;

use self::compact::Sweep;
use self::slab::Slab;
use self::staging::Staging;
use self::tree::Tree;
use super::history::{Change, History};
use super::key_lifetimes::KeyLifetimes;
use super::{Key, Value, Version};
use crate::error::Error;
use crate::format::page;
use crate::ids::Revision;
use crate::mvcc::directories::Listing;

pub use self::build::Builder;
pub use self::range::Counter;
pub use self::staging::Unsealed;

/// Estimated size of a version in a checkpoint: revisions, version, lease and page slot.
const VERSION_BYTES: u64 = 56;

/// The least that etcd stores for a version beside its key and value, which is for a delete: a leaf
/// element of 16 bytes, a revision of 18, and the key's tag and length.
const QUOTA_VERSION_BYTES: u64 = 36;

#[derive(Debug)]
pub struct Index {
    pub(super) slab: Slab,
    tree: Tree,
    pub(super) history: History,
    pub(super) lifetimes: KeyLifetimes,
    staging: Staging,
    pub(super) compacted: i64,
    sweep: Sweep,
    /// Total number of versions.
    versions: u64,
    key_bytes: u64,
    record_bytes: u64,
    quota_bytes: u64,
    /// Upper bound on the revisions in the index.
    newest: Revision,
    listing: Option<Listing>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexStats {
    /// Number of keys, including deleted ones that are not yet compacted.
    pub keys: u64,
    pub live_keys: u64,
    /// Number of versions, including deletes.
    pub versions: u64,
    /// Bytes of values in memory, not yet in a page.
    pub staged_bytes: u64,
    pub changes: u64,
    /// Approximate size of the keys and versions in a checkpoint.
    pub stored_bytes: u64,
    /// Size of all versions as records in pages, whether they are sealed yet or not.
    pub record_bytes: u64,
    /// What all versions count towards the quota.
    pub quota_bytes: u64,
}

/// What `version` counts towards the quota. Never more than in etcd, so that its quota is enough.
fn quota_bytes(key_len: usize, version: &Version) -> u64 {
    QUOTA_VERSION_BYTES + (key_len + version.value_len()) as u64
}

/// Bytes that `version` takes in a page. A delete has no record.
fn record_bytes(key_len: usize, version: &Version) -> u64 {
    match version.is_delete() {
        true => 0,
        false => page::record_bytes(key_len, version.value_len()) as u64,
    }
}

impl Default for Index {
    fn default() -> Self {
        Self::new()
    }
}

impl Index {
    pub fn new() -> Self {
        Self {
            slab: Slab::new(),
            tree: Tree::new(),
            history: History::default(),
            lifetimes: KeyLifetimes::default(),
            staging: Staging::default(),
            compacted: 0,
            sweep: Sweep::default(),
            versions: 0,
            key_bytes: 0,
            record_bytes: 0,
            quota_bytes: 0,
            newest: Revision::default(),
            listing: None,
        }
    }

    /// Adds a new version of `key`.
    ///
    /// # Panics
    /// If `version.revision` is not greater than every revision in the index.
    pub fn stage(&mut self, key: &[u8], version: Version) {
        assert!(self.newest < version.revision, "revisions must increase");
        self.newest = version.revision;
        self.versions += 1;
        self.record_bytes += record_bytes(key.len(), &version);
        self.quota_bytes += quota_bytes(key.len(), &version);
        let revision = version.revision;
        let staged = match &version.value {
            Value::Staged(bytes) => Some(bytes.len() as u64),
            Value::Deleted | Value::Sealed(_) => None,
        };
        let lives = !version.is_delete();
        let (id, news) = match self.tree.find(&self.slab, key) {
            Some(id) => {
                let entry = &mut self.slab[id];
                let news = entry.is_alive() != lives;
                entry.push(version);
                if news {
                    self.tree.set_live(&self.slab, id);
                }
                (id, news)
            }
            None => {
                self.key_bytes += key.len() as u64;
                self.list(key);
                let id = self.slab.add(Key::from(key), vec![version]);
                self.tree.insert(&self.slab, id);
                (id, lives)
            }
        };
        let change = Change::of(revision, id);
        self.history.push(change);
        if news {
            self.lifetimes.note(change, lives);
        }
        if let Some(bytes) = staged {
            self.staging.bytes += bytes;
            self.staging.changes.push_back(change);
        }
    }

    /// Lists all keys in `listing`, and keeps it up to date.
    pub fn list_in(&mut self, mut listing: Listing) {
        self.seek_entries(None, usize::MAX, |_, entry| listing.add(entry.key()));
        self.listing = Some(listing);
    }

    /// Lists `key`, whether or not it is in the index, until [`Index::unlist`].
    pub fn list(&mut self, key: &[u8]) {
        self.listing.iter_mut().for_each(|it| it.add(key));
    }

    pub fn unlist(&mut self, key: &[u8]) {
        self.listing.iter_mut().for_each(|it| it.remove(key));
    }

    /// The pair that a read at `rev` has picked as `id`.
    ///
    /// # Errors
    /// A compaction above `rev` has started since, so that `id` may be another key's.
    pub fn picked(&self, id: u32, rev: i64) -> Result<(&Key, &Version), Error> {
        if rev < self.compacted {
            return Err(Error::Compacted);
        }
        let entry = &self.slab[id];
        Ok((entry.key(), entry.at(rev).ok_or(Error::Compacted)?))
    }

    /// Average key length; 0 for an empty index.
    pub fn mean_key_bytes(&self) -> u64 {
        self.key_bytes / self.stats().keys.max(1)
    }

    /// The newest version of `key`, even if it is a delete.
    pub fn newest(&self, key: &[u8]) -> Option<&Version> {
        self.entry(key)?.versions().last()
    }

    /// The version of `key` visible at `rev`; `None` if the key was absent or deleted then.
    pub fn at(&self, key: &[u8], rev: i64) -> Option<&Version> {
        self.entry(key)?.at(rev)
    }

    /// Exactly the version of `key` that was written at `revision`.
    pub fn version_of(&self, key: &[u8], revision: Revision) -> Option<&Version> {
        self.entry(key)?.version_of(revision)
    }

    /// The version of `key` visible just before `rev_main`. `None` if there was none or that
    /// revision is compacted (etcd's rule for `prev_kv` in watch events).
    pub fn previous(&self, key: &[u8], rev_main: i64) -> Option<&Version> {
        let before = rev_main.checked_sub(1)?;
        if before < self.compacted {
            return None;
        }
        self.at(key, before)
    }

    /// Updates the location of the value of `key` at `revision`, after sealing or a page rewrite.
    /// Returns the old location, or `None` if the version is gone, which makes the new one garbage.
    ///
    /// # Panics
    /// If the version is sealed and `place` is staged.
    pub fn relocate(&mut self, key: &[u8], revision: Revision, place: Value) -> Option<Value> {
        let id = self.tree.find(&self.slab, key)?;
        let version = self.slab[id].version_of_mut(revision)?;
        if version.is_delete() || matches!(place, Value::Deleted) {
            return None;
        }
        let was_staged = matches!(version.value, Value::Staged(_));
        if let Value::Staged(bytes) = &place {
            // Restaging would require reinserting the version into the staging list.
            assert!(was_staged, "a version in a page cannot be staged again");
            self.staging.bytes += bytes.len() as u64;
        }
        let former = std::mem::replace(&mut version.value, place);
        if let Value::Staged(bytes) = &former {
            self.staging.bytes -= bytes.len() as u64;
            self.prune_staged();
        }
        Some(former)
    }

    /// Drops every version above `rev`, to roll back to the settled prefix when an epoch ends.
    /// `rev` must not be below the compaction revision. Returns the affected keys.
    pub fn drop_above(&mut self, rev: i64) -> Vec<Key> {
        debug_assert!(
            rev >= self.compacted,
            "only settled revisions are compacted"
        );
        let mut keys = Vec::new();
        self.staging.drop_above(rev);
        while self.history.back().is_some_and(|change| change.main > rev) {
            let Some(change) = self.history.pop_back() else {
                break;
            };
            let Some(entry) = self.entry_of(change) else {
                continue;
            };
            let key_len = entry.key().len();
            keys.push(entry.key().clone());
            let was_alive = entry.is_alive();
            let version = entry.pop();
            let entry = &self.slab[change.id];
            if entry.versions().is_empty() {
                self.remove_entry(change.id);
            } else if entry.is_alive() != was_alive {
                self.tree.set_live(&self.slab, change.id);
            }
            if let Some(version) = version {
                self.forget(key_len, version);
            }
        }
        self.lifetimes.drop_above(rev);
        self.newest = self.newest.min(Revision::new(rev, i64::MAX));
        keys
    }

    /// Size statistics. Cheap enough to call for every batch.
    pub fn stats(&self) -> IndexStats {
        let counts = self.tree.counts();
        IndexStats {
            keys: counts.keys,
            live_keys: counts.live,
            versions: self.versions,
            staged_bytes: self.staging.bytes,
            changes: self.history.len() as u64,
            stored_bytes: self.key_bytes + self.versions * VERSION_BYTES,
            record_bytes: self.record_bytes,
            quota_bytes: self.quota_bytes,
        }
    }

    /// Approximate memory usage, excluding staged values. It walks the tree.
    pub fn memory_bytes(&self) -> u64 {
        let keys = self.slab.len() as u64;
        // Each key is one allocation with two reference counts and a word of allocator overhead.
        let key_heap = self.key_bytes + keys * 24;
        let more_versions = self.versions.saturating_sub(keys) * size_of::<Version>() as u64;
        let lists = self.history.memory_bytes()
            + self.lifetimes.memory_bytes()
            + self.staging.changes.capacity() * 16;
        (self.slab.memory_bytes() + self.tree.memory_bytes() + lists) as u64
            + key_heap
            + more_versions
    }

    fn entry(&self, key: &[u8]) -> Option<&slab::Entry> {
        let id = self.tree.find(&self.slab, key)?;
        Some(&self.slab[id])
    }

    /// The entry of `change`, if that is still its newest version.
    fn entry_of(&mut self, change: Change) -> Option<&mut slab::Entry> {
        let entry = &mut self.slab[change.id];
        let newest = entry.versions().last()?;
        (newest.revision == change.revision()).then_some(entry)
    }

    /// Removes an entry that has no versions. Its live bit in the tree must not have been updated.
    pub(super) fn remove_entry(&mut self, id: u32) {
        self.key_bytes -= self.slab.key(id).len() as u64;
        if let Some(listing) = &mut self.listing {
            listing.remove(self.slab.key(id));
        }
        self.tree.remove(&self.slab, id);
        self.slab.remove(id);
    }
}

#[cfg(test)]
mod tests;
