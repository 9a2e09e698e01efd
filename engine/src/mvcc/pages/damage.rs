//! Finds damaged pages and remembers them until their file is removed.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use super::Pages;
use super::error::log_once;
use super::read::Reader;
use crate::env::signal::Notify;
use crate::format::fault::Fault;
use crate::mvcc::version::PageId;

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

impl Pages {
    pub fn damage(&self) -> &Damage {
        &self.inner.damage
    }

    /// Verifies some pages from `page` on, even if they are cached. Returns the block of the next,
    /// or `None` if the rest of the file is not needed or has none.
    pub async fn verify(&self, page: PageId) -> Option<u32> {
        let retired = (self.inner.files.borrow().get(&page.file)).map(|file| file.retired);
        if retired != Some(None) {
            return None;
        }
        match Reader(&self.inner).read_onward(page).await {
            Ok((_, next)) => Some(next),
            Err(_) => self.next_valid_page(page.file, page.block).await,
        }
    }
}
