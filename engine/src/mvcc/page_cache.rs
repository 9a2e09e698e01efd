//! A shard's bounded page cache.
//!
//! A page waits in one of three queues, by the most that it was used for, and gets a second chance
//! if it was used again. Lower queues give way first, so that neither writes nor lists evict the
//! pages of keys that clients get.
//!
//! A hit sets a flag and does not allocate. Eviction is safe for readers, because a value is a
//! slice that keeps its page's buffer alive.

use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasherDefault, Hasher};

use super::version::PageId;
use crate::format::page::Page;
use crate::memory::{Charge, Purpose, ShardShare};

/// A lower queue may keep 1/N of the cache from the higher ones.
const KEPT_PARTS: usize = 8;
/// The ledger is told of no smaller change, except at a poll.
const CREDIT_BYTES: u64 = 256 << 10;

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
}

#[derive(Default)]
struct Queue {
    /// May still name pages of removed files.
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
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn hits(&self) -> u64 {
        self.hits.get()
    }

    /// What it may hold now.
    fn limit(&self) -> usize {
        self.bytes_max.min(self.memory.cache_bytes() as usize)
    }

    /// What it can take without evicting anything.
    pub(crate) fn room(&self) -> usize {
        self.limit().saturating_sub(self.bytes)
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

    pub(crate) fn insert(&mut self, id: PageId, page: Page, access: Access) {
        self.pin(id, page);
        self.entries[&id].used.update(|used| used.max(access));
        self.unpin(id);
    }

    /// Caches a page and prevents its eviction until a matching [`PageCache::unpin`].
    pub(crate) fn pin(&mut self, id: PageId, page: Page) {
        let entry = self.entries.entry(id).or_insert_with(|| {
            self.bytes += page.image().len();
            Entry {
                page,
                queue: None,
                used: Cell::new(Access::Once),
                pins: 0,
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
            self.shrink();
        }
    }

    /// Evicts pages that are no longer referenced, even pinned ones.
    pub(crate) fn remove(&mut self, pages: impl Iterator<Item = PageId>) {
        for id in pages {
            let Some(Entry { page, queue, .. }) = self.entries.remove(&id) else {
                continue;
            };
            self.bytes -= page.image().len();
            queue.inspect(|it| self.queues[*it as usize].bytes -= page.image().len());
        }
        self.report(0);
        for queue in &mut self.queues {
            if queue.pages.len() > 2 * self.entries.len() {
                queue.pages.retain(|id| self.entries.contains_key(id));
            }
        }
    }

    /// The queue that has to give up a page, if any has.
    fn victim(&self, limit: usize) -> Option<Access> {
        let [once, list, get] = self.queues.each_ref().map(|queue| queue.bytes);
        let (is_full, kept) = (once + list + get > limit, limit / KEPT_PARTS);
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
        while let Some(victim) = self.victim(limit) {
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
                self.bytes -= entry.page.image().len();
                self.entries.remove(&id);
            }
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
