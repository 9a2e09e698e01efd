//! Makes room in a crowded cache by dropping superseded values, the oldest first. It follows the
//! index's history only then, so that writes pay nothing while there is room.

use super::rewrite::record_of;
use super::{Pages, SealRecord};
use crate::format::page::Record;
use crate::ids::Revision;
use crate::limits::STEP_KEYS;
use crate::mvcc::Index;
use crate::mvcc::version::{PageId, PageSlot};

/// A step follows more changes than its pages usually have values, so all of a page's outdated
/// values are soon known by the time that it is trimmed.
const STEP_PAGES: usize = 4;

pub struct Trimmer<'a>(pub &'a Pages);

impl Trimmer<'_> {
    pub async fn wait_until_crowded(&self) {
        let crowded = self.0.inner.cache.borrow().crowded();
        crowded.notified().await;
    }

    /// Whether `bytes` for other work would cost the cache some of its `current_bytes` of values.
    pub fn cannot_spare(&self, bytes: usize, current_bytes: u64) -> bool {
        self.0.inner.cache.borrow().spare_beside(current_bytes) < bytes
    }

    /// Whether the next page would evict another.
    pub fn is_late(&self) -> bool {
        self.0.inner.cache.borrow().room() == 0
    }

    /// Takes a step toward ample room for `bytes` of pages. Only once no history is left
    /// does it evict current values, and only down to the limit. Returns whether there was anything
    /// to do.
    pub fn step(&self, index: &Index, settled: i64, bytes: usize) -> bool {
        let is_crowded = {
            let cache = self.0.inner.cache.borrow();
            cache.bytes() > 0 && cache.ample_room() <= bytes
        };
        is_crowded && self.trim(index, settled) || self.0.inner.cache.borrow_mut().shrink_step()
    }

    /// The live records of a trimmed page, if it has all of them. A rewrite then needs no read.
    pub fn live_records(&self, id: PageId, index: &Index) -> Option<Vec<(PageSlot, SealRecord)>> {
        let (files, cache) = (self.0.inner.files.borrow(), self.0.inner.cache.borrow());
        let page = cache.peek(id).filter(|it| !it.is_whole())?;
        let live = |number: u32| {
            let record = record_of(page, number).filter(|it| !it.key.is_empty())?;
            let slot = index.version_of(&record.key, record.revision)?.slot()?;
            ((slot.page, slot.slot) == (id, number)).then_some((slot, record))
        };
        let records = Vec::from_iter((0..page.records()).filter_map(live));
        let count = files.get(&id.file)?.starts.live_records(id.block);
        (count > 0 && records.len() == count).then_some(records)
    }

    fn trim(&self, index: &Index, settled: i64) -> bool {
        let (mut cache, next) = (self.0.inner.cache.borrow_mut(), &self.0.inner.trimmed_upto);
        let is_current = |record: &Record<'_>| {
            let current = index.at(record.key, settled.max(record.main));
            current.is_some_and(|it| it.revision == Revision::new(record.main, record.sub))
        };
        let from = next.get();
        for (by, slot) in index.superseded(from, settled).take(STEP_KEYS) {
            next.set(Revision::new(by.main, by.sub + 1));
            slot.inspect(|slot| cache.outdate(slot));
        }
        let current_bytes = index.stats().current_bytes;
        let pages = (0..STEP_PAGES).take_while(|_| cache.trim_next(current_bytes, is_current));
        pages.count() > 0 || next.get() > from
    }
}
