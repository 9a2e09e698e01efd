//! Reads values for a pass over the whole store, and evicts nothing from the cache.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::read::Reader;
use super::warm::Warmer;
use super::{PageError, Pages, Runs, weight};
use crate::format::page::Page;
use crate::limits::{PAGE_BYTES, PAGE_READS_MAX, PAGE_RUN_BYTES};
use crate::memory::Charge;
use crate::mvcc::version::{PageId, PageSlot, first_slots};

/// In a pass in the order of revisions, the window takes up to 1/N of what the runs may.
const WINDOW_PARTS: usize = 6;

/// Holds the pages that were asked for last.
#[derive(Default)]
pub struct Scan {
    window: BTreeMap<PageId, Result<Page, PageError>>,
    ahead: ReadAhead,
    /// What the ledger has granted to the window and to `ahead`.
    granted_bytes: usize,
    /// The part of that which `ahead` has not allocated.
    reserved: Option<Charge>,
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
    /// the cache while that has room. If memory is short, it loads only the first of `slots`.
    /// `current_bytes` are those of the shard's current values.
    ///
    /// # Errors
    /// As [`Scan::load`].
    pub async fn load_by_revision(
        &mut self,
        pages: &Pages,
        slots: &[PageSlot],
        current_bytes: u64,
    ) -> Result<(), PageError> {
        let ids = Vec::from_iter(slots.iter().map(|slot| slot.page));
        Warmer(&pages.inner).load_around(&ids).await;
        if slots.iter().all(|slot| is_cached(pages, slot)) {
            return self.load(pages, slots).await;
        }
        let window = self.reserve(pages, current_bytes);
        let slots = Vec::from_iter(first_slots(slots.iter().copied(), window.max(PAGE_BYTES)));
        let most = self.granted_bytes - window;
        self.ahead.read(pages, &slots, most).await;
        if let Some(reserved) = &self.reserved {
            reserved.set((self.granted_bytes - self.ahead.bytes) as u64);
        }
        self.load(pages, &slots).await
    }

    /// Follows the shard's share of the memory, as far as that is free. A pass does not wait for
    /// memory, since with less it only reads more often. Returns the window's part.
    fn reserve(&mut self, pages: &Pages, current_bytes: u64) -> usize {
        // The cache pays for what is reserved, and must not pay with current values that it holds.
        let spare = pages.inner.cache.borrow().spare_beside(current_bytes);
        let kept = Runs(pages).kept_bytes().min(spare.max(PAGE_RUN_BYTES));
        let all = pages.stats().allocated_bytes as usize;
        let window = (kept / WINDOW_PARTS).min(all);
        let wanted = kept.min(all) + window;
        self.granted_bytes = self.granted_bytes.min(wanted);
        let ledger = &pages.inner.options.memory.ledger;
        let halves = (0..3).map(|times| (wanted - self.granted_bytes) >> times);
        let mut parts = halves.filter(|bytes| *bytes >= PAGE_RUN_BYTES.min(wanted));
        if let Some(more) = parts.find_map(|bytes| ledger.try_reserve(bytes as u64)) {
            self.granted_bytes += more.bytes() as usize;
            more.set(self.granted_bytes.saturating_sub(self.ahead.bytes) as u64);
            self.reserved = Some(more);
        }
        window * self.granted_bytes / wanted.max(1)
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

fn is_cached(pages: &Pages, slot: &PageSlot) -> bool {
    let cache = pages.inner.cache.borrow();
    let page = cache.peek(slot.page);
    page.is_some_and(|it| slot.value_in(it).is_some())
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
    async fn read(&mut self, pages: &Pages, slots: &[PageSlot], most: usize) {
        let (inner, runs) = (&pages.inner, Runs(pages));
        self.shrink_to(most);
        for slot in slots {
            self.excess_bytes = self
                .excess_bytes
                .saturating_sub(3 * weight(slot.len) as usize);
            if most < PAGE_RUN_BYTES
                || self.excess_bytes > most
                || self.pages.contains_key(&slot.page)
                || is_cached(pages, slot)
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
        self.shrink_to(bytes_max);
    }

    fn shrink_to(&mut self, bytes_max: usize) {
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
