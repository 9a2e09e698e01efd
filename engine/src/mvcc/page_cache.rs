//! A shard's bounded page cache.
//!
//! The cache holds the pages and keeps their bytes within the limit. [`queues`] and [`sampling`]
//! choose what is evicted, [`trimming`] what loses its history, and [`memory`] where a page lies.
//!
//! A hit sets a flag and does not allocate. Eviction is safe for readers, because a value is a
//! slice that keeps its page's extent of a [segment](crate::memory::segments) alive.
//!
//! A new page evicts about its own size at most. If the limit falls, a task trims the cache and
//! then [shrinks](PageCache::shrink_step) it, so that history leaves before current values.

mod entry;
mod evictions;
mod memory;
mod queues;
mod sampling;
mod trimming;

use std::cell::Cell;
use std::rc::Rc;

pub use self::entry::Access;
use self::entry::{Entries, Entry, size};
use self::evictions::Evictions;
use self::memory::{CREDIT_BYTES, CacheMemory};
use self::queues::{Incoming, NO_PAGE, Queues};
use self::sampling::Sampling;
use self::trimming::Due;
use super::list_place::ListPlace;
use super::version::{PageId, PageSlot};
use crate::env::signal::Notify;
use crate::format::page::{Page, Record};
use crate::memory::segments::SEGMENT_BYTES_MAX;
use crate::memory::{Pressure, ShardShare};

/// Evicting a page that a response pins frees nothing. A new page gives up after N times its size.
const EVICTED_TIMES_MAX: usize = 4;
/// A page that fits no hole has about this much moved, and then takes a segment beyond the limit.
const MOVED_BYTES_MAX: usize = SEGMENT_BYTES_MAX;

/// Pages are trimmed while under 1/N of the cache is free.
const FREE_PARTS: usize = 8;

pub(crate) struct PageCache {
    memory: CacheMemory,
    /// The sum of [`size`] over `entries`.
    bytes: usize,
    entries: Entries,
    queues: Queues,
    sampling: Sampling,
    trimming: trimming::Order,
    hits: Cell<u64>,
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

impl PageCache {
    pub(crate) fn new(bytes_max: usize, memory: ShardShare) -> Self {
        Self {
            memory: CacheMemory::new(bytes_max, memory),
            bytes: 0,
            entries: Entries::default(),
            queues: Queues::default(),
            sampling: Sampling::default(),
            trimming: trimming::Order::default(),
            hits: Cell::new(0),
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

    /// What counts toward the limit: the queued pages, and the evicted ones that responses pin.
    fn taken_bytes(&self) -> usize {
        self.queues.bytes() + self.memory.usage().occupied() - self.bytes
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
        while self.memory.pressure() >= Pressure::Short && self.shrink_step() {}
        if self.memory.has_excess() {
            self.crowded.notify();
        }
        self.report(0);
    }

    /// Evicts a page or gives back a segment, if the cache has too many. Returns whether it did.
    pub(crate) fn shrink_step(&mut self) -> bool {
        // Unless memory is wanted, pages that responses pin do not count. Each that was evicted
        // would call for the next eviction.
        let held = match self.memory.pressure() {
            Pressure::Ample => self.queues.bytes(),
            _ => self.taken_bytes(),
        };
        let limit = self.limit();
        // Evictions come first, since they make the holes that a segment's pages move to.
        let has_shrunk = held > limit && self.evict_next(limit, NO_PAGE).is_some()
            || self.memory.has_excess() && self.give_back_segment().is_some();
        self.memory
            .report(self.queues.bytes(), CREDIT_BYTES * u64::from(has_shrunk));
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
        assert!(self.queues.bytes() <= self.bytes, "queued pages are cached");
        self.memory.report(self.queues.bytes(), credit);
        if self.bytes > 0 && self.ample_room() == 0 {
            self.crowded.notify();
        }
    }

    /// Looks up a page and notes its use.
    #[inline]
    pub(crate) fn get(&self, id: PageId, access: Access) -> Option<&Page> {
        let entry = self.entries.get(&id)?;
        entry.note_use(access);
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
        let (limit, own) = (self.limit().max(self.queues.bytes()), list.next_use(page));
        while matches!(
            self.queues
                .victim(limit, NO_PAGE)
                .filter(|_| self.queues.bytes() + size(page) > limit),
            Some(Access::Once | Access::List)
        ) {
            let (pages, hits) = ((&mut self.queues, &self.entries), self.hits.get());
            let Some(victim) = self.sampling.needed_last(list, pages, hits, limit) else {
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

    /// Notes that the value at `slot` is not its key's current one.
    pub(crate) fn outdate(&mut self, slot: &PageSlot) {
        if let Some(Entry { page, outdated, .. }) = self.entries.get_mut(&slot.page) {
            self.trimming.outdate(slot, page, outdated);
        }
    }

    fn queue_for_trimming(&mut self, id: PageId, due: Due) {
        let entry = self.entries.get_mut(&id).expect("it is cached");
        self.trimming.add(id, &mut entry.outdated, due);
    }

    /// Trims the page that is due first. Returns whether there was a page to look at.
    pub(crate) fn trim_next(
        &mut self,
        current_bytes: u64,
        is_current: impl Fn(&Record<'_>) -> bool,
    ) -> bool {
        let stays_whole = |due| due == Due::LoadedWhenFull && self.is_far_too_small(current_bytes);
        let Some((_, id)) = self.trimming.first().filter(|it| !stays_whole(it.0)) else {
            return false;
        };
        let entry = self.entries.get_mut(&id).expect("it is cached");
        if !self.trimming.take_first(&mut entry.outdated) || entry.pins > 0 {
            return true;
        }
        let (before, image) = (size(&entry.page), entry.page.image().as_ptr());
        match entry.outdated.trim(&entry.page, is_current) {
            Some(kept) if kept.image().as_ptr() == image => return true,
            Some(kept) => self.replace(id, &kept),
            None => self.evict(id),
        }
        self.trimmed.pages += 1;
        self.trimmed.bytes += (before - self.peek(id).map_or(0, size)) as u64;
        self.memory.report(self.queues.bytes(), CREDIT_BYTES);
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
        self.queues.resize(entry, size(&page));
        self.bytes = self.bytes + size(&page) - size(&entry.page);
        entry.page = page;
        entry.outdated.note_replaced();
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
    fn due_of_loaded(&self, access: Access, page: &Page) -> Due {
        if access == Access::List || self.room() >= size(page) {
            Due::Loaded
        } else {
            Due::LoadedWhenFull
        }
    }

    /// Caches a copy of a page whose values were in no page before. [`Self::outdate`] is yet to be
    /// called for each of them.
    pub(crate) fn insert_new(&mut self, id: PageId, page: &Page) {
        self.add(id, page, Access::Once);
        (self.entries.entry(id)).and_modify(|it| it.outdated.track(page));
    }

    fn add(&mut self, id: PageId, page: &Page, access: Access) -> bool {
        let more = size(page).saturating_sub(self.peek(id).map_or(0, size));
        let fits = self.evict_for((access, more));
        if fits {
            self.keep_whole(id, page);
            let entry = self.entries.get_mut(&id).expect("it is cached");
            entry.note_use(access);
            if entry.pins == 0 && entry.queue.is_none() {
                self.queues.push(id, entry, Access::Once);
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
                let entry = Entry::new(self.place(id, page));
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
                self.queues.push(id, entry, Access::Once);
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
        let Some(mut entry) = self.entries.remove(&id) else {
            return;
        };
        assert!(size(&entry.page) <= self.bytes, "cached pages are counted");
        self.bytes -= size(&entry.page);
        self.trimming.remove(id, &mut entry.outdated);
        self.queues.forget(&entry, &self.entries);
    }

    /// Evicts the page that is next in line, and returns its size. A pinned page only leaves its
    /// queue.
    fn evict_next(&mut self, limit: usize, incoming: Incoming) -> Option<usize> {
        self.evictions.note();
        let (id, entry) = self.queues.pop(&mut self.entries, limit, incoming)?;
        let bytes = size(&entry.page);
        if entry.pins == 0 {
            self.evict(id);
        }
        Some(bytes)
    }
}

#[cfg(test)]
mod tests;
