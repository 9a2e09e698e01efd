//! Loads pages. Concurrent requests for a page share one read and one validation, and the page
//! stays pinned until its requester has used it.

use std::cell::RefCell;
use std::rc::Rc;

use futures::future::{FutureExt, LocalBoxFuture, Shared, WeakShared};

use super::error::{PageError, unreadable};
use super::read::Reader;
use super::{Inner, Pages};
use crate::env::{DiskFile, OpenMode};
use crate::format::page::Page;
use crate::limits::PAGE_READS_MAX;
use crate::mvcc::page_cache::PageCache;
use crate::mvcc::version::PageId;

type Read = Shared<LocalBoxFuture<'static, Result<Page, PageError>>>;

/// A read in progress. The reference is weak, so the read is cancelled when all waiters are
/// dropped.
pub(super) type Loading = WeakShared<LocalBoxFuture<'static, Result<Page, PageError>>>;

/// Takes a read off the list of those in progress when it ends or is cancelled.
struct Listed(Rc<Inner>, PageId);

impl Drop for Listed {
    fn drop(&mut self) {
        self.0.loading.borrow_mut().remove(&self.1);
    }
}

/// Keeps pages cached until dropped. Hold it until the read that missed them has been retried.
pub struct Pinned {
    cache: Rc<RefCell<PageCache>>,
    pages: Vec<PageId>,
}

impl Drop for Pinned {
    fn drop(&mut self) {
        let mut cache = self.cache.borrow_mut();
        for &page in &self.pages {
            cache.unpin(page);
        }
    }
}

impl Pages {
    /// Loads and pins a page.
    #[cfg(test)]
    pub async fn load(&self, page: PageId) -> Result<Pinned, PageError> {
        self.load_all(&[page]).await
    }

    /// Loads and pins pages, [`PAGE_READS_MAX`] reads at a time. The caller must bound the list.
    ///
    /// Fails with [`PageError::Gone`] if its file has been rewritten, or with a fault that gives
    /// the file and offset if it is corrupt.
    pub async fn load_all(&self, pages: &[PageId]) -> Result<Pinned, PageError> {
        if let Some(error) = &*self.inner.mismatch.borrow() {
            return Err(error.clone());
        }
        let cache = Rc::clone(&self.inner.cache);
        let mut pinned = Pinned {
            cache,
            pages: Vec::with_capacity(pages.len()),
        };
        let mut pin = |id, page: Page| {
            pinned.cache.borrow_mut().pin(id, &page);
            pinned.pages.push(id);
        };
        if let [id] = *pages {
            pin(id, self.page(id).await?);
            return Ok(pinned);
        }
        let (mut ids, mut failure) = (pages.to_vec(), None);
        ids.sort_unstable();
        ids.dedup();
        let cached = |id| self.inner.cache.borrow().peek_whole(id).cloned();
        ids.retain(|id| cached(*id).map(|page| pin(*id, page)).is_none());
        self.inner.reads.update(|reads| reads + ids.len() as u64);
        let mut take = |id, page: Result<Page, PageError>| match page {
            Ok(page) => pin(id, page),
            Err(error) => failure = Some(error),
        };
        Box::pin(Reader(&self.inner).read_each(&ids, PAGE_READS_MAX, &mut take)).await;
        failure.map_or(Ok(pinned), Err)
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn pinned_or_loading(&self) -> usize {
        self.inner.cache.borrow().pinned() + self.inner.loading.borrow().len()
    }

    /// Returns a page from the cache or the disk, without adding it to the cache.
    async fn page(&self, id: PageId) -> Result<Page, PageError> {
        if let Some(page) = self.inner.cache.borrow().peek_whole(id) {
            return Ok(page.clone());
        }
        let running = self
            .inner
            .loading
            .borrow()
            .get(&id)
            .and_then(WeakShared::upgrade);
        let read = running.unwrap_or_else(|| self.begin(id));
        read.await
    }

    fn begin(&self, id: PageId) -> Read {
        let listed = Listed(Rc::clone(&self.inner), id);
        let read = async move {
            let inner = &listed.0;
            inner.reads.set(inner.reads.get().wrapping_add(1));
            Reader(inner).read(id).await
        };
        let read = read.boxed_local().shared();
        let weak = read.downgrade().expect("not polled yet");
        self.inner.loading.borrow_mut().insert(id, weak);
        read
    }
}

impl Inner {
    /// An open handle for reading the file of `page`.
    pub(super) async fn handle(&self, page: PageId) -> Result<DiskFile, PageError> {
        let file = page.file;
        {
            let files = self.files.borrow();
            let known = files.get(&file).ok_or(PageError::Gone { file })?;
            if page.block >= known.image.blocks {
                let offset = self.place(page).offset();
                let what = "page is beyond the sealed part of its file";
                return Err(PageError::corrupt(&self.path(file), offset, what));
            }
            if let Some(handle) = &known.handle {
                return Ok(handle.clone());
            }
        }
        let path = self.path(file);
        let opened = self.disk.open(&path, OpenMode::READ).await;
        let mut files = self.files.borrow_mut();
        files.get(&file).ok_or(PageError::Gone { file })?;
        let handle = opened
            .map_err(|error| unreadable(&path, self.place(page).offset(), &error))
            .inspect_err(|fault| self.damage.note(page, fault))?;
        self.keep_handle(&mut files, file, handle.clone());
        Ok(handle)
    }
}
