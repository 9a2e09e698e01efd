//! Merges the runs of several shards in key order, without re-encoding their entries.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

use super::Run;
use crate::format::kv_wire::entry_key;

/// Merges runs with disjoint keys into one of at most `limit` entries (0 for no limit). A single
/// run is returned without copying.
pub fn merge(mut runs: Vec<Run>, limit: usize) -> Run {
    let limit = if limit == 0 { usize::MAX } else { limit };
    let more = runs.iter().any(|run| run.more);
    runs.retain(|run| !run.is_empty());
    if runs.len() <= 1 {
        let mut only = runs.pop().unwrap_or_default();
        only.more = more || only.len() > limit;
        only.ends.truncate(limit);
        only.bytes.truncate(only.ends.last().copied().unwrap_or(0));
        return only;
    }
    let entries: usize = runs.iter().map(Run::len).sum();
    let bytes: usize = runs.iter().map(|run| run.bytes.len()).sum();
    let share = if limit < entries {
        bytes / entries * limit
    } else {
        bytes
    };
    let mut joined = Run {
        bytes: Vec::with_capacity(share),
        ends: Vec::with_capacity(limit.min(entries)),
        more: more || entries > limit,
    };
    let cursors = runs.iter().filter_map(Cursor::new);
    let mut heap: BinaryHeap<Cursor<'_>> = cursors.collect();
    while joined.len() < limit
        && let Some(mut least) = heap.pop()
    {
        let next = heap.peek().map(|cursor| cursor.key);
        let (from, to) = least.stretch(next, limit - joined.len());
        joined.push_all(least.run, from, to);
        if to < least.run.len() {
            heap.push(least);
        }
    }
    joined
}

/// A position in an unexhausted run. Ordered in reverse, so that the heap yields the lowest key.
struct Cursor<'a> {
    run: &'a Run,
    next: usize,
    key: &'a [u8],
}

impl<'a> Cursor<'a> {
    fn new(run: &'a Run) -> Option<Self> {
        let key = entry_key(run.entry(0)?);
        Some(Self { run, next: 0, key })
    }

    /// Advances past the entries below `limit`, at least one and at most `most`. Returns their
    /// index range, so that they can be copied together.
    fn stretch(&mut self, limit: Option<&[u8]>, most: usize) -> (usize, usize) {
        let from = self.next;
        let end = self.run.len().min(from.saturating_add(most));
        loop {
            self.next += 1;
            if let Some(entry) = self.run.entry(self.next) {
                self.key = entry_key(entry);
            }
            if self.next == end || limit.is_some_and(|limit| self.key > limit) {
                return (from, self.next);
            }
        }
    }
}

impl Ord for Cursor<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        other.key.cmp(self.key)
    }
}

impl PartialOrd for Cursor<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Cursor<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

impl Eq for Cursor<'_> {}
