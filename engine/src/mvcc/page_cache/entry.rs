//! A cached page, with what the queues and the trimming know about it.

use std::cell::Cell;
use std::collections::HashMap;
use std::hash::BuildHasherDefault;

use super::trimming::Outdated;
use crate::format::page::Page;
use crate::memory::segments::extent_bytes;
use crate::mvcc::page_hasher::PageHasher;
use crate::mvcc::version::PageId;

pub(super) type Entries = HashMap<PageId, Entry, BuildHasherDefault<PageHasher>>;

/// What a page is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Access {
    /// Nothing that will be repeated: it was written, or has an event or a value that is replaced.
    Once,
    List,
    Get,
}

pub(super) struct Entry {
    pub page: Page,
    /// A pinned page may be in no queue, and then does not count toward the limits.
    pub queue: Option<Access>,
    /// The most that the page was used for since it was queued.
    pub used: Cell<Access>,
    pub pins: u32,
    pub outdated: Outdated,
}

impl Entry {
    pub fn new(page: Page) -> Self {
        Self {
            page,
            queue: None,
            used: Cell::new(Access::Once),
            pins: 0,
            outdated: Outdated::default(),
        }
    }

    #[inline]
    pub fn note_use(&self, access: Access) {
        self.used.update(|used| used.max(access));
    }
}

/// The memory that a cached page takes.
pub(super) fn size(page: &Page) -> usize {
    extent_bytes(page.image().len())
}
