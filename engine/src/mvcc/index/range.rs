//! Counts and scans: key ranges at a revision, all keys from a start key, and changes by revision.

use std::borrow::Cow;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::entry::Entry;
use super::leaves::{PREFETCH_ENTRIES, successor};
use super::node::Subtree;
use super::tree::Counts;
use super::{Counter, Index};
use crate::ids::Revision;
use crate::keys::KeyRange;
use crate::mvcc::history::Change;
use crate::mvcc::version::{Key, PageSlot, Version, first_slots};

impl Index {
    /// The number of keys in `range` that are live at `rev`.
    ///
    /// The work is unbounded. Use [`Counter`] to count in steps.
    pub fn count(&self, range: &KeyRange, rev: i64) -> u64 {
        self.count_within(range, rev, usize::MAX).unwrap_or(0)
    }

    /// Like [`Index::count`], but returns `None` after examining `budget` keys or changes.
    pub fn count_within(&self, range: &KeyRange, rev: i64, budget: usize) -> Option<u64> {
        self.count_now(range, rev).or_else(|| {
            let counted = Counter::new(range.clone(), rev.max(self.compacted)).step(self, budget);
            counted.ok().flatten()
        })
    }

    /// Upper bound on the keys or changes that [`Index::count`] examines. Costs two tree descents.
    pub fn count_cost(&self, range: &KeyRange, rev: i64) -> u64 {
        let changed = self.lifetimes.len_above(rev.max(self.compacted)) as u64;
        changed.min(self.count_at_most(range))
    }

    pub fn newest_change(&self) -> Revision {
        self.newest
    }

    /// The count, if it takes no more than two tree descents.
    pub(super) fn count_now(&self, range: &KeyRange, rev: i64) -> Option<u64> {
        if let KeyRange::One(key) = range {
            return Some(u64::from(self.at(key, rev).is_some()));
        }
        (self.lifetimes.len_above(rev) == 0).then(|| self.counts_in(range).live)
    }

    /// Upper bound on the keys that [`Index::scan_upto`] finds in `range` at any revision. Costs
    /// two tree descents.
    pub fn count_at_most(&self, range: &KeyRange) -> u64 {
        match range {
            KeyRange::One(_) => 1,
            _ => self.counts_in(range).keys,
        }
    }

    /// Calls `f` with each key in `range` that is live at `rev`, in key order, until it breaks.
    /// Examines at most `most` keys, live or not. Returns the number examined, or `most + 1` if the
    /// limit cut the scan short.
    pub fn scan_upto<F>(&self, range: &KeyRange, rev: i64, most: u64, mut f: F) -> u64
    where
        F: FnMut(&[u8], &Version) -> ControlFlow<()>,
    {
        let mut looked = 0;
        self.entries_from(range, range.start(), rev, |_, key, entry| {
            looked += 1;
            match entry.at(rev) {
                _ if looked > most => ControlFlow::Break(()),
                Some(version) => f(key, &version),
                None => ControlFlow::Continue(()),
            }
        });
        looked
    }

    /// Adds the entries in `range` that are live now to `ids`, in key order. Examines `count` keys
    /// from `from` on, and returns the next.
    pub fn live_ids(
        &self,
        range: &KeyRange,
        from: &[u8],
        mut count: usize,
        ids: &mut Vec<u32>,
    ) -> Option<Bytes> {
        let mut next = None;
        self.entries_from(range, from, i64::MAX, |id, key, entry| {
            if count == 0 {
                next = Some(Bytes::copy_from_slice(key));
                return ControlFlow::Break(());
            }
            count -= 1;
            ids.extend(entry.at(i64::MAX).map(|_| id));
            ControlFlow::Continue(())
        });
        next
    }

    /// Calls `f` with the entries in `range` that may be live at `rev`, starting at `from`, until
    /// it breaks. It passes over long runs of deleted keys, and gives the others, so that the
    /// caller can bound the work done.
    pub(in crate::mvcc) fn entries_from(
        &self,
        range: &KeyRange,
        from: &[u8],
        rev: i64,
        f: impl FnMut(u32, &[u8], &Entry) -> ControlFlow<()>,
    ) {
        self.entries_in(range, from, |it| it.live > 0 || it.newest > rev, f);
    }

    pub(super) fn entries_in(
        &self,
        range: &KeyRange,
        from: &[u8],
        wants: impl Fn(&Subtree) -> bool,
        mut f: impl FnMut(u32, &[u8], &Entry) -> ControlFlow<()>,
    ) {
        let KeyRange::One(key) = range else {
            return self
                .tree
                .walk((from, range.end().map(|end| &end[..])), wants, f);
        };
        if let Some((id, entry)) = self.tree.find(key) {
            let _ = f(id, key, entry);
        }
    }

    /// The changes from revision `from` on. They are complete from the compaction revision upward.
    pub fn changes(&self, from: i64) -> impl Iterator<Item = (Key, Cow<'_, Version>)> {
        let first = self.history.seek(Revision::new(from, 0));
        self.history
            .iter_from(first)
            .filter_map(|change| self.change(*change))
    }

    /// The changes from `from` through `upto`, as far as all before them are sealed. Each comes
    /// with the slot of the value that it has superseded.
    pub(in crate::mvcc) fn superseded(
        &self,
        from: Revision,
        upto: i64,
    ) -> impl Iterator<Item = (Revision, Option<PageSlot>)> {
        let upto = self
            .staged
            .front()
            .map_or(upto, |first| upto.min(first.main));
        let slot = |it: &Change| self.tree.leaves.entries.get(it.id)?.at(it.main - 1)?.slot();
        let start = self.history.seek(from);
        let changes = (self.history.iter_from(start)).take_while(move |it| it.main <= upto);
        changes.enumerate().map(move |(at, change)| {
            if at.is_multiple_of(PREFETCH_ENTRIES) {
                let next = self.history.iter_from(start + at);
                self.tree.leaves.prefetch(next.map(|it| it.id));
            }
            (change.revision(), slot(change))
        })
    }

    /// The key and version of a change, unless the version has been dropped.
    pub(in crate::mvcc) fn change(&self, change: Change) -> Option<(Key, Cow<'_, Version>)> {
        let version = self.version_at(change)?;
        Some((self.tree.leaves.key(change.id), version))
    }

    fn version_at(&self, change: Change) -> Option<Cow<'_, Version>> {
        let entry = self.tree.leaves.entries.get(change.id)?;
        Some(entry.version_of(change.revision())?.unpack())
    }

    /// The slots of the first `changes`, until reading their pages would take about `bytes`.
    pub(in crate::mvcc) fn slots_ahead<'a>(
        &self,
        changes: impl Iterator<Item = &'a Change>,
        bytes: usize,
    ) -> impl Iterator<Item = PageSlot> {
        let slots = changes.filter_map(|change| self.version_at(*change)?.slot());
        first_slots(slots, bytes)
    }

    /// The key of a change. For a dropped version, this may return `None` or an unrelated key.
    pub(super) fn key_of(&self, change: Change) -> Option<Key> {
        let leaves = &self.tree.leaves;
        leaves.entries.get(change.id).map(|_| leaves.key(change.id))
    }

    /// Calls `f` with the entries above `after` (`None` starts at the first key), until they have
    /// `count` versions. Returns the next `after`, or `None` at the end.
    pub(in crate::mvcc) fn seek_entries(
        &self,
        after: Option<&[u8]>,
        count: usize,
        mut f: impl FnMut(u32, &[u8], &Entry),
    ) -> Option<Key> {
        let (from, mut seen, mut last) = (after.map(successor).unwrap_or_default(), 0, None);
        let visit = |id, key: &[u8], entry: &Entry| {
            f(id, key, entry);
            seen += entry.versions().len();
            if seen >= count {
                last = Some(Key::from(key));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        };
        self.tree.walk((&from, None), |_| true, visit);
        last
    }

    pub(super) fn counts_in(&self, range: &KeyRange) -> Counts {
        if range.is_empty() {
            return Counts::default();
        }
        let below = self.tree.rank(range.start());
        let through = range
            .end()
            .map_or(self.tree.counts(), |end| self.tree.rank(end));
        Counts {
            keys: through.keys - below.keys,
            live: through.live - below.live,
        }
    }
}
