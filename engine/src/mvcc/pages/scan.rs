//! Reads values for a pass over the whole store, and evicts nothing from the cache.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::read::Reader;
use super::warm::Warmer;
use super::{PageError, Pages, Runs, weight};
use crate::format::page::Page;
use crate::limits::PAGE_READS_MAX;
use crate::mvcc::version::{PageId, PageSlot};

/// Holds the pages that were asked for last.
#[derive(Default)]
pub struct Scan {
    window: BTreeMap<PageId, Result<Page, PageError>>,
    ahead: ReadAhead,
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
        let (mut sorted, mut ids) = (slots.to_vec(), Vec::new());
        sorted.sort_unstable();
        for of_page in sorted.chunk_by(|a, b| a.page == b.page) {
            let (id, cache) = (of_page[0].page, inner.cache.borrow());
            let last = match before.remove(&id) {
                Some(Err(error)) => {
                    self.window.insert(id, Err(error));
                    continue;
                }
                last => last.and_then(Result::ok),
            };
            let mut known = last
                .iter()
                .chain(self.ahead.pages.get(&id))
                .chain(cache.peek(id));
            match known.find(|page| of_page.iter().all(|it| it.value_in(page).is_some())) {
                Some(page) => drop(self.window.insert(id, Ok(page.clone()))),
                None => ids.push(id),
            }
        }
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

    /// The same for a pass in the order of revisions, which jumps about within each run. It fills
    /// the cache while that has room.
    ///
    /// # Errors
    /// As [`Scan::load`].
    pub async fn load_by_revision(
        &mut self,
        pages: &Pages,
        slots: &[PageSlot],
    ) -> Result<(), PageError> {
        let ids = Vec::from_iter(slots.iter().map(|slot| slot.page));
        Warmer(&pages.inner).load_around(&ids).await;
        self.ahead.read(pages, slots).await;
        self.load(pages, slots).await
    }

    /// The value at `slot`, if it is at hand.
    pub fn peek(&self, slot: &PageSlot) -> Option<&[u8]> {
        slot.value_in(self.window.get(&slot.page)?.as_ref().ok()?)
    }

    /// # Errors
    /// As [`Pages::load_all`].
    pub async fn value(&mut self, pages: &Pages, slot: &PageSlot) -> Result<Bytes, PageError> {
        if self.peek(slot).is_none() {
            self.load(pages, &[*slot]).await?;
        }
        let page = self.window[&slot.page].as_ref().map_err(Clone::clone)?;
        Ok(page.keep(pages.value_in(page, slot)?))
    }
}

/// The pages of the last few runs.
#[derive(Default)]
struct ReadAhead {
    pages: BTreeMap<PageId, Page>,
    oldest_first: VecDeque<PageId>,
    bytes: usize,
    /// What it has read beyond thrice what was wanted. That piles up if the runs are too long to be
    /// kept, having been written with more memory.
    excess_bytes: usize,
}

impl ReadAhead {
    async fn read(&mut self, pages: &Pages, slots: &[PageSlot]) {
        let (inner, runs) = (&pages.inner, Runs(pages));
        let most = runs.kept_bytes();
        for slot in slots {
            self.excess_bytes = self
                .excess_bytes
                .saturating_sub(3 * weight(slot.len) as usize);
            if self.excess_bytes > most
                || self.pages.contains_key(&slot.page)
                || inner
                    .cache
                    .borrow()
                    .peek(slot.page)
                    .is_some_and(|it| slot.value_in(it).is_some())
            {
                continue;
            }
            let mut ids = runs.around(slot.page).await;
            ids.retain(|id| {
                !self.pages.contains_key(id) && inner.cache.borrow().peek_whole(*id).is_none()
            });
            if !ids.is_empty() {
                for (id, page) in Reader(inner).read_run(&ids).await {
                    page.iter().for_each(|it| self.add(id, it, most));
                }
            }
        }
    }

    fn add(&mut self, id: PageId, page: &Page, bytes_max: usize) {
        self.bytes += page.image().len();
        self.excess_bytes += page.image().len();
        self.pages.insert(id, page.detached());
        self.oldest_first.push_back(id);
        while let Some(oldest) = self.oldest_first.pop_front_if(|_| self.bytes > bytes_max) {
            self.bytes -= self
                .pages
                .remove(&oldest)
                .expect("it is listed once")
                .image()
                .len();
        }
    }
}
