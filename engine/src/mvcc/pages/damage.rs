//! Finds damaged pages and remembers them until their file is removed. Also reads values for
//! background scans, which must leave the cache as it is.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use bytes::Bytes;

use super::Pages;
use super::error::{PageError, log_once};
use crate::env::Disk;
use crate::env::signal::Notify;
use crate::format::fault::Fault;
use crate::format::page::Page;
use crate::limits::{BLOCK_BYTES, PAGE_BYTES};
use crate::mvcc::version::{PageId, PageSlot};

/// The pages of a shard that could not be read from disk.
#[derive(Default)]
pub struct Damage {
    pages: RefCell<BTreeSet<PageId>>,
    found: Cell<u64>,
    /// Signaled for each new one.
    pub(crate) grown: Notify,
}

impl Damage {
    pub fn pages(&self) -> BTreeSet<PageId> {
        self.pages.borrow().clone()
    }

    /// How many were found since the start, including those that are gone.
    pub fn found(&self) -> u64 {
        self.found.get()
    }

    pub(super) fn note(&self, page: PageId, fault: &Fault) {
        if self.pages.borrow_mut().insert(page) {
            self.found.update(|found| found + 1);
            log_once(fault);
            self.grown.notify();
        }
    }

    pub(super) fn remove_file(&self, file: u32) {
        self.pages.borrow_mut().retain(|page| page.file != file);
    }
}

/// Reads values without adding to the cache or counting as a use of it. Holds the last page.
pub struct Scan<D: Disk> {
    pages: Pages<D>,
    last: Option<(PageId, Result<Page, PageError>)>,
    /// Bytes read from disk.
    pub read_bytes: usize,
}

impl<D: Disk> Scan<D> {
    /// # Errors
    /// As [`Pages::load`].
    pub async fn value(&mut self, slot: &PageSlot) -> Result<Bytes, PageError> {
        let inner = &self.pages.inner;
        let (_, page) = match &mut self.last {
            Some(last) if last.0 == slot.page => last,
            last => {
                let cached = inner.cache.borrow().peek(slot.page).cloned();
                let page = match cached {
                    Some(page) => Ok(page),
                    None => {
                        self.read_bytes += PAGE_BYTES.max(slot.len as usize);
                        inner.read(slot.page).await
                    }
                };
                last.insert((slot.page, page))
            }
        };
        let value = page.as_ref().map_err(Clone::clone)?.value(slot.slot);
        let value = value.filter(|value| value.len() == slot.len as usize);
        value.ok_or_else(|| self.pages.mismatch(slot))
    }
}

impl<D: Disk> Pages<D> {
    pub fn damage(&self) -> &Damage {
        &self.inner.damage
    }

    pub fn scan(&self) -> Scan<D> {
        Scan {
            pages: self.clone(),
            last: None,
            read_bytes: 0,
        }
    }

    /// Verifies a page on disk, even if it is cached. Returns the block of the next page, or `None`
    /// if the rest of the file is not needed or has none.
    ///
    /// # Errors
    /// The rest of the file cannot be read.
    pub async fn verify(&self, page: PageId) -> Result<Option<u32>, PageError> {
        let retired = (self.inner.files.borrow().get(&page.file)).map(|file| file.retired);
        if retired != Some(None) {
            return Ok(None);
        }
        match self.inner.read(page).await {
            Ok(read) => Ok(Some(page.block + (read.image().len() / BLOCK_BYTES) as u32)),
            Err(_) => self.next_valid_page(page.file, page.block).await,
        }
    }

    /// Makes sure that no more pages are appended to `file`.
    pub async fn close(&self, file: u32) {
        if self.inner.open_file.get() == Some(file) {
            self.rotate().await;
        }
    }
}
