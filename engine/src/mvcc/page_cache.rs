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
//! slice that keeps its page's buffer alive.

use std::cell::Cell;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};
use std::rc::Rc;

use super::list_place::{ListPlace, NextUse};
use super::version::{PageId, PageSlot};
use crate::env::signal::Notify;
use crate::format::page::{Page, RECORD_BYTES, Record};
use crate::memory::{Charge, Purpose, ShardShare};

/// A lower queue may keep 1/N of the cache from the higher ones.
const KEPT_PARTS: usize = 8;
/// The ledger is told of no smaller change, except at a poll.
const CREDIT_BYTES: u64 = 256 << 10;

/// Pages are trimmed while under 1/N of the cache is free.
const FREE_PARTS: usize = 8;
/// A page is worth trimming once 1/N of it is outdated.
const OUTDATED_PARTS: usize = 4;
/// To choose a victim, a list may look at so many keys for each hit since the last, and in all.
const SAMPLED_KEYS_PER_HIT: u64 = 16;
const SAMPLED_KEYS_MAX: u64 = 96;

type ByPage<T> = HashMap<PageId, T, BuildHasherDefault<PageHasher>>;

/// What a page is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Nothing that will be repeated: it was written, or has an event or a value that is replaced.
    Once,
    List,
    Get,
}

pub(crate) struct PageCache {
    bytes_max: usize,
    memory: ShardShare,
    charge: Charge,
    bytes: usize,
    entries: ByPage<Entry>,
    /// By [`Access`].
    queues: [Queue; 3],
    hits: Cell<u64>,
    /// The keys that lists have looked at, or have not needed to.
    sampled_keys: u64,
    /// The pages that may be worth trimming.
    outdated: BTreeSet<PageId>,
    crowded: Rc<Notify>,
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
}

impl PageCache {
    pub(crate) fn new(bytes_max: usize, memory: ShardShare) -> Self {
        Self {
            bytes_max,
            charge: memory.ledger.charge(Purpose::Cache, 0),
            memory,
            bytes: 0,
            entries: ByPage::default(),
            queues: Default::default(),
            hits: Cell::new(0),
            sampled_keys: 0,
            outdated: BTreeSet::new(),
            crowded: Rc::default(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn hits(&self) -> u64 {
        self.hits.get()
    }

    /// What it may hold now.
    pub(crate) fn limit(&self) -> usize {
        self.bytes_max.min(self.memory.cache_bytes() as usize)
    }

    /// What it can take without evicting anything.
    pub(crate) fn room(&self) -> usize {
        self.limit().saturating_sub(self.bytes)
    }

    /// What it can take before pages are trimmed.
    pub(crate) fn ample_room(&self) -> usize {
        self.room().saturating_sub(self.limit() / FREE_PARTS)
    }

    /// Is signaled while it has no [ample room](Self::ample_room).
    pub(crate) fn crowded(&self) -> Rc<Notify> {
        self.crowded.clone()
    }

    /// Follows the ledger. To be called periodically.
    pub(crate) fn poll(&mut self) {
        self.report(0);
        self.shrink();
    }

    fn report(&self, credit: u64) {
        let evictable = self.queues.iter().map(|it| it.bytes as u64).sum::<u64>();
        if evictable.abs_diff(self.charge.bytes()) > credit {
            self.charge.set(evictable);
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
        let (limit, own) = (self.limit(), list.next_use(page));
        while matches!(
            self.victim(limit, page.image().len()),
            Some(Access::Once | Access::List)
        ) {
            let Some(victim) = self.needed_last(list, limit) else {
                break;
            };
            if list.next_use(&self.entries[&victim].page) < own {
                return;
            }
            self.evict(victim);
        }
        self.insert(id, page.detached(), Access::List);
        self.doubt(id);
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
        if entry.page.is_whole() || slot.value_in(&entry.page).is_some() {
            entry.outdated_bytes += RECORD_BYTES + slot.len as usize;
            if entry.outdated_bytes >= entry.page.image().len() / OUTDATED_PARTS {
                self.outdated.insert(slot.page);
            }
        }
    }

    /// Notes that a page may have come with outdated values.
    pub(crate) fn doubt(&mut self, id: PageId) {
        self.outdated.extend(self.peek(id).map(|_| id));
    }

    /// Trims the oldest page that may be worth it. Returns whether there was one.
    pub(crate) fn trim_next(&mut self, is_current: impl Fn(&Record<'_>) -> bool) -> bool {
        let Some(id) = self.outdated.pop_first() else {
            return false;
        };
        if let Entry { page, pins: 0, .. } = &self.entries[&id] {
            match page.trimmed(is_current) {
                Some(page) => self.replace(id, page),
                None => self.evict(id),
            }
            self.report(CREDIT_BYTES);
        }
        true
    }

    fn replace(&mut self, id: PageId, page: Page) {
        let entry = self.entries.get_mut(&id).expect("it is cached");
        let queue = entry.queue.map(|it| &mut self.queues[it as usize].bytes);
        for bytes in queue.into_iter().chain([&mut self.bytes]) {
            *bytes = *bytes + page.image().len() - entry.page.image().len();
        }
        (entry.page, entry.outdated_bytes) = (page, 0);
    }

    pub(crate) fn insert(&mut self, id: PageId, page: Page, access: Access) {
        self.pin(id, page);
        self.entries[&id].used.update(|used| used.max(access));
        self.unpin(id);
    }

    /// Caches a page and prevents its eviction until a matching [`PageCache::unpin`].
    pub(crate) fn pin(&mut self, id: PageId, page: Page) {
        if self.peek(id).is_some_and(|it| !it.is_whole()) {
            self.replace(id, page.clone());
        }
        let entry = self.entries.entry(id).or_insert_with(|| {
            self.bytes += page.image().len();
            Entry {
                page,
                queue: None,
                used: Cell::new(Access::Once),
                pins: 0,
                outdated_bytes: 0,
            }
        });
        entry.pins += 1;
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
        if entry.pins == 0 && entry.queue.is_none() {
            enqueue(&mut self.queues, id, entry, Access::Once);
        }
        self.shrink();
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
            ..
        }) = self.entries.remove(&id)
        else {
            return;
        };
        self.bytes -= page.image().len();
        self.outdated.remove(&id);
        let Some(queue) = access.map(|it| &mut self.queues[it as usize]) else {
            return;
        };
        queue.bytes -= page.image().len();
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

    /// The queue that has to give up a page for `more` bytes, if any has.
    fn victim(&self, limit: usize, more: usize) -> Option<Access> {
        let [once, list, get] = self.queues.each_ref().map(|queue| queue.bytes);
        let (is_full, kept) = (once + list + get + more > limit, limit / KEPT_PARTS);
        if is_full && once > kept {
            return Some(Access::Once);
        }
        is_full.then_some(if list > kept {
            Access::List
        } else {
            Access::Get
        })
    }

    fn shrink(&mut self) {
        let limit = self.limit();
        while let Some(victim) = self.victim(limit, 0) {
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
            queue.bytes -= entry.page.image().len();
            entry.queue = None;
            if entry.used.get() > Access::Once {
                enqueue(&mut self.queues, id, entry, victim);
            } else if entry.pins == 0 {
                self.evict(id);
            }
        }
        if self.bytes > limit - limit / FREE_PARTS {
            self.crowded.notify();
        }
        self.report(CREDIT_BYTES);
    }
}

/// Puts a page at the end of the queue that it has earned, and no lower than `least`.
fn enqueue(queues: &mut [Queue; 3], id: PageId, entry: &mut Entry, least: Access) {
    let access = entry.used.replace(Access::Once).max(least);
    entry.queue = Some(access);
    queues[access as usize].pages.push_back(id);
    queues[access as usize].bytes += entry.page.image().len();
}

/// An unseeded hasher for page ids. Clients do not control them, and a seed would break
/// determinism.
#[derive(Default)]
pub(crate) struct PageHasher(u64);

impl Hasher for PageHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            self.write_u32(u32::from(byte));
        }
    }

    fn write_u32(&mut self, number: u32) {
        // Multiplying by a large odd number mixes the low bits upward. The rotation moves the mixed
        // bits back down to those that select the bucket.
        let mixed = (self.0 ^ u64::from(number)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        self.0 = mixed.rotate_left(26);
    }
}

#[cfg(test)]
mod tests;
