//! Sort orders for ranges, and a merge of sorted runs in bounded steps.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::ops::Range;

use super::Run;
use crate::format::kv_wire::KvFields;
use crate::mvcc::Version;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    Ascend,
    Descend,
}

/// What a range is sorted by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SortTarget {
    Key,
    Version,
    Create,
    Mod,
    Value,
}

/// A sort order. Ties are broken by ascending key, regardless of the direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sort {
    pub target: SortTarget,
    pub descends: bool,
}

impl Sort {
    /// By key, lowest first: the order in which ranges are read.
    pub const BY_KEY: Self = Self {
        target: SortTarget::Key,
        descends: false,
    };

    /// The numeric sort key of `version`, lowest first. When sorting by key or value it is based on
    /// `place`, the key's position in key order.
    pub fn number(self, place: i64, version: &Version) -> i64 {
        let number = match self.target {
            SortTarget::Key | SortTarget::Value => place,
            SortTarget::Version => version.version,
            SortTarget::Create => version.create_revision,
            SortTarget::Mod => version.revision.main,
        };
        // The complement reverses the order and, unlike negation, cannot overflow.
        if self.descends { !number } else { number }
    }

    fn rank<'a>(self, fields: &KvFields<'a>) -> Rank<'a> {
        let (number, bytes) = match self.target {
            SortTarget::Key => (0, fields.key),
            SortTarget::Version => (fields.version, &[][..]),
            SortTarget::Create => (fields.create_revision, &[][..]),
            SortTarget::Mod => (fields.mod_revision, &[][..]),
            SortTarget::Value => (0, fields.value),
        };
        Rank {
            number,
            bytes,
            key: fields.key,
            descends: self.descends,
        }
    }

    /// Returns the indexes `of` in `run`, sorted in this order.
    pub fn places(self, run: &Run, of: Range<usize>) -> Vec<u32> {
        let ranked = of.filter_map(|place| {
            let fields = KvFields::read_entry(run.entry(place)?)?;
            Some((self.rank(&fields), place as u32))
        });
        let mut ranked: Vec<(Rank<'_>, u32)> = ranked.collect();
        ranked.sort_unstable();
        ranked.into_iter().map(|(_, place)| place).collect()
    }
}

/// An entry's sort key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rank<'a> {
    number: i64,
    bytes: &'a [u8],
    key: &'a [u8],
    descends: bool,
}

impl Ord for Rank<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        let own = (self.number, self.bytes).cmp(&(other.number, other.bytes));
        let own = if self.descends { own.reverse() } else { own };
        own.then_with(|| self.key.cmp(other.key))
    }
}

impl PartialOrd for Rank<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A sorted view of all or part of a run.
#[derive(Clone, Copy, Debug)]
pub struct Ordered<'a> {
    pub run: &'a Run,
    /// Entry indexes in sorted order.
    pub places: &'a [u32],
}

impl<'a> Ordered<'a> {
    fn entry(self, at: usize) -> Option<&'a [u8]> {
        self.run.entry(*self.places.get(at)? as usize)
    }
}

/// Merges several sorted runs into one, in bounded steps.
#[derive(Debug)]
pub struct Joining<'a> {
    sort: Sort,
    limit: usize,
    is_bare: bool,
    parts: Vec<Ordered<'a>>,
    /// The next entry of each unexhausted part, as (rank, part, position).
    next: BinaryHeap<Reverse<(Rank<'a>, usize, usize)>>,
    joined: Run,
}

impl<'a> Joining<'a> {
    /// Merges at most `limit` entries (0 for no limit). Strips the values if `is_bare`.
    pub fn new(parts: Vec<Ordered<'a>>, sort: Sort, limit: usize, is_bare: bool) -> Self {
        let limit = if limit == 0 { usize::MAX } else { limit };

        let mut joining = Self {
            sort,
            limit,
            is_bare,
            next: BinaryHeap::with_capacity(parts.len()),
            parts,
            joined: Run::default(),
        };
        for part in 0..joining.parts.len() {
            joining.enqueue_entry(part, 0);
        }
        joining
    }

    /// Copies up to `entries` entries, stopping once `bytes` is reached. Returns whether any
    /// remain.
    pub fn step(&mut self, entries: usize, bytes: usize) -> bool {
        let full = self.joined.bytes.len().saturating_add(bytes);
        for _ in 0..entries {
            if self.joined.len() >= self.limit {
                return false;
            }
            let Some(Reverse((_, part, at))) = self.next.pop() else {
                return false;
            };
            if let Some(entry) = self.parts[part].entry(at) {
                self.push(entry);
            }
            self.enqueue_entry(part, at + 1);
            if self.joined.bytes.len() >= full {
                break;
            }
        }
        !self.next.is_empty() && self.joined.len() < self.limit
    }

    pub fn finish(self) -> Run {
        self.joined
    }

    fn push(&mut self, entry: &[u8]) {
        match KvFields::read_entry(entry) {
            Some(fields) if self.is_bare => {
                let bare = KvFields {
                    value: &[],
                    ..fields
                };
                bare.write_entry(&mut self.joined.bytes);
            }
            _ => self.joined.bytes.extend_from_slice(entry),
        }
        self.joined.ends.push(self.joined.bytes.len());
    }

    fn enqueue_entry(&mut self, part: usize, at: usize) {
        let entry = self.parts[part].entry(at);
        if let Some(fields) = entry.and_then(KvFields::read_entry) {
            let rank = self.sort.rank(&fields);
            self.next.push(Reverse((rank, part, at)));
        }
    }
}

#[cfg(test)]
mod tests;
