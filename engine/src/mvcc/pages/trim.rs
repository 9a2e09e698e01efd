//! Makes room in a crowded cache by dropping superseded values, the oldest first. It follows the
//! index's history only then, so that writes pay nothing while there is room.

use super::Pages;
use crate::format::page::Record;
use crate::ids::Revision;
use crate::limits::STEP_KEYS;
use crate::mvcc::Index;

pub struct Trimmer<'a>(pub &'a Pages);

impl Trimmer<'_> {
    pub async fn wait_until_crowded(&self) {
        let crowded = self.0.inner.cache.borrow().crowded();
        crowded.notified().await;
    }

    /// Whether the next page would evict another.
    pub fn is_late(&self) -> bool {
        self.0.inner.cache.borrow().room() == 0
    }

    /// Takes a step toward ample room, and room for `bytes` at least. Only once no history is left
    /// does it evict current values, and only down to the limit. Returns whether there was anything
    /// to do.
    pub fn step(&self, index: &Index, settled: i64, bytes: usize) -> bool {
        let is_crowded = {
            let cache = self.0.inner.cache.borrow();
            cache.bytes() > 0 && (cache.ample_room() == 0 || cache.room() < bytes)
        };
        is_crowded && self.trim(index, settled) || self.0.inner.cache.borrow_mut().shrink_step()
    }

    fn trim(&self, index: &Index, settled: i64) -> bool {
        let (mut cache, next) = (self.0.inner.cache.borrow_mut(), &self.0.inner.trimmed_upto);
        let is_current = |record: &Record<'_>| {
            let current = index.at(record.key, settled.max(record.main));
            current.is_some_and(|it| it.revision == Revision::new(record.main, record.sub))
        };
        if cache.trim_next(is_current) {
            return true;
        }
        let from = next.get();
        for (by, slot) in index.superseded(from, settled).take(STEP_KEYS) {
            next.set(Revision::new(by.main, by.sub + 1));
            slot.inspect(|slot| cache.outdate(slot));
        }
        next.get() > from
    }
}
