//! Reloads evicted pages into the room that a cache has regained. It evicts nothing for them.

use super::Pages;
use super::read::Reader;
use crate::mvcc::version::PageId;

/// Reloading begins once 1/N of the cache is free, and leaves half of that to writes.
const FREE_PARTS: usize = 16;

pub struct Refiller<'a>(pub &'a Pages);

impl Refiller<'_> {
    /// How often the cache has had to give up a page for lack of room.
    pub fn evictions(&self) -> u64 {
        self.0.inner.cache.borrow().evictions().count()
    }

    pub async fn wait_for_eviction_after(&self, count: u64) {
        let evictions = self.0.inner.cache.borrow().evictions();
        evictions.wait_beyond(count).await;
    }

    /// Whether the cache has room now, and could hold all `current_bytes` of values.
    pub fn may_begin(&self, current_bytes: u64) -> bool {
        let cache = self.0.inner.cache.borrow();
        current_bytes < cache.limit() as u64 && cache.room() > cache.limit() / FREE_PARTS
    }

    pub fn may_go_on(&self) -> bool {
        let cache = self.0.inner.cache.borrow();
        cache.room() > cache.limit() / FREE_PARTS / 2
    }

    /// Whether the page has live records, and is not cached.
    pub fn lacks(&self, id: PageId) -> bool {
        let inner = &self.0.inner;
        inner.cache.borrow().peek(id).is_none()
            && !inner.live(id.file, id.block..id.block + 1).is_empty()
    }

    /// Loads those of the ascending `pages` that the cache lacks and has room for. A damaged page
    /// is noted for repair, and left out.
    pub async fn load(&self, pages: &[PageId]) {
        let inner = &self.0.inner;
        let ids = Vec::from_iter(pages.iter().copied().filter(|id| self.lacks(*id)));
        inner.reads.update(|reads| reads + ids.len() as u64);
        let mut take = |id, page: Result<_, _>| {
            if let (Ok(page), true) = (page, self.lacks(id)) {
                inner.cache.borrow_mut().insert_if_room(id, &page);
            }
        };
        Reader(inner).read_each(&ids, 1, &mut take).await;
    }
}
