//! Gets the values that a response lacks. They are gathered first and then read by page, so that
//! each page is loaded once and none has to stay in memory.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::read::Reader;
use super::warm::Warmer;
use super::{Access, ListPlace, PageError, Pages, Runs};
use crate::env::turn::pace;
use crate::format::page::Page;
use crate::ids::ShardId;
use crate::memory::Pressure;
use crate::mvcc::version::{PageId, PageSlot};

/// Values of one shard, each with a `T` that says where it goes.
pub struct Fetch<T> {
    wanted: BTreeMap<PageId, Vec<(PageSlot, T)>>,
}

/// How to read them.
#[derive(Clone, Copy)]
pub struct Reading<'a> {
    pub access: Access,
    /// Reads at once.
    pub depth: usize,
    pub held: Option<&'a HeldPages>,
    /// For a long list in key order.
    pub list: Option<&'a ListPlace>,
}

impl<T> Default for Fetch<T> {
    fn default() -> Self {
        Self {
            wanted: BTreeMap::new(),
        }
    }
}

impl<T> Fetch<T> {
    pub fn add(&mut self, slot: PageSlot, target: T) {
        self.wanted
            .entry(slot.page)
            .or_default()
            .push((slot, target));
    }

    /// About how much memory the pages of the values take.
    pub fn page_bytes(&self, pages: &Pages) -> usize {
        pages.bytes_of(&Vec::from_iter(self.wanted.keys().copied())) as usize
    }

    /// Passes each value to `take`. Returns the targets of those that have moved to another file.
    ///
    /// # Errors
    /// A page is damaged.
    pub async fn run(
        mut self,
        pages: &Pages,
        how: Reading<'_>,
        mut take: impl FnMut(T, &[u8]),
    ) -> Result<Vec<T>, PageError> {
        let (inner, mut ids) = (&pages.inner, Vec::from_iter(self.wanted.keys().copied()));
        let (shard, mut moved, mut failure) = (inner.options.shard, Vec::new(), None);
        let mut deliver = |wanted: Option<Vec<(PageSlot, T)>>, page: &Result<Page, PageError>| {
            for (slot, target) in wanted.unwrap_or_default() {
                match page
                    .as_ref()
                    .map_err(Clone::clone)
                    .and_then(|it| pages.value_in(it, &slot))
                {
                    Ok(value) => take(target, value),
                    Err(PageError::Gone { .. }) => moved.push(target),
                    Err(error) => failure = Some(error),
                }
            }
        };
        if ids.len() > 1 {
            Box::pin(Warmer(inner).load_around(&ids)).await;
        }
        for id in std::mem::take(&mut ids) {
            let cached = inner.cache.borrow().get(id, how.access).cloned();
            let has_all = |page: &Page| {
                self.wanted[&id]
                    .iter()
                    .all(|it| it.0.value_in(page).is_some())
            };
            match cached.filter(has_all).or_else(|| how.held?.get(shard, id)) {
                Some(page) => deliver(self.wanted.remove(&id), &Ok(page)),
                None => ids.push(id),
            }
            pace().await;
        }
        if how.list.is_some() {
            ids.extend(Box::pin(Runs(pages).after(&ids)).await);
            ids.sort();
            ids.dedup();
        }
        inner.reads.update(|reads| reads + ids.len() as u64);
        let mut loaded = |id, page| {
            deliver(self.wanted.remove(&id), &page);
            let (Ok(page), mut cache) = (page, inner.cache.borrow_mut()) else {
                return;
            };
            if let Some(list) = how.list {
                return cache.insert_listed(id, &page, list);
            }
            if inner.options.memory.ledger.pressure() == Pressure::Ample {
                how.held.inspect(|held| held.add(shard, id, &page));
            }
            cache.insert(id, &page, how.access);
        };
        Reader(inner).read_each(&ids, how.depth, &mut loaded).await;
        failure.map_or(Ok(moved), Err)
    }
}

/// The pages that a response of several reads has loaded so far, on any core.
#[derive(Clone, Debug)]
pub struct HeldPages(Arc<Mutex<Held>>);

#[derive(Debug)]
struct Held {
    pages: BTreeMap<(ShardId, PageId), Page>,
    room: usize,
}

impl HeldPages {
    /// Keeps up to `room` bytes.
    pub fn new(room: usize) -> Self {
        let pages = BTreeMap::new();
        Self(Arc::new(Mutex::new(Held { pages, room })))
    }

    /// Keeps up to `bytes` more.
    pub fn widen(&self, bytes: u64) {
        let mut held = self.lock();
        held.room = held.room.saturating_add(bytes as usize);
    }

    fn get(&self, shard: ShardId, id: PageId) -> Option<Page> {
        self.lock().pages.get(&(shard, id)).cloned()
    }

    fn add(&self, shard: ShardId, id: PageId, page: &Page) {
        let mut held = self.lock();
        if let Some(room) = held.room.checked_sub(page.image().len()) {
            held.room = room;
            held.pages.insert((shard, id), page.detached());
        }
    }

    fn lock(&self) -> MutexGuard<'_, Held> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
