//! What an index tells about the page files: their live bytes, and where pages begin.

use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use super::weight;
use crate::format::checkpoint::FileImage;
use crate::mvcc::page_cache::PageHasher;
use crate::mvcc::version::PageSlot;

/// Blocks of a file at which a page is known to begin. A page ends at the next one, or sooner.
#[derive(Default)]
pub(super) struct Starts(Vec<u64>);

impl Starts {
    #[inline]
    pub fn add(&mut self, block: u32) {
        let word = block as usize / 64;
        if word >= self.0.len() {
            self.0.resize(word + 1, 0);
        }
        self.0[word] |= 1 << (block % 64);
    }

    pub fn has(&self, block: u32) -> bool {
        self.0
            .get(block as usize / 64)
            .is_some_and(|word| word >> (block % 64) & 1 == 1)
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
        starts.add(slot.page.block);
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
