//! Finds the next changes of a range, for a watcher that is behind.
//!
//! The history has them in order, but among those of all other keys. The range's keys have nothing
//! else, but all that changed must be visited to find the first. Both ways take turns, so that a
//! search costs a small multiple of the cheaper one.

use std::borrow::Cow;
use std::collections::BinaryHeap;
use std::ops::ControlFlow;

use super::Index;
use super::node::Subtree;
use crate::ids::Revision;
use crate::keys::KeyRange;
use crate::limits::READ_TURN_KEYS;
use crate::mvcc::history::Change;
use crate::mvcc::version::{Key, Version};

/// What each way may visit in its first turn. It doubles with each turn.
const FIRST_BUDGET: usize = 16;

/// A search in bounded steps. It is void once a compaction has passed its first revision.
#[derive(Debug)]
pub struct ChangeSearch<'a> {
    range: &'a KeyRange,
    from: Revision,
    through: i64,
    limit: usize,
    budget: usize,
    /// What the history has given, and where it goes on.
    found: Vec<Change>,
    next: Revision,
    /// The first changes of the keys before `next_key`.
    earliest: BinaryHeap<Change>,
    next_key: Key,
    /// Keys and versions that were looked at.
    visited: u64,
}

impl<'a> ChangeSearch<'a> {
    /// Looks for the first `limit` changes from `from` through revision `through`.
    pub fn new(range: &'a KeyRange, from: Revision, through: i64, limit: usize) -> Self {
        assert!(limit > 0, "a search must advance");
        Self {
            range,
            from,
            through,
            limit,
            budget: FIRST_BUDGET,
            found: Vec::new(),
            next: from,
            earliest: BinaryHeap::new(),
            next_key: Key::from(&range.start()[..]),
            visited: 0,
        }
    }

    /// Returns whether the search has ended.
    pub fn step(&mut self, index: &Index) -> bool {
        while !self.scan_history(index) && !self.scan_keys(index) {
            if self.budget >= READ_TURN_KEYS {
                return false;
            }
            self.budget *= 2;
        }
        true
    }

    /// The result, in revision order.
    pub fn changes<'i>(&self, index: &'i Index) -> impl Iterator<Item = (Key, Cow<'i, Version>)> {
        self.found.iter().filter_map(|change| index.change(*change))
    }

    /// Where the next search begins, if this one has met its limit.
    pub fn rest(&self) -> Option<Revision> {
        let last = self.found.get(self.limit - 1)?;
        Some(Revision::new(last.main, i64::from(last.sub) + 1))
    }

    fn scan_history(&mut self, index: &Index) -> bool {
        let mut left = self.budget;
        for change in index.history.iter_from(index.history.seek(self.next)) {
            if change.main > self.through || self.found.len() == self.limit {
                break;
            }
            if left == 0 {
                self.next = change.revision();
                return false;
            }
            self.visited += 1;
            match index.key_of(*change) {
                Some(key) if self.range.contains(&key) => self.found.push(*change),
                _ => left -= 1,
            }
        }
        true
    }

    fn scan_keys(&mut self, index: &Index) -> bool {
        let (start, from) = (self.next_key.clone(), self.from);
        let (most, mut is_done) = (self.visited + self.budget as u64, true);
        let has_changed = |it: &Subtree| it.newest >= from.main;
        index.entries_in(self.range, &start, has_changed, |id, key, entry| {
            if self.visited >= most {
                (self.next_key, is_done) = (Key::from(key), false);
                return ControlFlow::Break(());
            }
            self.visited += 1;
            for version in entry.versions_between(from, self.through) {
                let change = Change::of(version.revision(), id);
                if self.earliest.len() == self.limit {
                    if self.earliest.peek() < Some(&change) {
                        break;
                    }
                    self.earliest.pop();
                }
                self.visited += 1;
                self.earliest.push(change);
            }
            ControlFlow::Continue(())
        });
        if is_done {
            self.found = std::mem::take(&mut self.earliest).into_sorted_vec();
        }
        is_done
    }
}
