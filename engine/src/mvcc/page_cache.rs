//! A shard's bounded page cache.
//!
//! A page waits in one of three queues, by the most that it was used for, and gets a second chance
//! if it was used again. Lower queues give way first, so that neither writes nor lists evict the
//! pages of keys that clients get.
//!
//! A list knows its future, so of the pages that are next in line it evicts the one that it needs
//! last. And before the cache is full, pages are *trimmed* of the values that are not current.
//!
//! A hit sets a flag and does not allocate. Eviction is safe for readers, because a value is a
//! slice that keeps its page's extent of a [segment](crate::memory::segments) alive.
//!
//! A new page evicts about its own size at most. If the limit falls, a task trims the cache and
//! then [shrinks](PageCache::shrink_step) it, so that history leaves before current values.

mod evictions;
mod memory;

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::BuildHasherDefault;
use std::rc::Rc;

use self::evictions::Evictions;
use self::memory::{CREDIT_BYTES, CacheMemory};
use super::list_place::{ListPlace, NextUse};
use super::page_hasher::PageHasher;
use super::version::{PageId, PageSlot};
use crate::env::signal::Notify;
use crate::format::page::{Page, RECORD_BYTES, Record};
use crate::memory::ShardShare;
use crate::memory::segments::{SEGMENT_BYTES_MAX, extent_bytes};

/// A lower queue may keep 1/N of the cache from the higher ones.
const KEPT_PARTS: usize = 8;
/// Evicting a page that a response pins frees nothing. A new page gives up after N times its size.
const EVICTED_TIMES_MAX: usize = 4;
/// A page that fits no hole has about this much moved, and then takes a segment beyond the limit.
const MOVED_BYTES_MAX: usize = SEGMENT_BYTES_MAX;

/// Pages are trimmed while under 1/N of the cache is free.
const FREE_PARTS: usize = 8;
/// A page is worth trimming once 1/N of it is outdated.
const OUTDATED_PARTS: usize = 4;
/// To choose a victim, a list may look at so many keys for each hit since the last, and in all.
const SAMPLED_KEYS_PER_HIT: u64 = 16;
const SAMPLED_KEYS_MAX: u64 = 96;

/// The last place in the order of trimming. Such a page would be trimmed at once, before other
/// readers of the same history have it. So it stays whole unless that saves the current values.
const LOADED_WHEN_FULL: u64 = u64::MAX;

type ByPage<T> = HashMap<PageId, T, BuildHasherDefault<PageHasher>>;

/// The queue that a page is about to enter, and the bytes that it adds.
type Incoming = (Access, usize);
const NO_PAGE: Incoming = (Access::Once, 0);

/// What a page is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Nothing that will be repeated: it was written, or has an event or a value that is replaced.
    Once,
    List,
    Get,
}

pub(crate) struct PageCache {
    memory: CacheMemory,
    /// The sum of [`size`] over `entries`.
    bytes: usize,
    entries: ByPage<Entry>,
    /// By [`Access`].
    queues: [Queue; 3],
    hits: Cell<u64>,
    /// The keys that lists have looked at, or have not needed to.
    sampled_keys: u64,
    /// The pages that may be worth trimming, by [`Entry::due`].
    outdated: BTreeSet<(u64, PageId)>,
    last_due: u64,
    trimmed: Trimmed,
    crowded: Rc<Notify>,
    evictions: Rc<Evictions>,
}

/// What trimming has done since the start.
#[derive(Clone, Copy, Default)]
pub(crate) struct Trimmed {
    pub pages: u64,
    /// By how much those pages have shrunk.
    pub bytes: u64,
}

#[derive(Default)]
struct Queue {
    /// May still name pages that are gone.
    pages: VecDeque<PageId>,
    bytes: usize,
}

struct Entry {
    page: Page,
    /// A pinned page may be in none, and then does not count toward the limits.
    queue: Option<Access>,
    /// The most that it was used for since it was queued.
    used: Cell<Access>,
    pins: u32,
    outdated_bytes: usize,
    /// A bit for each slot that is known to be outdated.
    outdated_slots: u128,
    /// Whether all other slots are current, as far as [`PageCache::outdate`] has come. Trimming
    /// then needs no search of the index.
    is_tracked: bool,
    /// The page's place in the order of trimming, if it may be worth that. Loaded pages have 0 or
    /// [`LOADED_WHEN_FULL`].
    due: Option<u64>,
    /// The place that the page has earned since, by losing another value.
    last_due: u64,
}

impl Entry {
    /// As [`Page::trimmed`]. `is_current` is asked only about a page that is not tracked yet.
    fn trimmed(&mut self, is_current: impl Fn(&Record<'_>) -> bool) -> Option<Page> {
        let (page, slots) = (&self.page, &mut self.outdated_slots);
        let was_tracked = std::mem::replace(&mut self.is_tracked, page.records() <= u128::BITS);
        // The page itself is seldom in the CPU's cache.
        if slots.count_ones() == page.records() {
            return None;
        }
        page.trimmed(|slot, record| {
            let bit = 1_u128.unbounded_shl(slot);
            let keeps = *slots & bit == 0 && (was_tracked || is_current(record));
            *slots |= u128::from(!keeps) * bit;
            keeps
        })
    }
}

impl PageCache {
    pub(crate) fn new(bytes_max: usize, memory: ShardShare) -> Self {
        Self {
            memory: CacheMemory::new(bytes_max, memory),
            bytes: 0,
            entries: ByPage::default(),
            queues: Default::default(),
            hits: Cell::new(0),
            sampled_keys: 0,
            outdated: BTreeSet::new(),
            last_due: 0,
            trimmed: Trimmed::default(),
            crowded: Rc::default(),
            evictions: Rc::default(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn hits(&self) -> u64 {
        self.hits.get()
    }

    pub(crate) fn trimmed(&self) -> Trimmed {
        self.trimmed
    }

    /// What it may hold now.
    pub(crate) fn limit(&self) -> usize {
        self.memory.limit()
    }

    fn queued_bytes(&self) -> usize {
        self.queues.iter().map(|it| it.bytes).sum()
    }

    /// What counts toward the limit: the queued pages, and the evicted ones that responses pin.
    fn taken_bytes(&self) -> usize {
        self.queued_bytes() + self.memory.usage().occupied() - self.bytes
    }

    /// What it can take without evicting anything.
    pub(crate) fn room(&self) -> usize {
        self.limit().saturating_sub(self.memory.usage().occupied())
    }

    /// What it can take before pages are trimmed.
    pub(crate) fn ample_room(&self) -> usize {
        self.room().saturating_sub(self.limit() / FREE_PARTS)
    }

    /// Whether it is further from keeping `current_bytes` of values than giving up the least could
    /// take it.
    fn is_far_too_small(&self, current_bytes: u64) -> bool {
        let limit = self.limit();
        current_bytes as usize > limit + limit / 4
    }

    /// What it can give up and still keep `current_bytes` of values. That is unlimited if it is far
    /// too small for them.
    pub(crate) fn spare_beside(&self, current_bytes: u64) -> usize {
        if self.is_far_too_small(current_bytes) {
            return usize::MAX;
        }
        let (limit, current_bytes) = (self.limit(), current_bytes as usize);
        // Pages hold some history too, and are rounded up.
        let rest = limit.saturating_sub(current_bytes + current_bytes / 2);
        rest.max(limit / FREE_PARTS / 2)
    }

    /// Is signaled while it has no [ample room](Self::ample_room), or has segments to give back.
    pub(crate) fn crowded(&self) -> Rc<Notify> {
        self.crowded.clone()
    }

    pub(crate) fn evictions(&self) -> Rc<Evictions> {
        self.evictions.clone()
    }

    /// Follows the ledger. To be called periodically.
    pub(crate) fn poll(&mut self, now_ns: u64) {
        self.memory.note_time(now_ns);
        self.memory.discard_unpinned();
        while self.memory.is_short() && self.shrink_step() {}
        if self.memory.has_excess() {
            self.crowded.notify();
        }
        self.report(0);
    }

    /// Evicts a page or gives back a segment, if the cache has too many. Returns whether it did.
    pub(crate) fn shrink_step(&mut self) -> bool {
        // Unless memory is wanted, pages that responses pin do not count. Each that was evicted
        // would call for the next eviction.
        let held = match self.memory.is_wanted() {
            true => self.taken_bytes(),
            false => self.queued_bytes(),
        };
        let limit = self.limit();
        // Evictions come first, since they make the holes that a segment's pages move to.
        let has_shrunk = held > limit && self.evict_next(limit, NO_PAGE).is_some()
            || self.memory.has_excess() && self.give_back_segment().is_some();
        self.memory
            .report(self.queued_bytes(), CREDIT_BYTES * u64::from(has_shrunk));
        has_shrunk
    }

    /// Moves the pages out of the emptiest segment, if any is worth it, and returns their bytes.
    fn give_back_segment(&mut self) -> Option<usize> {
        let (closed, mut moved) = (self.memory.close_segment()?, 0);
        for id in closed.tags {
            // The extent may be that of a former copy, which a response pins.
            if let Some(Entry { page, .. }) = self.entries.get_mut(&id)
                && closed.addresses.contains(&page.image().as_ptr().addr())
            {
                *page = self.memory.copy(id, page);
                moved += size(page);
            }
        }
        self.memory.discard_unpinned();
        Some(moved)
    }

    /// Tells the ledger and the trimming task of a change.
    fn report(&self, credit: u64) {
        self.memory.report(self.queued_bytes(), credit);
        if self.bytes > 0 && self.ample_room() == 0 {
            self.crowded.notify();
        }
    }

    /// Looks up a page and notes its use.
    #[inline]
    pub(crate) fn get(&self, id: PageId, access: Access) -> Option<&Page> {
        let entry = self.entries.get(&id)?;
        entry.used.update(|used| used.max(access));
        self.hits.update(|hits| hits.wrapping_add(1));
        Some(&entry.page)
    }

    /// Looks up a page without counting that.
    pub(crate) fn peek(&self, id: PageId) -> Option<&Page> {
        Some(&self.entries.get(&id)?.page)
    }

    /// The same, unless it is trimmed.
    pub(crate) fn peek_whole(&self, id: PageId) -> Option<&Page> {
        self.peek(id).filter(|it| it.is_whole())
    }

    /// Caches a page that a list has loaded, unless it needs all that it would evict sooner.
    pub(crate) fn insert_listed(&mut self, id: PageId, page: &Page, list: &ListPlace) {
        let (limit, own) = (self.limit().max(self.queued_bytes()), list.next_use(page));
        while matches!(
            self.victim(limit, NO_PAGE)
                .filter(|_| self.queued_bytes() + size(page) > limit),
            Some(Access::Once | Access::List)
        ) {
            let Some(victim) = self.needed_last(list, limit) else {
                break;
            };
            self.evictions.note();
            if list.next_use(&self.entries[&victim].page) < own {
                return;
            }
            self.evict(victim);
        }
        self.insert(id, page, Access::List);
    }

    /// Of some pages that are next in line, which then go to the back.
    fn needed_last(&mut self, list: &ListPlace, limit: usize) -> Option<PageId> {
        let earned = self.hits() * SAMPLED_KEYS_PER_HIT;
        self.sampled_keys = self
            .sampled_keys
            .clamp(earned.saturating_sub(limit as u64 >> 4), earned);
        let (most, mut last) = (earned.min(self.sampled_keys + SAMPLED_KEYS_MAX), None);
        for turn in 0..SAMPLED_KEYS_MAX {
            let may_give_way = self.queues[Access::Once as usize].bytes > limit / KEPT_PARTS;
            let access = if turn % 2 == 0 && may_give_way {
                Access::Once
            } else {
                Access::List
            };
            let queue = &mut self.queues[access as usize].pages;
            let Some(id) = queue.pop_front() else {
                continue;
            };
            let Some(entry) = self.entries.get(&id).filter(|it| it.queue == Some(access)) else {
                continue;
            };
            queue.push_back(id);
            if entry.pins == 0 && entry.used.get() < Access::Get {
                self.sampled_keys += u64::from(entry.page.records());
                last = last.max(Some((list.next_use(&entry.page), id)));
                if self.sampled_keys >= most || matches!(last, Some((NextUse::Never, _))) {
                    break;
                }
            }
        }
        last.map(|(_, id)| id)
    }

    /// Notes that the value at `slot` is not its key's current one.
    pub(crate) fn outdate(&mut self, slot: &PageSlot) {
        let Some(entry) = self.entries.get_mut(&slot.page) else {
            return;
        };
        let bit = 1_u128.unbounded_shl(slot.slot);
        let is_new = entry.outdated_slots & bit == 0
            && (bit != 0 || entry.page.is_whole() || slot.value_in(&entry.page).is_some());
        entry.outdated_slots |= bit;
        entry.outdated_bytes += usize::from(is_new) * (RECORD_BYTES + slot.len as usize);
        if entry.outdated_bytes >= entry.page.image().len() / OUTDATED_PARTS {
            self.last_due += u64::from(is_new);
            entry.last_due = self.last_due;
            self.queue_for_trimming(slot.page, self.last_due);
        }
    }

    fn queue_for_trimming(&mut self, id: PageId, due: u64) {
        let entry = self.entries.get_mut(&id).expect("it is cached");
        if let Some(last) = entry.due.take_if(|it| *it == LOADED_WHEN_FULL) {
            self.outdated.remove(&(last, id));
        }
        if entry.due.is_none() {
            entry.due = Some(due);
            self.outdated.insert((due, id));
        }
    }

    /// Trims the page whose last value was outdated longest ago, since the others may lose more and
    /// watchers may still need theirs. Returns whether there was a page to look at.
    pub(crate) fn trim_next(
        &mut self,
        current_bytes: u64,
        is_current: impl Fn(&Record<'_>) -> bool,
    ) -> bool {
        let stays_whole = |due| due == LOADED_WHEN_FULL && self.is_far_too_small(current_bytes);
        let Some(&(due, id)) = self.outdated.first().filter(|it| !stays_whole(it.0)) else {
            return false;
        };
        self.outdated.pop_first();
        let entry = self.entries.get_mut(&id).expect("it is cached");
        entry.due = None;
        if let (1.., later) = (due, entry.last_due)
            && later > due
        {
            self.queue_for_trimming(id, later);
            return true;
        }
        if entry.pins > 0 {
            return true;
        }
        let (before, image) = (size(&entry.page), entry.page.image().as_ptr());
        match entry.trimmed(is_current) {
            Some(kept) if kept.image().as_ptr() == image => return true,
            Some(kept) => self.replace(id, &kept),
            None => self.evict(id),
        }
        self.trimmed.pages += 1;
        self.trimmed.bytes += (before - self.peek(id).map_or(0, size)) as u64;
        self.memory.report(self.queued_bytes(), CREDIT_BYTES);
        true
    }

    /// Copies `page` to the cache's memory.
    fn place(&mut self, id: PageId, page: &Page) -> Page {
        let mut moved = 0;
        while moved < MOVED_BYTES_MAX
            && self.memory.is_fragmented_for(size(page))
            && let Some(bytes) = self.give_back_segment()
        {
            moved += bytes;
        }
        self.memory.place(id, page)
    }

    fn replace(&mut self, id: PageId, page: &Page) {
        let page = self.place(id, page);
        let entry = self.entries.get_mut(&id).expect("it is cached");
        let queue = entry.queue.map(|it| &mut self.queues[it as usize].bytes);
        for bytes in queue.into_iter().chain([&mut self.bytes]) {
            *bytes = *bytes + size(&page) - size(&entry.page);
        }
        (entry.page, entry.outdated_bytes) = (page, 0);
    }

    /// Caches a copy of a page whose values may be outdated, if room can be made for it.
    pub(crate) fn insert(&mut self, id: PageId, page: &Page, access: Access) {
        let due = self.due_of_loaded(access, page);
        if self.add(id, page, access) {
            self.queue_for_trimming(id, due);
        }
    }

    /// The same, unless that would evict another page.
    pub(crate) fn insert_if_room(&mut self, id: PageId, page: &Page) {
        if self.room() >= size(page) {
            self.insert(id, page, Access::Once);
        }
    }

    /// The place in the order of trimming for a page that is about to be added.
    fn due_of_loaded(&self, access: Access, page: &Page) -> u64 {
        match access == Access::List || self.room() >= size(page) {
            true => 0,
            false => LOADED_WHEN_FULL,
        }
    }

    /// Caches a copy of a page whose values were in no page before. [`Self::outdate`] is yet to be
    /// called for each of them.
    pub(crate) fn insert_new(&mut self, id: PageId, page: &Page) {
        self.add(id, page, Access::Once);
        (self.entries.entry(id)).and_modify(|it| it.is_tracked = page.records() <= u128::BITS);
    }

    fn add(&mut self, id: PageId, page: &Page, access: Access) -> bool {
        let more = size(page).saturating_sub(self.peek(id).map_or(0, size));
        let fits = self.evict_for((access, more));
        if fits {
            self.keep_whole(id, page);
            let entry = self.entries.get_mut(&id).expect("it is cached");
            entry.used.update(|used| used.max(access));
            if entry.pins == 0 && entry.queue.is_none() {
                enqueue(&mut self.queues, id, entry, Access::Once);
            }
        }
        self.report(CREDIT_BYTES);
        fits
    }

    /// Evicts pages, so that another takes the cache neither over its limit, nor further over it.
    /// Returns whether that has succeeded.
    fn evict_for(&mut self, incoming @ (_, more): Incoming) -> bool {
        let (limit, mut evicted) = (self.limit(), 0);
        let ceiling = limit.max(self.taken_bytes());
        while more <= limit && self.taken_bytes() + more > ceiling {
            match (evicted < EVICTED_TIMES_MAX * more).then(|| self.evict_next(limit, incoming)) {
                Some(Some(bytes)) => evicted += bytes,
                _ => return false,
            }
        }
        more <= limit
    }

    /// Makes sure that the entry for `id` has the whole `page`.
    fn keep_whole(&mut self, id: PageId, page: &Page) {
        match self.peek(id).map(Page::is_whole) {
            Some(true) => {}
            Some(false) => self.replace(id, page),
            None => {
                let entry = Entry {
                    page: self.place(id, page),
                    queue: None,
                    used: Cell::new(Access::Once),
                    pins: 0,
                    outdated_bytes: 0,
                    outdated_slots: 0,
                    is_tracked: false,
                    due: None,
                    last_due: 0,
                };
                self.bytes += size(page);
                self.entries.insert(id, entry);
            }
        }
    }

    /// Caches a copy of a page, and prevents its eviction until a matching [`PageCache::unpin`].
    pub(crate) fn pin(&mut self, id: PageId, page: &Page) {
        if let Some(entry) = self.entries.get(&id).filter(|it| it.queue.is_some()) {
            // A queued page counts toward the limit, and grows if it was trimmed.
            self.evict_for((Access::Once, size(page).saturating_sub(size(&entry.page))));
        }
        let is_loaded = self.peek_whole(id).is_none();
        let due = self.due_of_loaded(Access::Once, page);
        self.keep_whole(id, page);
        if is_loaded {
            self.queue_for_trimming(id, due);
        }
        self.entries.get_mut(&id).expect("it is cached").pins += 1;
    }

    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn pinned(&self) -> usize {
        self.entries.values().filter(|it| it.pins > 0).count()
    }

    /// Releases one pin. Does nothing if the page has since been removed.
    pub(crate) fn unpin(&mut self, id: PageId) {
        let Some(entry) = self.entries.get_mut(&id) else {
            return;
        };
        entry.pins = entry.pins.saturating_sub(1);
        if entry.pins > 0 {
            return;
        }
        let incoming = (entry.used.get(), size(&entry.page));
        if entry.queue.is_none() {
            if !self.evict_for(incoming) {
                self.evict(id);
            } else if let Some(entry) = self.entries.get_mut(&id) {
                enqueue(&mut self.queues, id, entry, Access::Once);
            }
        }
        self.report(CREDIT_BYTES);
    }

    /// Evicts pages that are no longer referenced, even pinned ones.
    pub(crate) fn remove(&mut self, pages: impl Iterator<Item = PageId>) {
        pages.for_each(|id| self.evict(id));
        self.report(0);
    }

    fn evict(&mut self, id: PageId) {
        let Some(Entry {
            page,
            queue: access,
            due,
            ..
        }) = self.entries.remove(&id)
        else {
            return;
        };
        self.bytes -= size(&page);
        due.inspect(|due| _ = self.outdated.remove(&(*due, id)));
        let Some(queue) = access.map(|it| &mut self.queues[it as usize]) else {
            return;
        };
        queue.bytes -= size(&page);
        // Its id stays in the queue, so each eviction looks for a few such ids.
        for _ in 0..queue
            .pages
            .len()
            .saturating_sub(2 * self.entries.len())
            .min(4)
        {
            let is_queued = |id: &PageId| self.entries.get(id).is_some_and(|it| it.queue == access);
            let next = queue.pages.pop_front().filter(is_queued);
            queue.pages.extend(next);
        }
    }

    /// The queue that gives up the next page. `None` if that would be the incoming one.
    fn victim(&self, limit: usize, (entered, more): Incoming) -> Option<Access> {
        let bytes = |access: Access| self.queues[access as usize].bytes;
        let exceeds = |access, most| bytes(access) + usize::from(access == entered) * more > most;
        let (kept, lower) = (limit / KEPT_PARTS, [Access::Once, Access::List]);
        let over_its_part = lower.into_iter().find(|it| exceeds(*it, kept));
        let any = || {
            [Access::Get]
                .into_iter()
                .chain(lower)
                .find(|it| bytes(*it) > 0)
        };
        over_its_part.or_else(any).filter(|it| bytes(*it) > 0)
    }

    /// Takes the next page that has no second chance off the queues, and returns its size.
    fn evict_next(&mut self, limit: usize, incoming: Incoming) -> Option<usize> {
        self.evictions.note();
        loop {
            let victim = self.victim(limit, incoming)?;
            let queue = &mut self.queues[victim as usize];
            let id = queue
                .pages
                .pop_front()
                .expect("a queue with bytes has pages");
            let entry = self
                .entries
                .get_mut(&id)
                .filter(|it| it.queue == Some(victim));
            let Some(entry) = entry else { continue };
            let len = size(&entry.page);
            queue.bytes -= len;
            entry.queue = None;
            if entry.used.get() > Access::Once {
                enqueue(&mut self.queues, id, entry, victim);
                continue;
            }
            if entry.pins == 0 {
                self.evict(id);
            }
            return Some(len);
        }
    }
}

/// The memory that a cached page takes.
fn size(page: &Page) -> usize {
    extent_bytes(page.image().len())
}

/// Puts a page at the end of the queue that it has earned, and no lower than `least`.
fn enqueue(queues: &mut [Queue; 3], id: PageId, entry: &mut Entry, least: Access) {
    let access = entry.used.replace(Access::Once).max(least);
    entry.queue = Some(access);
    queues[access as usize].pages.push_back(id);
    queues[access as usize].bytes += size(&entry.page);
}

#[cfg(test)]
mod tests;
