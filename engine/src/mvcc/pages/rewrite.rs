//! Garbage collection of page files: selects a file and reads back its records. The shard's
//! background task reseals the live records and then retires the file.

use super::error::PageError;
use super::read::Reader;
use super::{PageFile, Pages, SealRecord};
use crate::format::page::{Page, PageHead};
use crate::ids::Revision;
use crate::limits::BLOCK_BYTES;
use crate::mvcc::version::{Key, PageId, PageSlot};

/// Small files are merged automatically once there are this many.
const SMALL_FILES: usize = 8;

/// A file worth rewriting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileWork {
    pub file: u32,
    /// Weight of its live records in bytes. If 0, the file can be retired immediately.
    pub live: u64,
    /// Weight of all its records in bytes.
    pub total: u64,
}

/// The records of some pages, read back for rewriting.
#[derive(Clone, Debug)]
pub struct RecordChunk {
    /// Live or not, with their slots.
    pub records: Vec<(PageSlot, SealRecord)>,
    /// First block of the next page; `None` at the end of the file.
    pub next: Option<u32>,
}

impl Pages {
    /// Selects the next file to rewrite. Prefers the one with the lowest live fraction, if that is
    /// below one half (with `force`, if it has any garbage). Otherwise picks the smallest small
    /// file to merge into the open file, if there are many (with `force`, if there is any). Never
    /// selects the open file, a retired file, or a damaged file that still has live records.
    pub fn garbage(&self, force: bool) -> Option<FileWork> {
        let files = self.inner.files.borrow();

        let small = self.inner.options.file_bytes / 2 / BLOCK_BYTES as u64;
        let share = |work: &FileWork| work.live.saturating_mul(1000) / work.total.max(1);
        let closed = || {
            files.iter().filter(|(number, file)| {
                let readable = !file.damaged || file.image.live == 0;
                !self.inner.is_open(**number) && file.retired.is_none() && readable
            })
        };
        let work = |(&number, file): (&u32, &PageFile)| FileWork {
            file: number,
            live: file.image.live,
            total: file.image.total,
        };
        let garbage = closed()
            .map(work)
            .filter(|work| work.live.saturating_mul(2) < work.total || force)
            .filter(|work| work.live < work.total)
            .min_by_key(share);
        garbage.or_else(|| {
            let small = || closed().filter(|(_, file)| u64::from(file.image.blocks) < small);
            let many = force || small().count() >= SMALL_FILES;
            let smallest = small().min_by_key(|(_, file)| file.image.blocks);
            smallest.filter(|_| many).map(work)
        })
    }

    /// Closes the open files that have garbage, so that they can be rewritten. Closing the others
    /// would create a small file per call.
    pub async fn rotate_garbage(&self) {
        for file in self.files().iter().filter(|it| it.live < it.total) {
            self.close(file.number).await;
        }
    }

    /// Finds the first block with a valid page header after the corrupt page at `block`. Returns
    /// `None` if the file has none, is gone or cannot be opened.
    pub async fn next_valid_page(&self, file: u32, block: u32) -> Option<u32> {
        let (inner, path) = (&self.inner, self.inner.path(file));
        // One block at a time, since a bad sector fails every read that covers it.
        for block in block + 1..inner.blocks(file) {
            let page = PageId { file, block };
            let (handle, place) = (inner.handle(page).await.ok()?, inner.place(page));
            let read = handle.read(place.offset(), BLOCK_BYTES).await;
            if read.is_ok_and(|image| PageHead::read(&image, &path, &place).is_ok()) {
                return Some(block);
            }
        }
        None
    }

    /// Records whether `file` is being rewritten. The records that have moved by then are not
    /// garbage that anybody would have to collect.
    pub fn set_rewritten(&self, file: u32, is_rewritten: bool) {
        if let Some(file) = self.inner.files.borrow_mut().get_mut(&file) {
            assert_ne!(file.is_rewritten, is_rewritten, "rewrites overlap");
            file.is_rewritten = is_rewritten;
            self.inner.totals.take();
        }
    }

    /// Marks `file` as having unreadable live records, so that it is kept until they are no longer
    /// referenced. Returns `false` if it has no live records.
    pub fn keep_damaged(&self, file: u32) -> bool {
        let mut files = self.inner.files.borrow_mut();
        let Some(file) = files.get_mut(&file) else {
            return false;
        };
        file.damaged = file.image.live > 0;
        file.damaged
    }

    /// The first page from `block` on that has a live record.
    pub(super) fn next_live_page(&self, file: u32, block: u32) -> Option<u32> {
        let files = self.inner.files.borrow();
        let file = files.get(&file)?;
        (block..file.image.blocks).find(|it| file.starts.is_live(*it))
    }

    /// Reads the records of some pages from `block` on, without caching them.
    ///
    /// The caller reseals the records that the index still references here, updates the index, and
    /// then calls [`Pages::retire`].
    pub async fn records(&self, file: u32, block: u32) -> Result<RecordChunk, PageError> {
        let first = PageId { file, block };
        let cached = self.inner.cache.borrow().peek_whole(first).cloned();
        let (pages, next) = match cached {
            Some(page) => (
                vec![(first, page.clone())],
                block + (page.image().len() / BLOCK_BYTES) as u32,
            ),
            None => Reader(&self.inner).read_onward(first).await?,
        };
        let records = pages.iter().flat_map(|&(page, ref content)| {
            (0..content.records()).filter_map(move |slot| {
                let record = record_of(content, slot)?;
                let len = record.value.len() as u32;
                Some((PageSlot { page, slot, len }, record))
            })
        });
        let records = records.collect();
        let next = Some(next).filter(|next| *next < self.inner.blocks(file));
        Ok(RecordChunk { records, next })
    }

    /// Marks an unreferenced file for removal. `begun` is the generation of the newest checkpoint
    /// started so far, which may still reference it. Later checkpoints will not.
    pub fn retire(&self, file: u32, begun: u64) {
        if let Some(file) = self.inner.files.borrow_mut().get_mut(&file) {
            file.image.live = 0;
            self.inner.totals.take();
            file.retired.get_or_insert(begun);
        }
    }
}

/// Reads a record, copying the key. The value shares the page's buffer.
pub(super) fn record_of(page: &Page, slot: u32) -> Option<SealRecord> {
    let record = page.record(slot)?;
    Some(SealRecord {
        key: Key::from(record.key),
        revision: Revision::new(record.main, record.sub),
        create_revision: record.create_revision,
        version: record.version,
        lease: record.lease,
        value: page.value(slot)?,
    })
}
