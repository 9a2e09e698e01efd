//! Fills a cache that has room by extents: all pages that begin in one MiB of a file, in one read.
//! Disks ration reads more than bytes, and with direct I/O no kernel reads ahead.

use std::collections::BTreeSet;

use super::read::Reader;
use super::{Access, Inner, Pages};
use crate::env::turn::pace;
use crate::limits::{BLOCK_BYTES, PAGE_BYTES};
use crate::mvcc::version::{PageId, PageSlot};

const EXTENT_BYTES: usize = 1 << 20;
const EXTENT_BLOCKS: u32 = (EXTENT_BYTES / BLOCK_BYTES) as u32;

/// The number of a file, and of an extent in it.
type Extent = (u32, u32);

/// Loads the newest files while they fit. Calls `pause` after each read.
pub async fn warm(pages: &Pages, mut pause: impl AsyncFnMut()) {
    for file in pages.files().iter().rev().filter(|file| file.live > 0) {
        for number in 0..file.blocks.div_ceil(EXTENT_BLOCKS) {
            if !Warmer(&pages.inner).load((file.number, number)).await {
                return;
            }
            pause().await;
        }
    }
}

/// Loads those pages of `slots` that a rewrite has found no room for, as far as there is room now.
pub async fn warm_rewritten(pages: &Pages, slots: &[PageSlot]) {
    let mut ids = Vec::from_iter(slots.iter().map(|slot| slot.page));
    ids.dedup();
    Warmer(&pages.inner).load_around(&ids).await;
}

pub(super) struct Warmer<'a>(pub &'a Inner);

impl Warmer<'_> {
    /// Loads the extents of those `pages` that are not cached, while they fit.
    pub async fn load_around(&self, pages: &[PageId]) {
        let lacking = pages.iter().filter(|id| self.lacks(**id));
        for extent in BTreeSet::from_iter(lacking.map(|id| (id.file, id.block / EXTENT_BLOCKS))) {
            // The room that trimming keeps free would go to what was trimmed.
            if self.0.cache.borrow().ample_room() < EXTENT_BYTES || !self.load(extent).await {
                return;
            }
        }
    }

    /// Returns whether there was room. A damaged page is noted for repair, and left out.
    async fn load(&self, (file, number): Extent) -> bool {
        // Readers that come at once find what the first has loaded.
        let _turn = self.0.warming.lock().await;
        if self.0.cache.borrow().room() < EXTENT_BYTES + PAGE_BYTES {
            return false;
        }
        let ids = self
            .0
            .lacking(file, number * EXTENT_BLOCKS..(number + 1) * EXTENT_BLOCKS);
        if ids.is_empty() {
            return true;
        }
        self.0.reads.update(|reads| reads + ids.len() as u64);
        for (id, page) in Reader(self.0).read_run(&ids).await {
            if let (Ok(page), true) = (page, self.0.files.borrow().contains_key(&file)) {
                self.0.cache.borrow_mut().insert(id, &page, Access::Once);
            }
            pace().await;
        }
        true
    }

    fn lacks(&self, id: PageId) -> bool {
        self.0.cache.borrow().peek(id).is_none()
    }
}
