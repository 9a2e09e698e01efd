//! Decides from the indexes alone which pairs a range returns, and in what order.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;
use std::ops::{ControlFlow, Range};

use super::losers::Losers;
use super::{Filter, Sort, SortTarget};
use crate::error::Error;
use crate::ids::ShardId;
use crate::keys::KeyRange;
use crate::limits::{READ_TURN_KEYS, STEP_KEYS, key_weight};
use crate::mvcc::index::Counter;
use crate::mvcc::packed::Packed;
use crate::mvcc::version::PageSlot;
use crate::mvcc::{Index, Key};

/// What each shard looks for.
#[derive(Clone, Debug)]
pub struct Search {
    pub range: KeyRange,
    pub rev: i64,
    pub filter: Filter,
    /// The index has no values, so by value stands for by page: the order in which to read them
    /// all.
    pub sort: Sort,
    /// A shard's first pairs in that order are enough. With 0 it only counts.
    pub quota: usize,
    pub keys_only: bool,
    /// Whether the keys beyond the quota are counted too.
    pub counts: bool,
}

impl Search {
    /// Whether it takes all that it finds, in key order, so that nothing has to be ranked.
    pub fn takes_all(&self) -> bool {
        self.sort == Sort::BY_KEY && self.quota == usize::MAX
    }

    /// The number by which a version is sorted, unless it is filtered out.
    #[inline(never)]
    fn number(&self, version: &Packed, Place { shard, id, .. }: Place) -> Option<i64> {
        let version = version.unpack();
        self.filter
            .admits(&version)
            .then(|| match (self.sort.target, version.slot()) {
                (SortTarget::Value, Some(PageSlot { page, .. })) => {
                    i64::from(shard.0) << 52 | i64::from(page.file) << 20 | i64::from(page.block)
                }
                (SortTarget::Value, None) => -1 - i64::from(id),
                _ => self.sort.number(0, &version),
            })
    }

    /// Does such a search on one shard in one step, and takes each key that it examines off
    /// `budget`. Returns the number of keys in the range, or `None` if the budget ends first.
    ///
    /// # Errors
    /// A compaction above the revision has started.
    pub fn take_all(
        &self,
        (shard, index): (ShardId, &Index),
        budget: &mut usize,
        places: &mut Vec<Place>,
    ) -> Result<Option<u64>, Error> {
        if self.rev < index.compacted() {
            return Err(Error::Compacted);
        }
        let (mut live, mut is_whole) = (0, true);
        index.entries_from(
            &self.range,
            self.range.start(),
            self.rev,
            |id, key, entry| {
                if *budget == 0 {
                    is_whole = false;
                    return ControlFlow::Break(());
                }
                *budget -= 1;
                let version = entry.at(self.rev).inspect(|_| live += 1);
                if let Some(version) = version.filter(|it| self.filter.admits(it)) {
                    let bytes =
                        (key.len() + usize::from(!self.keys_only) * version.value_len()) as u32;
                    places.push(Place { shard, id, bytes });
                }
                ControlFlow::Continue(())
            },
        );
        Ok(is_whole.then_some(live))
    }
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

#[derive(Clone, Debug)]
struct Pick {
    number: i64,
    /// In its list's keys.
    key: Range<usize>,
    place: Place,
}

/// Sorts in the order of the response. Only one of the keys is given.
type Rank<'a> = (i64, &'a [u8], Option<Reverse<&'a [u8]>>);

impl Pick {
    #[inline]
    fn rank<'a>(&self, keys: &'a [u8], keys_descend: bool) -> Rank<'a> {
        match (&keys[self.key.clone()], keys_descend) {
            (key, false) => (self.number, key, None),
            (key, true) => (self.number, &[], Some(Reverse(key))),
        }
    }
}

/// Candidates of one shard.
#[derive(Clone, Debug, Default)]
struct List {
    picks: Vec<Pick>,
    keys: Vec<u8>,
    keys_descend: bool,
}

impl List {
    #[inline]
    fn push(&mut self, number: i64, key: &[u8], place: Place) {
        let start = self.keys.len();
        self.keys.extend_from_slice(key);
        let key = start..self.keys.len();
        self.picks.push(Pick { number, key, place });
    }

    #[inline]
    fn rank(&self, at: usize) -> Option<Rank<'_>> {
        Some(self.picks.get(at)?.rank(&self.keys, self.keys_descend))
    }

    fn sort(&mut self) {
        self.picks
            .sort_unstable_by_key(|it| it.rank(&self.keys, self.keys_descend));
    }

    fn keep_first(&mut self, count: usize) {
        let (mut picks, keys) = (
            std::mem::take(&mut self.picks),
            std::mem::take(&mut self.keys),
        );
        picks.select_nth_unstable_by_key(count, |it| it.rank(&keys, self.keys_descend));
        for pick in picks.into_iter().take(count) {
            self.push(pick.number, &keys[pick.key], pick.place);
        }
    }
}

/// The candidates of any number of shards.
#[derive(Clone, Debug, Default)]
pub struct Picks {
    /// Each is sorted.
    lists: Vec<List>,
    /// The lowest key at which a scan in key order met its quota.
    horizon: Option<Key>,
    /// The keys in the range, regardless of quota and filter.
    pub count: u64,
    /// The bytes of the candidates, including those that were outranked.
    pub bytes: u64,
}

impl Picks {
    pub fn candidates(&self) -> usize {
        self.lists.iter().map(|list| list.picks.len()).sum()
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
            let sure = |list: &List| {
                list.picks
                    .partition_point(|it| list.keys[it.key.clone()] <= **horizon)
            };
            self.lists.iter().map(sure).sum::<usize>() >= pairs
        })
    }

    /// The places in the order of the search, each with the number by which it was sorted.
    pub fn in_order(&self) -> impl Iterator<Item = (i64, Place)> {
        let firsts = self.lists.iter().enumerate();
        let firsts = firsts.filter_map(|(list, it)| Some(Reverse((it.rank(0)?, list, 0))));
        let mut heap: BinaryHeap<_> = firsts.collect();
        std::iter::from_fn(move || {
            let mut least = heap.peek_mut()?;
            let (_, list, at) = least.0;
            match self.lists[list].rank(at + 1) {
                Some(next) => least.0 = (next, list, at + 1),
                None => drop(PeekMut::pop(least)),
            }
            let pick = &self.lists[list].picks[at];
            Some((pick.number, pick.place))
        })
    }

    /// For a search in key order: the last key up to which all pairs are among the candidates.
    /// `None` if all of the range's are.
    pub fn horizon(&self) -> Option<&[u8]> {
        self.horizon.as_deref()
    }

    /// The places of such a search up to that key. It merges with a tree of losers, which takes
    /// half the comparisons of a heap.
    pub fn through_horizon(&self) -> impl Iterator<Item = Place> {
        let is_sure = |key: &[u8]| self.horizon().is_none_or(|horizon| key <= horizon);
        let sure = |list: &List| {
            list.picks
                .partition_point(|it| is_sure(&list.keys[it.key.clone()]))
        };
        let mut rests: Vec<_> = self
            .lists
            .iter()
            .map(|it| (&it.keys[..], &it.picks[..sure(it)]))
            .collect();
        let mut tree = Losers::new(
            rests
                .iter()
                .map(|(keys, picks)| Some(&keys[picks.first()?.key.clone()])),
        );
        std::iter::from_fn(move || {
            let (keys, picks) = &mut rests[tree.winner()?];
            let place = picks.split_off_first()?.place;
            tree.replace_winner(picks.first().map(|it| &keys[it.key.clone()]));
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
    list: List,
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
            list: List::default(),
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

    /// The most that the next step allocates, if its list has to grow.
    pub fn step_bytes(&self) -> u64 {
        (2 * (self.list.keys.len() + size_of_val(&self.list.picks[..])) + READ_TURN_KEYS * 512)
            as u64
    }

    fn scan(&mut self, index: &Index, budget: &mut usize, picks: &mut Picks) {
        let (search, from) = (self.search, self.next.take());
        let (range, sort) = (&search.range, search.sort);
        self.list.keys_descend = sort.descends && sort.target == SortTarget::Key;
        let quota = if sort == Sort::BY_KEY {
            search.quota
        } else {
            usize::MAX
        };
        let is_plain = sort == Sort::BY_KEY && search.filter == Filter::default();
        let (start, mut end) = (from.as_deref().unwrap_or(range.start()), None);
        index.entries_from(range, start, search.rev, |id, key, entry| {
            if *budget == 0 {
                return stop_at(key, &mut self.next);
            }
            *budget = budget.saturating_sub(key_weight(key));
            let version = entry.versions_upto(search.rev).last();
            let Some((version, len)) = version.and_then(|it| Some((it, it.value_len()?))) else {
                return ControlFlow::Continue(());
            };
            self.live += 1;
            let place = Place {
                shard: self.shard,
                id,
                bytes: key.len() as u32 + if search.keys_only { 0 } else { len },
            };
            if let Some(number) = if is_plain {
                Some(0)
            } else {
                search.number(version, place)
            } {
                picks.bytes += u64::from(place.bytes);
                self.list.push(number, key, place);
            }
            if self.list.picks.len() == quota {
                return stop_at(key, &mut end);
            }
            ControlFlow::Continue(())
        });
        if end.is_some() {
            picks.lower_horizon(end);
            self.counter = search
                .counts
                .then(|| Counter::new(range.clone(), search.rev));
        }
    }

    /// Drops what is outranked. A long list is handed over in parts, so that no step sorts much.
    fn rank(&mut self, picks: &mut Picks) {
        let (quota, is_sorted) = (self.search.quota, self.search.sort == Sort::BY_KEY);
        if self.list.picks.len() > quota {
            self.list.keep_first(quota);
        }
        let is_long = !is_sorted && self.list.picks.len() > STEP_KEYS;
        if is_long || self.next.is_none() && !self.list.picks.is_empty() {
            if !is_sorted {
                self.list.sort();
            }
            picks.lists.push(std::mem::take(&mut self.list));
        }
    }
}

#[cold]
fn stop_at(key: &[u8], place: &mut Option<Key>) -> ControlFlow<()> {
    *place = Some(Key::from(key));
    ControlFlow::Break(())
}

#[cfg(test)]
mod tests;
