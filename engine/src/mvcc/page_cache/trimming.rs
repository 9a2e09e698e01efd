//! Before the cache is full, pages are *trimmed* of the values that are not current. This module
//! knows which values those are, and which page is next.

use std::collections::BTreeSet;

use crate::format::page::{Page, RECORD_BYTES, Record};
use crate::mvcc::version::{PageId, PageSlot};

/// A page is worth trimming once 1/N of it is outdated.
const OUTDATED_PARTS: usize = 4;

/// A page's place in the order of trimming.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Due {
    /// Loaded from the disk, so any of the page's values may have been outdated long ago.
    Loaded,
    /// By the count of values that had been outdated when the page lost one. A page that has lost a
    /// value lately may lose more, and watchers may still need that value.
    Outdated(u64),
    /// Such a page would be trimmed at once, before other readers of the same history have it. So
    /// it stays whole unless that saves the current values.
    LoadedWhenFull,
}

/// What is known about the outdated values of one cached page.
#[derive(Default)]
pub(super) struct Outdated {
    bytes: usize,
    /// A bit for each slot that is known to be outdated.
    slots: u128,
    /// Whether all other slots are current, as far as [`Order::outdate`] has come. Trimming then
    /// needs no search of the index.
    is_tracked: bool,
    /// The page's place in the [`Order`], if it has one.
    due: Option<Due>,
    /// The place that the page has earned since, by losing another value.
    earned: u64,
}

impl Outdated {
    /// Notes that [`Order::outdate`] will be called for each value of `page` that is replaced.
    pub fn track(&mut self, page: &Page) {
        self.is_tracked = page.records() <= u128::BITS;
    }

    /// Notes that the cache has another copy of the page, trimmed or whole.
    pub fn note_replaced(&mut self) {
        self.bytes = 0;
    }

    /// As [`Page::trimmed`]. `is_current` is asked only about a page that is not tracked yet.
    pub fn trim(&mut self, page: &Page, is_current: impl Fn(&Record<'_>) -> bool) -> Option<Page> {
        let was_tracked = self.is_tracked;
        self.track(page);
        // The page itself is seldom in the CPU's cache.
        if self.slots.count_ones() == page.records() {
            return None;
        }
        page.trimmed(|slot, record| {
            let bit = 1_u128.unbounded_shl(slot);
            let keeps = self.slots & bit == 0 && (was_tracked || is_current(record));
            self.slots |= u128::from(!keeps) * bit;
            keeps
        })
    }
}

/// The pages that may be worth trimming.
#[derive(Default)]
pub(super) struct Order {
    pages: BTreeSet<(Due, PageId)>,
    /// Counts the values that have been outdated in pages that are worth trimming.
    clock: u64,
}

impl Order {
    /// Notes that the value at `slot` of `page` is not its key's current one.
    pub fn outdate(&mut self, slot: &PageSlot, page: &Page, known: &mut Outdated) {
        let bit = 1_u128.unbounded_shl(slot.slot);
        let is_new = known.slots & bit == 0
            && (bit != 0 || page.is_whole() || slot.value_in(page).is_some());
        known.slots |= bit;
        known.bytes += usize::from(is_new) * (RECORD_BYTES + slot.len as usize);
        if known.bytes >= page.image().len() / OUTDATED_PARTS {
            self.clock += u64::from(is_new);
            known.earned = self.clock;
            self.add(slot.page, known, Due::Outdated(self.clock));
        }
    }

    /// Gives a page the place `due`, unless it has a place other than the last.
    pub fn add(&mut self, id: PageId, known: &mut Outdated, due: Due) {
        if known.due == Some(Due::LoadedWhenFull) {
            self.remove(id, known);
        }
        if known.due.is_none() {
            known.due = Some(due);
            let is_new = self.pages.insert((due, id));
            assert!(is_new, "a page has one place");
        }
    }

    pub fn remove(&mut self, id: PageId, known: &mut Outdated) {
        if let Some(due) = known.due.take() {
            let was_there = self.pages.remove(&(due, id));
            assert!(was_there, "a page knows its place");
        }
    }

    pub fn first(&self) -> Option<(Due, PageId)> {
        self.pages.first().copied()
    }

    /// Takes the [first](Self::first) page out of the order. Returns false if the page has earned
    /// a later place meanwhile, which it gets instead.
    pub fn take_first(&mut self, known: &mut Outdated) -> bool {
        let (due, id) = self.pages.pop_first().expect("there is a first page");
        assert_eq!(known.due.take(), Some(due), "a page knows its place");
        let is_early = matches!(due, Due::Outdated(at) if at < known.earned);
        if is_early {
            self.add(id, known, Due::Outdated(known.earned));
        }
        !is_early
    }

    /// Asserts that the order has exactly the places that the `cached` pages know of.
    #[cfg(test)]
    pub fn check<'a>(&self, cached: impl Iterator<Item = (PageId, &'a Outdated)>) {
        let places = cached.filter_map(|(id, known)| Some((known.due?, id)));
        assert_eq!(self.pages, BTreeSet::from_iter(places));
    }
}
