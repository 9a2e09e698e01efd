//! What an index tells about the page files: their live bytes, and where pages begin.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use super::weight;
use crate::format::checkpoint::FileImage;
use crate::mvcc::page_hasher::PageHasher;
use crate::mvcc::version::PageSlot;

/// Blocks of a file at which a page is known to begin. A page ends at the next one, or sooner.
/// Each has 1 more than the number of its page's live records.
#[derive(Default)]
pub(super) struct Starts(Vec<u16>);

impl Starts {
    #[inline]
    pub fn add(&mut self, block: u32, records: u16) {
        let at = block as usize;
        if at >= self.0.len() {
            self.0.resize(at + 1, 0);
        }
        self.0[at] = self.0[at].max(1).saturating_add(records);
    }

    /// Takes off a record, and returns whether that was the last of its page.
    pub fn release(&mut self, block: u32) -> bool {
        let count = self.0.get_mut(block as usize).filter(|it| **it > 1);
        count.is_some_and(|count| {
            *count -= 1;
            *count == 1
        })
    }

    pub fn has(&self, block: u32) -> bool {
        self.0.get(block as usize).is_some_and(|it| *it > 0)
    }

    pub fn live_records(&self, block: u32) -> usize {
        let count = self.0.get(block as usize);
        count.map_or(0, |it| it.saturating_sub(1).into())
    }

    pub fn is_live(&self, block: u32) -> bool {
        self.live_records(block) > 0
    }
}

/// By file.
#[derive(Default)]
pub struct Referenced(HashMap<u32, (u64, Starts), BuildHasherDefault<PageHasher>>);

impl Referenced {
    #[inline]
    pub fn add(&mut self, slot: &PageSlot) {
        let (live, starts) = self.0.entry(slot.page.file).or_default();
        *live += weight(slot.len);
        starts.add(slot.page.block, 1);
    }

    /// A referenced file that is not among the sorted `files`.
    pub fn any_besides(&self, files: &[FileImage]) -> Option<u32> {
        let is_missing = |number: &u32| files.binary_search_by_key(number, |it| it.number).is_err();
        self.0.keys().copied().find(is_missing)
    }

    pub(super) fn take(&mut self, file: u32) -> (u64, Starts) {
        self.0.remove(&file).unwrap_or_default()
    }
}
