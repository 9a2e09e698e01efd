//! Reads the first entries of a range in a non-default sort order, in bounded steps. It first
//! collects sort keys from the index, 16 bytes per key, and then reads only the selected values.

use std::collections::{BinaryHeap, VecDeque};
use std::ops::ControlFlow;

use super::sort::{Sort, SortTarget};
use super::{Ask, Budget, Run, Step, fields};
use crate::error::Error;
use crate::keys::KeyRange;
use crate::mvcc::merged::Merged;
use crate::mvcc::{Index, Key, PageId, PageSlot, Value};

/// For limits up to this, the scan keeps only the top candidates in a heap.
const HEAP_MAX: usize = 8192;

/// Number of sorted candidates searched at a time for missing pages.
const QUEUE: usize = 1024;

/// Maximum number of pages that one step requests.
const PAGES_AHEAD: usize = 64;

/// A key that may be in the result. Candidates sort in the requested order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Candidate {
    number: i64,
    /// Position in key order, which breaks ties.
    place: u32,
    id: u32,
}

/// Selects entries sorted by a numeric field of the index, or by descending key.
#[derive(Debug)]
pub struct Selector {
    range: KeyRange,
    ask: Ask,
    sort: Sort,
    /// Number of matching keys scanned so far.
    seen: u32,
    /// The key to resume at; `None` for the range's start.
    at: Option<Key>,
    is_gathered: bool,
    admitted: usize,
    /// With a small limit: the best candidates so far, with the worst on top.
    best: BinaryHeap<Candidate>,
    /// With a large limit or none: all candidates.
    all: Merged<Candidate>,
    /// The next candidates to write, in order.
    queue: VecDeque<Candidate>,
    run: Run,
}

impl Selector {
    /// Selects from `range` what `ask` describes. `sort` must not be by value.
    pub fn new(range: KeyRange, ask: Ask, sort: Sort) -> Self {
        debug_assert!(sort.target != SortTarget::Value, "values are not numbers");
        Self {
            range,
            ask,
            sort,
            seen: 0,
            at: None,
            is_gathered: false,
            admitted: 0,
            best: BinaryHeap::new(),
            all: Merged::new(false),
            queue: VecDeque::new(),
            run: Run::default(),
        }
    }

    /// Scans more keys or writes more entries, within `budget`. `fetch` looks up a value in the
    /// cached pages. Uncached pages are appended to `missing`.
    ///
    /// # Errors
    /// `Compacted` if a compaction above the requested revision has started.
    pub fn step<B: AsRef<[u8]>>(
        &mut self,
        index: &Index,
        mut budget: Budget,
        fetch: &mut impl FnMut(&PageSlot) -> Option<B>,
        missing: &mut Vec<PageId>,
    ) -> Result<Step, Error> {
        if self.ask.rev < index.compacted() {
            return Err(Error::Compacted);
        }
        if !self.is_gathered {
            budget.keys = self.gather(index, budget.keys);
            if !self.is_gathered || budget.keys == 0 {
                return Ok(Step::More);
            }
        }
        self.write(index, budget, fetch, missing)
    }

    pub fn run(&self) -> &Run {
        &self.run
    }

    pub fn finish(self) -> Run {
        self.run
    }

    /// Returns what is left of `budget`.
    fn gather(&mut self, index: &Index, budget: usize) -> usize {
        let (ask, sort) = (self.ask, self.sort);
        let keeps_best = ask.limit != 0 && ask.limit <= HEAP_MAX;
        let from = self.at.take();
        let (mut left, mut part) = (budget, Vec::new());
        let Self {
            range,
            seen,
            at,
            admitted,
            best,
            ..
        } = self;
        let start = from.as_deref().unwrap_or(range.start());
        index.entries_from(range, start, |id, entry| {
            if left == 0 {
                *at = Some(entry.key().clone());
                return ControlFlow::Break(());
            }
            left -= 1;
            let version = entry.at(ask.rev);
            let Some(version) = version.filter(|version| ask.filter.admits(version)) else {
                return ControlFlow::Continue(());
            };
            *admitted += 1;
            let candidate = Candidate {
                number: sort.number(i64::from(*seen), version),
                place: *seen,
                id,
            };
            *seen += 1;
            if !keeps_best {
                part.push(candidate);
            } else if best.len() < ask.limit {
                best.push(candidate);
            } else if let Some(mut worst) = best.peek_mut()
                && candidate < *worst
            {
                *worst = candidate;
            }
            ControlFlow::Continue(())
        });
        self.all.add(part);
        if self.at.is_none() {
            self.is_gathered = true;
            self.queue = std::mem::take(&mut self.best).into_sorted_vec().into();
            self.run.more = ask.limit != 0 && self.admitted > ask.limit;
        }
        left
    }

    fn write<B: AsRef<[u8]>>(
        &mut self,
        index: &Index,
        budget: Budget,
        fetch: &mut impl FnMut(&PageSlot) -> Option<B>,
        missing: &mut Vec<PageId>,
    ) -> Result<Step, Error> {
        let full = self.run.bytes.len().saturating_add(budget.bytes);
        let limit = match self.ask.limit {
            0 => usize::MAX,
            limit => limit,
        };
        for _ in 0..budget.keys {
            if self.queue.is_empty() {
                self.queue.extend(self.all.by_ref().take(QUEUE));
            }
            let next = self.queue.front().filter(|_| self.run.len() < limit);
            let Some(&candidate) = next else {
                return Ok(Step::Done);
            };
            let entry = &index.slab[candidate.id];
            let version = entry.at(self.ask.rev).ok_or(Error::Compacted)?;
            let held;
            let value: &[u8] = match &version.value {
                _ if self.ask.keys_only => &[][..],
                Value::Deleted => &[][..],
                Value::Staged(value) => value,
                Value::Sealed(slot) => match fetch(slot) {
                    Some(value) => {
                        held = value;
                        held.as_ref()
                    }
                    None => {
                        self.look_ahead(index, fetch, missing);
                        return Ok(Step::Missing);
                    }
                },
            };
            let mut fields = fields(entry.key(), version, value);
            if self.ask.keys_only {
                fields.lease = 0;
            }
            fields.write_entry(&mut self.run.bytes);
            self.run.ends.push(self.run.bytes.len());
            self.queue.pop_front();
            if self.run.bytes.len() >= full {
                break;
            }
        }
        Ok(Step::More)
    }

    fn look_ahead<B>(
        &self,
        index: &Index,
        fetch: &mut impl FnMut(&PageSlot) -> Option<B>,
        missing: &mut Vec<PageId>,
    ) {
        for candidate in self.queue.iter().take(QUEUE) {
            if let Some(version) = index.slab[candidate.id].at(self.ask.rev)
                && let Value::Sealed(slot) = &version.value
                && !missing.contains(&slot.page)
                && fetch(slot).is_none()
            {
                missing.push(slot.page);
            }
            if missing.len() >= PAGES_AHEAD {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests;
