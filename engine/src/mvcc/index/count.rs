//! Counts the keys of a range at an earlier revision.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::ControlFlow;

use bytes::Bytes;

use super::Index;
use crate::error::Error;
use crate::ids::Revision;
use crate::keys::KeyRange;
use crate::mvcc::version::Key;

/// A count of so few keys, or over so few changes, is not worth keeping.
const FEW: usize = 32;

/// Counts, in bounded steps, the keys of a range that are live at a revision.
///
/// Two tree descents give the current count, which is then corrected for the creations and
/// deletions above the revision. If those outnumber the keys in the range, it scans the keys
/// instead. The index may change between steps: the state at the revision is immutable, and changes
/// made after the first step are ignored, even further parts of the same revision.
#[derive(Debug)]
pub struct Counter {
    range: KeyRange,
    rev: i64,
    phase: Phase,
    /// The range and count of the list's last page, if only the keys of that page are scanned.
    last_page: Option<(KeyRange, u64)>,
}

/// The last counts that took work, with their revisions. Each page of a list asks for the count
/// from its first key to the same end, at the same revision.
#[derive(Debug, Default)]
pub(super) struct RecentCounts(RefCell<VecDeque<(i64, KeyRange, u64)>>);

impl RecentCounts {
    const KEPT: usize = 16;

    /// The count that begins closest before `range` and ends with it, and the keys in between.
    fn before(&self, range: &KeyRange, rev: i64) -> Option<(KeyRange, u64)> {
        let counts = self.0.borrow();
        let alike = counts.iter().filter(|(at, it, _)| {
            *at == rev && it.end() == range.end() && it.start() <= range.start()
        });
        let (_, last, count) = alike.max_by_key(|it| it.1.start())?;
        Some((
            KeyRange::Span(last.start().clone(), range.start().clone()),
            *count,
        ))
    }

    fn add(&self, range: &KeyRange, rev: i64, count: u64) {
        // The copies let go of the request's buffer.
        let start = Bytes::copy_from_slice(range.start());
        let range = match range.end() {
            Some(end) => KeyRange::Span(start, Bytes::copy_from_slice(end)),
            None => KeyRange::From(start),
        };
        let mut counts = self.0.borrow_mut();
        counts.truncate(Self::KEPT - 1);
        counts.push_front((rev, range, count));
    }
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
        through: Revision,
        /// The index's count of rollbacks when `found` was taken.
        rollbacks: u64,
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
            last_page: None,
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
            let is_cheaper =
                |page: &(KeyRange, u64)| index.counts_in(&page.0).keys < changed.min(counts.keys);
            self.last_page = index
                .recent_counts
                .before(&self.range, self.rev)
                .filter(is_cheaper);
            self.phase = match changed > counts.keys || self.last_page.is_some() {
                true => Phase::Walk { found: 0, at: None },
                false => Phase::KeyLifetimes {
                    found: counts.live,
                    through: index.newest,
                    rollbacks: index.rollbacks,
                    next: Revision::new(self.rev.saturating_add(1), 0),
                    dying: false,
                },
            };
        }
        if let Phase::KeyLifetimes { rollbacks, .. } = self.phase
            && rollbacks != index.rollbacks
        {
            // The count includes void changes, which are no longer there to be undone.
            self.phase = Phase::Walk { found: 0, at: None };
        }
        let count = match self.phase {
            Phase::Walk { .. } => self.walk(index, budget),
            _ => self.correct(index, budget),
        };
        if let Some(count) = count
            && index.lifetimes.len_above(self.rev).min(count as usize) > FEW
        {
            index.recent_counts.add(&self.range, self.rev, count);
        }
        Ok(count)
    }

    fn walk(&mut self, index: &Index, budget: usize) -> Option<u64> {
        let Phase::Walk { found, at } = &mut self.phase else {
            return None;
        };
        let from = at.take();
        let range = self.last_page.as_ref().map_or(&self.range, |page| &page.0);
        let start = from.as_deref().unwrap_or(range.start());
        let mut left = budget;
        index.entries_from(range, start, self.rev, |_, key, entry| {
            if left == 0 {
                *at = Some(Key::from(key));
                return ControlFlow::Break(());
            }
            left -= 1;
            *found += u64::from(entry.at(self.rev).is_some());
            ControlFlow::Continue(())
        });
        at.is_none().then(|| {
            self.last_page
                .as_ref()
                .map_or(*found, |page| page.1 - *found)
        })
    }

    /// Undoes creations and deletions. Repeated ones of the same key cancel out.
    fn correct(&mut self, index: &Index, budget: usize) -> Option<u64> {
        let Phase::KeyLifetimes {
            found,
            through,
            next,
            dying,
            ..
        } = &mut self.phase
        else {
            return None;
        };
        let mut left = budget;
        loop {
            for change in index.lifetimes.from(*next, *dying) {
                if change.revision() > *through {
                    break;
                }
                if left == 0 {
                    *next = change.revision();
                    return None;
                }
                left -= 1;
                let within = self.range.contains(&index.tree.leaves.key(change.id));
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
