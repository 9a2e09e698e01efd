//! Decides from the indexes alone which pairs a range returns, and in what order.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::ControlFlow;
use std::vec;

use super::{Filter, Sort, SortTarget};
use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::limits::READ_TURN_KEYS;
use crate::mvcc::index::Counter;
use crate::mvcc::{Index, Key};

/// What each shard looks for.
#[derive(Clone, Debug)]
pub struct Search {
    pub range: KeyRange,
    pub rev: i64,
    pub filter: Filter,
    /// Not by value, which the index does not have.
    pub sort: Sort,
    /// A shard's first pairs in that order are enough. With 0 it only counts.
    pub quota: usize,
    pub keys_only: bool,
}

/// How many of `pairs` adjacent keys one of `shards` has at most, but for bad luck: its mean and
/// four standard deviations.
pub fn share(pairs: usize, shards: usize) -> usize {
    let mean = pairs.div_ceil(shards.max(1));
    mean.saturating_add(4 * mean.isqrt() + 4).min(pairs)
}

/// Where a picked pair is. It stays there until its revision is compacted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    pub shard: ShardId,
    pub id: u32,
    /// Of the key, and of the value if that is wanted.
    pub bytes: u32,
}

/// Sorts in the order of the response.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Pick {
    number: i64,
    key: Key,
    keys_descend: bool,
    place: Place,
}

impl Ord for Pick {
    fn cmp(&self, other: &Self) -> Ordering {
        let by_number = self.number.cmp(&other.number);
        by_number.then_with(|| match self.keys_descend {
            true => other.key.cmp(&self.key),
            false => self.key.cmp(&other.key),
        })
    }
}

impl PartialOrd for Pick {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// The candidates of any number of shards.
#[derive(Clone, Debug, Default)]
pub struct Picks {
    /// Each is sorted.
    lists: Vec<Vec<Pick>>,
    /// The lowest key at which a scan in key order met its quota.
    horizon: Option<Key>,
    /// The keys in the range, regardless of quota and filter.
    pub count: u64,
    /// The bytes of the candidates, including those that were outranked.
    pub bytes: u64,
}

impl Picks {
    pub fn candidates(&self) -> usize {
        self.lists.iter().map(Vec::len).sum()
    }

    pub fn absorb(&mut self, mut other: Self) {
        self.lists.append(&mut other.lists);
        self.lower_horizon(other.horizon);
        self.count += other.count;
        self.bytes += other.bytes;
    }

    /// Whether the range's first `pairs` are sure to be among the candidates.
    pub fn has_first(&self, pairs: usize) -> bool {
        self.horizon.as_ref().is_none_or(|horizon| {
            let sure = |list: &Vec<Pick>| list.partition_point(|pick| pick.key <= *horizon);
            self.lists.iter().map(sure).sum::<usize>() >= pairs
        })
    }

    pub fn into_order(self) -> impl Iterator<Item = Place> {
        let mut lists: Vec<vec::IntoIter<Pick>> =
            self.lists.into_iter().map(Vec::into_iter).collect();
        let firsts = lists.iter_mut().enumerate();
        let firsts = firsts.filter_map(|(at, list)| Some(Reverse((list.next()?, at))));
        let mut heap: BinaryHeap<_> = firsts.collect();
        std::iter::from_fn(move || {
            let mut least = heap.peek_mut()?;
            let place = least.0.0.place;
            match lists[least.0.1].next() {
                Some(next) => least.0.0 = next,
                None => drop(PeekMut::pop(least)),
            }
            Some(place)
        })
    }

    fn lower_horizon(&mut self, key: Option<Key>) {
        self.horizon = self.horizon.take().into_iter().chain(key).min();
    }
}

/// Searches one shard in bounded steps. Its index may change between them, since the state at a
/// revision does not.
pub struct Picker<'a> {
    search: &'a Search,
    shard: ShardId,
    list: Vec<Pick>,
    /// The key to resume at; `None` for the range's start.
    next: Option<Key>,
    live: u64,
    /// Set once the scan has ended short of the range's end.
    counter: Option<Counter>,
}

impl<'a> Picker<'a> {
    pub fn new(search: &'a Search, shard: ShardId) -> Self {
        Self {
            search,
            shard,
            list: Vec::new(),
            next: None,
            live: 0,
            counter: (search.quota == 0).then(|| Counter::new(search.range.clone(), search.rev)),
        }
    }

    /// Adds to `picks`, and takes each key that it examines off `budget`. Returns whether it is
    /// done.
    ///
    /// # Errors
    /// A compaction above the revision has started.
    pub fn step(
        &mut self,
        index: &Index,
        budget: &mut usize,
        picks: &mut Picks,
    ) -> Result<bool, Error> {
        if self.search.rev < index.compacted() {
            return Err(Error::Compacted);
        }
        if self.counter.is_none() {
            self.scan(index, budget, picks);
            self.rank(picks);
        }
        let count = match &mut self.counter {
            Some(counter) => counter.step(index, READ_TURN_KEYS)?,
            None => self.next.is_none().then_some(self.live),
        };
        picks.count += count.unwrap_or(0);
        Ok(count.is_some())
    }

    fn scan(&mut self, index: &Index, budget: &mut usize, picks: &mut Picks) {
        let (search, from) = (self.search, self.next.take());
        let (range, sort) = (&search.range, search.sort);
        let start = from.as_deref().unwrap_or(range.start());
        index.entries_from(range, start, |id, entry| {
            let key = entry.key();
            if *budget == 0 {
                self.next = Some(key.clone());
                return ControlFlow::Break(());
            }
            *budget -= 1;
            let version = entry.at(search.rev).inspect(|_| self.live += 1);
            let Some(version) = version.filter(|it| search.filter.admits(it)) else {
                return ControlFlow::Continue(());
            };
            let bytes = key.len() + usize::from(!search.keys_only) * version.value_len();
            let (shard, bytes) = (self.shard, bytes as u32);
            picks.bytes += u64::from(bytes);
            self.list.push(Pick {
                number: sort.number(0, version),
                key: key.clone(),
                keys_descend: sort.descends && sort.target == SortTarget::Key,
                place: Place { shard, id, bytes },
            });
            if sort == Sort::BY_KEY && self.list.len() == search.quota {
                picks.lower_horizon(Some(key.clone()));
                self.counter = Some(Counter::new(range.clone(), search.rev));
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
    }

    /// Drops what is outranked. A long list is handed over in parts, so that no step sorts much.
    fn rank(&mut self, picks: &mut Picks) {
        let (quota, is_sorted) = (self.search.quota, self.search.sort == Sort::BY_KEY);
        if self.list.len() > quota {
            self.list.select_nth_unstable(quota);
            self.list.truncate(quota);
        }
        let is_long = !is_sorted && self.list.len() > READ_TURN_KEYS;
        if is_long || self.next.is_none() && !self.list.is_empty() {
            if !is_sorted {
                self.list.sort_unstable();
            }
            picks.lists.push(std::mem::take(&mut self.list));
        }
    }
}

#[cfg(test)]
mod tests;
