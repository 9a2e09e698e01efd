//! Reads values for a pass over the whole store, and evicts nothing from the cache.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::read::Reader;
use super::warm::Warmer;
use super::{PageError, Pages};
use crate::format::page::Page;
use crate::limits::PAGE_READS_MAX;
use crate::mvcc::version::{PageId, PageSlot};

/// Holds the pages that were asked for last.
#[derive(Default)]
pub struct Scan {
    window: BTreeMap<PageId, Result<Page, PageError>>,
    /// Bytes of the pages that were read from disk.
    pub read_bytes: usize,
}

impl Scan {
    /// Moves on to the pages of `slots`.
    ///
    /// # Errors
    /// One is damaged. The others are there all the same, unless their file has been rewritten.
    pub async fn load(&mut self, pages: &Pages, slots: &[PageSlot]) -> Result<(), PageError> {
        let (mut before, inner) = (std::mem::take(&mut self.window), &pages.inner);
        let mut ids = Vec::from_iter(slots.iter().map(|slot| slot.page));
        ids.sort_unstable();
        ids.dedup();
        ids.retain(|id| {
            let known = before
                .remove(id)
                .or_else(|| inner.cache.borrow().peek(*id).cloned().map(Ok));
            known.map(|page| self.window.insert(*id, page)).is_none()
        });
        drop(before);
        let mut keep = |id, page: Result<Page, PageError>| {
            self.read_bytes += page.as_ref().map_or(0, |page| page.image().len());
            // The copy lets go of the blocks between the pages.
            self.window.insert(id, page.map(|page| page.detached()));
        };
        Reader(inner)
            .read_each(&ids, PAGE_READS_MAX, &mut keep)
            .await;
        slots
            .iter()
            .try_for_each(|slot| match &self.window[&slot.page] {
                Ok(page) => pages.value_in(page, slot).map(drop),
                Err(PageError::Gone { .. }) => Ok(()),
                Err(error) => Err(error.clone()),
            })
    }

    /// The same, and fills the cache with their neighbours while it has room.
    ///
    /// # Errors
    /// As [`Scan::load`].
    pub async fn load_around(
        &mut self,
        pages: &Pages,
        slots: &[PageSlot],
    ) -> Result<(), PageError> {
        let ids = Vec::from_iter(slots.iter().map(|slot| slot.page));
        Warmer(&pages.inner).load_around(&ids).await;
        self.load(pages, slots).await
    }

    /// The value at `slot`, if it is at hand.
    pub fn peek(&self, slot: &PageSlot) -> Option<&[u8]> {
        let value = self
            .window
            .get(&slot.page)?
            .as_ref()
            .ok()?
            .value_ref(slot.slot);
        value.filter(|value| value.len() == slot.len as usize)
    }

    /// # Errors
    /// As [`Pages::load_all`].
    pub async fn value(&mut self, pages: &Pages, slot: &PageSlot) -> Result<Bytes, PageError> {
        if !self.window.contains_key(&slot.page) {
            self.load(pages, &[*slot]).await?;
        }
        let page = self.window[&slot.page].as_ref().map_err(Clone::clone)?;
        Ok(page.keep(pages.value_in(page, slot)?))
    }
}
