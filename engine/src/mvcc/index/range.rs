//! Counts and scans: key ranges at a revision, all keys from a start key, and changes by revision.

use std::ops::ControlFlow;

use super::node::Counts;
use super::slab::Entry;
use super::{Change, Index};
use crate::error::Error;
use crate::ids::Revision;
use crate::keys::KeyRange;
use crate::mvcc::{Key, Version};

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
    pub fn scan_upto<'a, F>(&'a self, range: &KeyRange, rev: i64, most: u64, mut f: F) -> u64
    where
        F: FnMut(&'a Key, &'a Version) -> ControlFlow<()>,
    {
        let mut looked = 0;
        self.entries_from(range, range.start(), |_, entry| {
            looked += 1;
            match entry.at(rev) {
                _ if looked > most => ControlFlow::Break(()),
                Some(version) => f(entry.key(), version),
                None => ControlFlow::Continue(()),
            }
        });
        looked
    }

    /// Calls `f` with each entry in `range` and its id, starting at `from`, until it breaks.
    /// Includes deleted keys, so that the caller can bound the work done.
    pub(in crate::mvcc) fn entries_from<'a, F>(&'a self, range: &KeyRange, from: &[u8], mut f: F)
    where
        F: FnMut(u32, &'a Entry) -> ControlFlow<()>,
    {
        if range.is_empty() {
            return;
        }
        if let KeyRange::One(key) = range {
            if let Some(id) = self.tree.find(&self.slab, key) {
                let _ = f(id, &self.slab[id]);
            }
            return;
        }
        let end = range.end();
        let _ = self.tree.walk(&self.slab, Some((from, true)), &mut |id| {
            let entry = &self.slab[id];
            match end.is_some_and(|end| entry.key().as_ref() >= end.as_ref()) {
                true => ControlFlow::Break(()),
                false => f(id, entry),
            }
        });
    }

    /// Calls `f` with at most `limit` changes from `from` through `to_main`, in revision order.
    /// Returns the revision to resume at, or `None` at the end.
    ///
    /// The changes are complete from the compaction revision upward. Below it, only unswept ones
    /// remain.
    pub fn changes<'a, F>(
        &'a self,
        from: Revision,
        to_main: i64,
        limit: usize,
        mut f: F,
    ) -> Option<Revision>
    where
        F: FnMut(&'a Key, &'a Version),
    {
        let mut given = 0;
        for change in self.history.iter_from(self.history.seek(from)) {
            if change.main > to_main {
                break;
            }
            let Some((key, version)) = self.change(*change) else {
                continue;
            };
            if given == limit {
                return Some(version.revision);
            }
            f(key, version);
            given += 1;
        }
        None
    }

    /// Like [`Index::changes`], but visits only that key's versions if `range` is a single key.
    /// Other ranges are not filtered.
    pub fn changes_in<'a, F>(
        &'a self,
        range: &KeyRange,
        from: Revision,
        to_main: i64,
        limit: usize,
        mut f: F,
    ) -> Option<Revision>
    where
        F: FnMut(&'a Key, &'a Version),
    {
        let KeyRange::One(key) = range else {
            return self.changes(from, to_main, limit, f);
        };
        let entry = self.entry(key)?;
        let versions = entry.versions();
        let first = versions.partition_point(|version| version.revision < from);
        let wanted = versions[first..].iter();
        let wanted = wanted.take_while(|version| version.revision.main <= to_main);
        for (given, version) in wanted.enumerate() {
            if given == limit {
                return Some(version.revision);
            }
            f(entry.key(), version);
        }
        None
    }

    /// One step of exporting the index as of `upto`: calls `f` with at most `keys` keys above
    /// `after` and their versions up to `upto`. Returns the next `after`, or `None` at the end.
    pub fn dump_step(
        &self,
        after: Option<&Key>,
        upto: i64,
        keys: usize,
        f: &mut dyn FnMut(&Key, &[Version]),
    ) -> Option<Key> {
        self.seek_entries(after.map(AsRef::as_ref), keys, |_, entry| {
            let versions = entry.versions_upto(upto);
            if !versions.is_empty() {
                f(entry.key(), versions);
            }
        })
    }

    /// The key and version of a change, unless the version has been dropped.
    pub(in crate::mvcc) fn change(&self, change: Change) -> Option<(&Key, &Version)> {
        let entry = &self.slab[change.id];
        Some((entry.key(), entry.version_of(change.revision())?))
    }

    /// Calls `f` with up to `count` entries above `after` (`None` starts at the first key) and
    /// their ids. Returns the next `after`, or `None` at the end.
    pub(in crate::mvcc) fn seek_entries<'a>(
        &'a self,
        after: Option<&[u8]>,
        count: usize,
        mut f: impl FnMut(u32, &'a Entry),
    ) -> Option<Key> {
        let mut seen = 0;
        let mut last = None;
        let after = after.map(|key| (key, false));
        let _ = self.tree.walk(&self.slab, after, &mut |id| {
            let entry = &self.slab[id];
            f(id, entry);
            seen += 1;
            if seen >= count {
                last = Some(entry.key().clone());
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        last
    }

    pub(super) fn counts_in(&self, range: &KeyRange) -> Counts {
        if range.is_empty() {
            return Counts::default();
        }
        let below = self.tree.rank(&self.slab, range.start());
        let through = match range.end() {
            Some(end) => self.tree.rank(&self.slab, end),
            None => self.tree.counts(),
        };
        through.minus(below)
    }
}

/// Counts, in bounded steps, the keys of a range that are live at a revision.
///
/// Two tree descents give the current count, which is then corrected for the creations and
/// deletions above the revision. If those outnumber the keys in the range, it scans the keys
/// instead. The index may change between steps: the state at the revision is immutable, and changes
/// made after the first step are ignored.
#[derive(Debug)]
pub struct Counter {
    range: KeyRange,
    rev: i64,
    phase: Phase,
}

#[derive(Debug)]
enum Phase {
    Fresh,
    /// Scanning the keys. Resumes at `at`, or at the range's start if `None`.
    Walk {
        found: u64,
        at: Option<Key>,
    },
    /// Undoing the creations up to `through`, then (`dying`) the deletions.
    KeyLifetimes {
        found: u64,
        through: i64,
        next: Revision,
        dying: bool,
    },
}

impl Counter {
    pub fn new(range: KeyRange, rev: i64) -> Self {
        Self {
            range,
            rev,
            phase: Phase::Fresh,
        }
    }

    /// Examines up to `budget` more keys or changes. Returns the count once it is complete.
    ///
    /// # Errors
    /// `Compacted` if a compaction above the revision has started.
    pub fn step(&mut self, index: &Index, budget: usize) -> Result<Option<u64>, Error> {
        if self.rev < index.compacted() {
            return Err(Error::Compacted);
        }
        if let Phase::Fresh = self.phase {
            if let Some(count) = index.count_now(&self.range, self.rev) {
                return Ok(Some(count));
            }
            let counts = index.counts_in(&self.range);
            let changed = index.lifetimes.len_above(self.rev) as u64;
            self.phase = match changed > counts.keys {
                true => Phase::Walk { found: 0, at: None },
                false => Phase::KeyLifetimes {
                    found: counts.live,
                    through: index.newest.main,
                    next: Revision::new(self.rev.saturating_add(1), 0),
                    dying: false,
                },
            };
        }
        Ok(match self.phase {
            Phase::Walk { .. } => self.walk(index, budget),
            _ => self.correct(index, budget),
        })
    }

    fn walk(&mut self, index: &Index, budget: usize) -> Option<u64> {
        let Phase::Walk { found, at } = &mut self.phase else {
            return None;
        };
        let from = at.take();
        let start = from.as_deref().unwrap_or(self.range.start());
        let mut left = budget;
        index.entries_from(&self.range, start, |_, entry| {
            if left == 0 {
                *at = Some(entry.key().clone());
                return ControlFlow::Break(());
            }
            left -= 1;
            *found += u64::from(entry.at(self.rev).is_some());
            ControlFlow::Continue(())
        });
        at.is_none().then_some(*found)
    }

    /// Undoes creations and deletions. Repeated ones of the same key cancel out.
    fn correct(&mut self, index: &Index, budget: usize) -> Option<u64> {
        let Phase::KeyLifetimes {
            found,
            through,
            next,
            dying,
        } = &mut self.phase
        else {
            return None;
        };
        let mut left = budget;
        loop {
            for change in index.lifetimes.from(*next, *dying) {
                if change.main > *through {
                    break;
                }
                if left == 0 {
                    *next = change.revision();
                    return None;
                }
                left -= 1;
                let within = self.range.contains(index.slab[change.id].key());
                // Creations are subtracted first, so the count may temporarily wrap below zero.
                *found = match *dying {
                    true => found.wrapping_add(u64::from(within)),
                    false => found.wrapping_sub(u64::from(within)),
                };
            }
            if *dying {
                return Some(*found);
            }
            (*dying, *next) = (true, Revision::new(self.rev.saturating_add(1), 0));
        }
    }
}
