//! The order of eviction. A page waits in one of three queues, by the most that it was used for,
//! and gets a second chance if it was used again. Lower queues give way first, so that neither
//! writes nor lists evict the pages of keys that clients get.

use std::collections::VecDeque;

use super::entry::{Access, Entries, Entry, size};
use crate::mvcc::version::PageId;

/// A lower queue may keep 1/N of the cache from the higher ones.
const KEPT_PARTS: usize = 8;

/// The queue that a page is about to enter, and the bytes that the page adds.
pub(super) type Incoming = (Access, usize);
pub(super) const NO_PAGE: Incoming = (Access::Once, 0);

/// By [`Access`].
#[derive(Default)]
pub(super) struct Queues([Queue; 3]);

#[derive(Default)]
struct Queue {
    /// May still name pages that are gone.
    pages: VecDeque<PageId>,
    /// The sum of [`size`] over the entries that are in this queue.
    bytes: usize,
}

impl Queue {
    fn release(&mut self, bytes: usize) {
        assert!(bytes <= self.bytes, "a queue has counted its pages");
        self.bytes -= bytes;
    }
}

impl Queues {
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|it| it.bytes).sum()
    }

    /// Whether the queue for `access` has more than it may keep in a cache of `limit`.
    pub fn is_over_its_part(&self, access: Access, limit: usize) -> bool {
        self.0[access as usize].bytes > limit / KEPT_PARTS
    }

    /// Puts a page at the end of the queue that it has earned, and no lower than `least`.
    pub fn push(&mut self, id: PageId, entry: &mut Entry, least: Access) {
        assert!(entry.queue.is_none(), "a page is in one queue");
        let access = entry.used.replace(Access::Once).max(least);
        entry.queue = Some(access);
        let queue = &mut self.0[access as usize];
        queue.pages.push_back(id);
        queue.bytes += size(&entry.page);
    }

    /// Counts `bytes` for a page whose entry is about to get a copy of that size.
    pub fn resize(&mut self, entry: &Entry, bytes: usize) {
        if let Some(queue) = entry.queue.map(|it| &mut self.0[it as usize]) {
            queue.release(size(&entry.page));
            queue.bytes += bytes;
        }
    }

    /// Stops counting an entry that has been `removed` from `entries`.
    pub fn forget(&mut self, removed: &Entry, entries: &Entries) {
        let Some(queue) = removed.queue.map(|it| &mut self.0[it as usize]) else {
            return;
        };
        queue.release(size(&removed.page));
        // The page's id stays in the queue, so each removal looks for a few such ids.
        let is_queued = |id: &PageId| entries.get(id).is_some_and(|it| it.queue == removed.queue);
        for _ in 0..queue.pages.len().saturating_sub(2 * entries.len()).min(4) {
            let next = queue.pages.pop_front().filter(is_queued);
            queue.pages.extend(next);
        }
    }

    /// Moves the first page of the queue for `access` to its end, and returns that page. `None` if
    /// the queue is empty, or its first id named a page that is gone.
    pub fn rotate<'a>(
        &mut self,
        access: Access,
        entries: &'a Entries,
    ) -> Option<(PageId, &'a Entry)> {
        let pages = &mut self.0[access as usize].pages;
        let id = pages.pop_front()?;
        let entry = entries.get(&id).filter(|it| it.queue == Some(access))?;
        pages.push_back(id);
        Some((id, entry))
    }

    /// The queue that gives up the next page. `None` if the incoming page would be that page.
    pub fn victim(&self, limit: usize, (entered, more): Incoming) -> Option<Access> {
        let bytes = |access: Access| self.0[access as usize].bytes;
        let exceeds = |access, most| bytes(access) + usize::from(access == entered) * more > most;
        let (kept, lower) = (limit / KEPT_PARTS, [Access::Once, Access::List]);
        let over_its_part = lower.into_iter().find(|it| exceeds(*it, kept));
        let mut all = [Access::Get].into_iter().chain(lower);
        let victim = over_its_part.or_else(|| all.find(|it| bytes(*it) > 0));
        victim.filter(|it| bytes(*it) > 0)
    }

    /// Takes the next page that has no second chance off the queues.
    pub fn pop<'a>(
        &mut self,
        entries: &'a mut Entries,
        limit: usize,
        incoming: Incoming,
    ) -> Option<(PageId, &'a Entry)> {
        let id = loop {
            let victim = self.victim(limit, incoming)?;
            let queue = &mut self.0[victim as usize];
            let id = queue.pages.pop_front();
            let id = id.expect("a queue with bytes has pages");
            let Some(entry) = entries.get_mut(&id).filter(|it| it.queue == Some(victim)) else {
                continue;
            };
            queue.release(size(&entry.page));
            entry.queue = None;
            if entry.used.get() == Access::Once {
                break id;
            }
            self.push(id, entry, victim);
        };
        Some((id, &entries[&id]))
    }

    /// The length of a queue, with the ids of pages that are gone.
    #[cfg(test)]
    pub fn ids(&self, access: Access) -> usize {
        self.0[access as usize].pages.len()
    }

    /// Asserts that each queue names and counts exactly the `entries` that claim to be in it.
    #[cfg(test)]
    pub fn check(&self, entries: &Entries) {
        for access in [Access::Once, Access::List, Access::Get] {
            let queue = &self.0[access as usize];
            let own = || entries.iter().filter(|it| it.1.queue == Some(access));
            let bytes: usize = own().map(|it| size(&it.1.page)).sum();
            assert_eq!(queue.bytes, bytes, "{access:?}");
            assert!(own().all(|it| queue.pages.contains(it.0)), "{access:?}");
        }
    }
}
