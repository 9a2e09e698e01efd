//! Makes room in a crowded cache by dropping superseded values, the oldest first. It follows the
//! index's history only then, so that writes pay nothing while there is room.

use super::Pages;
use crate::format::page::Record;
use crate::ids::Revision;
use crate::limits::STEP_KEYS;
use crate::mvcc::Index;

pub struct Trimmer {
    pages: Pages,
    /// The cache knows what the changes before this one have superseded.
    next: Revision,
}

impl Trimmer {
    pub fn new(pages: Pages) -> Self {
        Self {
            pages,
            next: Revision::default(),
        }
    }

    pub async fn wait_until_crowded(&self) {
        let crowded = self.pages.inner.cache.borrow().crowded();
        crowded.notified().await;
    }

    /// Returns whether there was anything to do.
    pub fn step(&mut self, index: &Index, settled: i64) -> bool {
        let mut cache = self.pages.inner.cache.borrow_mut();
        if cache.bytes() == 0 || cache.ample_room() > 0 {
            return false;
        }
        let is_current = |record: &Record<'_>| {
            let current = index.at(record.key, settled.max(record.main));
            current.is_some_and(|it| it.revision == Revision::new(record.main, record.sub))
        };
        if cache.trim_next(is_current) {
            return true;
        }
        let from = self.next;
        for (by, slot) in index.superseded(from, settled).take(STEP_KEYS) {
            self.next = Revision::new(by.main, by.sub + 1);
            slot.inspect(|slot| cache.outdate(slot));
        }
        self.next > from
    }
}
