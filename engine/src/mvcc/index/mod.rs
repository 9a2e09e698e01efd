//! A shard's in-memory index of keys, their versions and the locations of their values. Evaluation,
//! reads and background work all use it.
//!
//! A B+tree has the keys, and for each the id of an entry with its versions. The history lists
//! changes by revision. All operations are synchronous and deterministic.

mod arena;
mod attachments;
mod build;
mod changes;
#[cfg(any(test, feature = "testing"))]
mod check;
mod compact;
mod count;
mod entry;
mod key_map;
mod keys;
mod leaves;
mod lookups;
mod node;
mod range;
mod save;
mod sizes;
mod staging;
mod tree;
pub mod usage;

use std::borrow::Cow;
use std::collections::VecDeque;

use bytes::Bytes;

use self::attachments::Attachments;
pub use self::build::Builder;
pub use self::changes::ChangeSearch;
use self::compact::Sweep;
pub use self::count::Counter;
use self::count::RecentCounts;
use self::entry::Entry;
pub use self::key_map::KeyMap;
pub use self::lookups::{Each, LOOKUPS, at_each, prefetch_each};
use self::save::Saved;
pub use self::save::Saver;
use self::sizes::Sizes;
pub use self::staging::Unsealed;
use self::tree::Tree;
use super::directories::{Listing, directory};
use super::history::{Change, History};
use super::key_lifetimes::KeyLifetimes;
use super::packed::Packed;
use super::version::{Key, PageSlot, Value, Version};
use crate::error::Error;
use crate::ids::Revision;

/// A generous estimate of a version in a checkpoint: revisions, version, lease and page slot.
const VERSION_BYTES: u64 = 36;

#[derive(Debug, Default)]
pub struct Index {
    tree: Tree,
    pub(super) history: History,
    lifetimes: KeyLifetimes,
    /// The versions not yet sealed, by revision. Compaction and sealing leave stale changes here,
    /// which are dropped when they reach the front.
    staged: VecDeque<Change>,
    attachments: Attachments,
    compacted: i64,
    sweep: Sweep,
    saved: Saved,
    sizes: Sizes,
    recent_counts: RecentCounts,
    /// Upper bound on the revisions in the index.
    newest: Revision,
    /// How often [`Index::drop_above`] has run.
    rollbacks: u64,
    /// Upper bound on the versions of any one key.
    longest: u64,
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
    /// The part of `record_bytes` that is the newest version of each live key.
    pub current_bytes: u64,
    /// What all versions count towards the quota.
    pub quota_bytes: u64,
}

impl Index {
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a new version of `key`, and returns the key's id.
    ///
    /// # Panics
    /// If `version.revision` is not greater than every revision in the index.
    pub fn stage(&mut self, key: &[u8], version: Version) -> u32 {
        assert!(self.newest < version.revision, "revisions must increase");
        self.newest = version.revision;
        self.sizes.add(key.len(), &version);
        let (revision, lives) = (version.revision, !version.is_delete());
        let is_staged = matches!(version.value, Value::Staged(_));
        let (id, is_new, lived) = self.tree.update(key, revision.main, |id, entry| {
            let before = (id, entry.versions().is_empty(), entry.is_alive());
            let lease = entry.lease();
            self.sizes.current_bytes -= entry.current_bytes(key.len());
            entry.push(version.into());
            self.sizes.current_bytes += entry.current_bytes(key.len());
            self.longest = self.longest.max(entry.versions().len() as u64);
            self.attachments.change(id, lease, entry.lease());
            before
        });
        if is_new {
            self.sizes.key_bytes += key.len() as u64;
            self.list(key);
        }
        let change = Change::of(revision, id);
        self.history.push(change);
        if lived != lives {
            self.lifetimes.note(change, lives);
        }
        if is_staged {
            self.staged.push_back(change);
        }
        id
    }

    /// The last version before the newest revision, `main`, of the key for which
    /// [`Index::stage`] has just returned `id`. It may be a delete.
    pub fn replaced(&self, id: u32, main: i64) -> Option<Cow<'_, Version>> {
        let mut versions = self.tree.leaves.entries[id].versions().iter();
        versions.rfind(|it| it.main() < main).map(Packed::unpack)
    }

    /// Lists all keys in `listing`, and keeps it up to date.
    pub fn list_in(&mut self, mut listing: Listing) {
        let (mut last, mut keys) = (Key::new(), 0);
        self.seek_entries(None, usize::MAX, |_, key, _| {
            let name = key.strip_prefix(&last[..]);
            if name.is_none_or(|name| name.contains(&b'/')) {
                listing.add(&last, std::mem::take(&mut keys));
                last = Key::from(directory(key));
            }
            keys += 1;
        });
        listing.add(&last, keys);
        self.listing = Some(listing);
    }

    /// Lists `key`, whether or not it is in the index, until [`Index::unlist`].
    pub fn list(&mut self, key: &[u8]) {
        self.listing.iter_mut().for_each(|it| it.add(key, 1));
    }

    pub fn unlist(&mut self, key: &[u8]) {
        self.listing.iter_mut().for_each(|it| it.remove(key));
    }

    /// The version that a read at `rev` has picked as `id`.
    ///
    /// # Errors
    /// A compaction above `rev` has started since, so that `id` may be another key's.
    #[inline(always)]
    pub fn picked(&self, id: u32, rev: i64) -> Result<&Packed, Error> {
        if rev < self.compacted {
            return Err(Error::Compacted);
        }
        let Some(version) = self.tree.leaves.entries[id].versions_upto(rev).last() else {
            return Err(Error::Compacted);
        };
        Ok(version)
    }

    /// The key of a version that [`Index::picked`] has just returned, in two parts.
    #[inline]
    pub fn picked_key(&self, id: u32) -> [&[u8]; 2] {
        self.tree.leaves.key_parts(id)
    }

    /// Average key length; 0 for an empty index.
    pub fn mean_key_bytes(&self) -> u64 {
        self.sizes.key_bytes / self.stats().keys.max(1)
    }

    /// The newest version of `key`, even if it is a delete.
    pub fn newest(&self, key: &[u8]) -> Option<Cow<'_, Version>> {
        self.entry(key)?.versions().last().map(Packed::unpack)
    }

    /// The version of `key` visible at `rev`; `None` if the key was absent or deleted then.
    pub fn at(&self, key: &[u8], rev: i64) -> Option<Cow<'_, Version>> {
        self.entry(key)?.at(rev)
    }

    /// Exactly the version of `key` that was written at `revision`.
    pub fn version_of(&self, key: &[u8], revision: Revision) -> Option<Cow<'_, Version>> {
        self.entry(key)?.version_of(revision).map(Packed::unpack)
    }

    /// The version of `key` visible just before `rev_main`. `None` if there was none or that
    /// revision is compacted (etcd's rule for `prev_kv` in watch events).
    pub fn previous(&self, key: &[u8], rev_main: i64) -> Option<Cow<'_, Version>> {
        let before = rev_main.checked_sub(1)?;
        if before < self.compacted {
            return None;
        }
        self.at(key, before)
    }

    /// The keys of a lease in ascending order, in which a revoke deletes them.
    pub fn attached_keys(&self, lease: i64) -> Vec<Bytes> {
        let key = |id| Bytes::copy_from_slice(&self.tree.leaves.key(id));
        let mut keys: Vec<_> = self.attachments.entries(lease).map(key).collect();
        keys.sort_unstable();
        keys
    }

    pub fn attached_key_lengths(&self, lease: i64) -> impl Iterator<Item = usize> {
        let parts = self
            .attachments
            .entries(lease)
            .map(|id| self.tree.leaves.key_parts(id));
        parts.map(|[start, rest]| start.len() + rest.len())
    }

    /// The leases that have keys, in ascending order.
    pub fn attached_leases(&self) -> Vec<i64> {
        self.attachments.leases().collect()
    }

    /// Up to `count` entries of a lease with ids from `from` on, in the order of their keys, and
    /// the id at which more follow.
    pub fn attached_run(&self, lease: i64, from: u32, count: usize) -> (Vec<u32>, Option<u32>) {
        let mut entries = self.attachments.entries_from(lease, from);
        let mut ids = Vec::from_iter(entries.by_ref().take(count));
        ids.sort_unstable_by(|a, b| self.compare_keys(*a, *b));
        (ids, entries.next())
    }

    /// `None` if there is no such entry.
    pub fn key_by_id(&self, id: u32) -> Option<Bytes> {
        let leaves = &self.tree.leaves;
        leaves
            .entries
            .get(id)
            .map(|_| leaves.key_parts(id).concat().into())
    }

    fn compare_keys(&self, a: u32, b: u32) -> std::cmp::Ordering {
        let ([a, a_rest], [b, b_rest]) = (self.picked_key(a), self.picked_key(b));
        let len = a.len().min(b.len());
        let rests = || {
            a[len..]
                .iter()
                .chain(a_rest)
                .cmp(b[len..].iter().chain(b_rest))
        };
        a[..len].cmp(&b[..len]).then_with(rests)
    }

    /// Moves the sealed value of `key` at `revision` to `slot`. Returns the slot that is garbage
    /// now: the old one, or the new one if the version is gone.
    pub fn relocate(&mut self, key: &[u8], revision: Revision, slot: PageSlot) -> PageSlot {
        let version = self.version_of(key, revision);
        let Some(&Value::Sealed(former)) = version.as_ref().map(|it| &it.value) else {
            return slot;
        };
        // The next delta looks only into subtrees that are newer than the last checkpoint.
        self.tree.update(key, self.saved.upto + 1, |_, entry| {
            entry.has_moved.set(true);
            if let Some(version) = entry.version_of_mut(revision) {
                self.sizes.oversized -= u64::from(version.is_boxed());
                version.move_to(slot);
                self.sizes.oversized += u64::from(version.is_boxed());
            }
        });
        former
    }

    /// Drops every version above `rev`, to roll back to the settled prefix when an epoch ends.
    /// `rev` must not be below the compaction revision.
    pub fn drop_above(&mut self, rev: i64) {
        debug_assert!(
            rev >= self.compacted,
            "only settled revisions are compacted"
        );
        while self
            .staged
            .pop_back_if(|change| change.main > rev)
            .is_some()
        {}
        while self.history.back().is_some_and(|change| change.main > rev)
            && let Some(change) = self.history.pop_back()
        {
            let key = self.tree.leaves.key(change.id);
            let is_gone = self.tree.update(&key, 0, |id, entry| {
                let (len, lease) = (entry.versions().len(), entry.lease());
                self.sizes.current_bytes -= entry.current_bytes(key.len());
                entry.remove(len - 1..len, |version| {
                    assert_eq!(
                        version.revision(),
                        change.revision(),
                        "it is the key's newest"
                    );
                    self.sizes.remove(key.len(), &version.unpack());
                });
                self.sizes.current_bytes += entry.current_bytes(key.len());
                self.attachments.change(id, lease, entry.lease());
                len == 1
            });
            if is_gone {
                self.forget(&key);
            }
        }
        self.lifetimes.drop_above(rev);
        self.rollbacks += 1;
        self.recent_counts = RecentCounts::default();
        self.newest = self.newest.min(Revision::new(rev, i64::MAX));
    }

    /// Size statistics. Cheap enough to call for every batch.
    pub fn stats(&self) -> IndexStats {
        let (counts, sizes) = (self.tree.counts(), &self.sizes);
        IndexStats {
            keys: counts.keys,
            live_keys: counts.live,
            versions: sizes.versions,
            staged_bytes: sizes.staged_bytes,
            changes: self.history.len() as u64,
            stored_bytes: sizes.key_bytes + sizes.versions * VERSION_BYTES,
            record_bytes: sizes.record_bytes,
            current_bytes: sizes.current_bytes,
            quota_bytes: sizes.quota_bytes,
        }
    }

    /// Approximate memory usage, without what staged versions take until they are sealed.
    pub fn memory_bytes(&self) -> u64 {
        let keys = self.tree.counts().keys;
        let later = self.sizes.versions - keys;
        // A key's second version takes the first along to the heap, and lists have spare room.
        let versions = (later + later / 8 + later.min(keys)) * size_of::<Packed>() as u64;
        let boxes = self.sizes.oversized * size_of::<Version>() as u64;
        let lists = self.history.memory_bytes() + self.lifetimes.memory_bytes();
        versions
            + boxes
            + (self.tree.leaves.memory_bytes() + self.attachments.memory_bytes() + lists) as u64
    }

    /// What it must be able to allocate: a tombstone for each key, and copies of the longest list
    /// of versions when that grows or is loaded.
    pub fn spare_bytes(&self) -> u64 {
        (3 * self.tree.counts().live + 2 * self.longest) * size_of::<Packed>() as u64
    }

    /// What staged versions take, with their values.
    pub fn staged_memory_bytes(&self) -> u64 {
        self.sizes.staged_bytes
            + (self.staged.len() * (size_of::<Version>() + size_of::<Change>())) as u64
    }

    fn entry(&self, key: &[u8]) -> Option<&Entry> {
        Some(self.tree.find(key)?.1)
    }

    /// Notes that `key` has left the tree.
    fn forget(&mut self, key: &[u8]) {
        self.sizes.key_bytes -= key.len() as u64;
        self.unlist(key);
    }
}

#[cfg(test)]
mod tests;
