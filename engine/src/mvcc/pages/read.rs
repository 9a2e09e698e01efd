//! Reads and verifies pages, past the cache. Neighbours share one read, and several reads overlap.

use std::io;

use bytes::Bytes;
use futures::{StreamExt, stream};

use super::error::unreadable;
use super::{Inner, PageError};
use crate::env::DiskFile;
use crate::env::turn::pace;
use crate::format::fault::Fault;
use crate::format::page::{Page, PageHead};
use crate::limits::{BLOCK_BYTES, PAGE_BYTES, PAGE_RUN_BYTES};
use crate::mvcc::version::PageId;

const PAGE_BLOCKS: u32 = (PAGE_BYTES / BLOCK_BYTES) as u32;
const RUN_BLOCKS: u32 = (PAGE_RUN_BYTES / BLOCK_BYTES) as u32;
/// To read across this many unwanted blocks costs less than another read.
const GAP_BLOCKS: u32 = 8;

/// Consecutive blocks of a file, as they were read. There are none if that failed.
struct Blocks {
    file: DiskFile,
    path: String,
    first: u32,
    bytes: Bytes,
}

impl Blocks {
    fn from(&self, page: PageId) -> Bytes {
        let at = (page.block - self.first) as usize * BLOCK_BYTES;
        self.bytes.slice(at.min(self.bytes.len())..)
    }
}

pub(super) struct Reader<'a>(pub &'a Inner);

impl Reader<'_> {
    /// Reads one page, and records it as damaged if that fails.
    pub(super) async fn read(&self, id: PageId) -> Result<Page, PageError> {
        let blocks = self.read_blocks(id, self.end_of(id)).await?;
        self.page_in(&blocks, id).await
    }

    /// Reads the ascending `pages` with up to `depth` reads at once, and passes them to `take` in
    /// any order. They may share buffers.
    pub(super) async fn read_each(
        &self,
        mut pages: &[PageId],
        depth: usize,
        take: &mut dyn FnMut(PageId, Result<Page, PageError>),
    ) {
        let runs = std::iter::from_fn(|| {
            let first = *pages.first()?;
            let is_near = |pair: &&[PageId]| {
                pair[1].file == first.file
                    && pair[1].block < first.block + RUN_BLOCKS
                    && pair[1].block <= self.end_of(pair[0]) + GAP_BLOCKS
            };
            pages.split_off(..=pages.windows(2).take_while(is_near).count())
        });
        let mut reads = stream::iter(runs)
            .map(|run| self.read_run(run))
            .buffer_unordered(depth);
        while let Some(read) = reads.next().await {
            for (id, page) in read {
                take(id, page);
                pace().await;
            }
        }
    }

    /// Reads the page `first`, and the sound ones after it that fit the same read. Returns the
    /// block that follows them too.
    pub(super) async fn read_onward(
        &self,
        first: PageId,
    ) -> Result<(Vec<(PageId, Page)>, u32), PageError> {
        let end = self.0.blocks(first.file).min(first.block + RUN_BLOCKS);
        let blocks = self.read_blocks(first, end).await?;
        let mut next = Some(self.page_in(&blocks, first).await?);
        let (mut pages, mut id) = (Vec::new(), first);
        while let Some(page) = next {
            let len = (page.image().len() / BLOCK_BYTES) as u32;
            pages.push((id, page));
            id.block += len;
            let (mut image, place) = (blocks.from(id), self.0.place(id));
            next = PageHead::read(&image, &blocks.path, &place)
                .ok()
                .and_then(|head| {
                    image.truncate(head.bytes);
                    Page::new(image, &blocks.path, &place).ok()
                });
        }
        Ok((pages, id.block))
    }

    /// Reads ascending pages of one file at once, with all that lies between them.
    pub(super) async fn read_run(&self, run: &[PageId]) -> Vec<(PageId, Result<Page, PageError>)> {
        let end = self.end_of(run[run.len() - 1]);
        let blocks = self.read_blocks(run[0], end).await;
        let mut pages = Vec::with_capacity(run.len());
        for &id in run {
            let page = match &blocks {
                Ok(blocks) => self.page_in(blocks, id).await,
                Err(error) => Err(error.clone()),
            };
            pages.push((id, page));
            pace().await;
        }
        pages
    }

    /// A block at or before which the page ends, unless it is a large one.
    fn end_of(&self, page: PageId) -> u32 {
        self.0.end_within(page, PAGE_BLOCKS)
    }

    /// Reads take turns once their buffers matter.
    async fn read_at(&self, file: &DiskFile, first: PageId, len: usize) -> io::Result<Bytes> {
        let _turn = match self.0.options.memory.ledger.fits(16 * len as u64) {
            true => None,
            false => Some(self.0.scarce_read.lock().await),
        };
        file.read(self.0.place(first).offset(), len).await
    }

    async fn read_blocks(&self, first: PageId, end: u32) -> Result<Blocks, PageError> {
        let file = self.0.handle(first).await?;
        let len = (end - first.block) as usize * BLOCK_BYTES;
        let read = self.read_at(&file, first, len).await;
        Ok(Blocks {
            file,
            path: self.0.path(first.file),
            first: first.block,
            bytes: read.unwrap_or_default(),
        })
    }

    /// If `blocks` lack the page, reads just its own, so that a bad sector fails no neighbour.
    async fn page_in(&self, blocks: &Blocks, id: PageId) -> Result<Page, PageError> {
        let (path, place, mut image) = (&blocks.path, self.0.place(id), blocks.from(id));
        let read = async |len| {
            let read = self.read_at(&blocks.file, id, len).await;
            read.map_err(|error| unreadable(path, place.offset(), &error))
        };
        let page = async {
            if image.is_empty() {
                image = read(BLOCK_BYTES).await?;
            }
            let len = PageHead::read(&image, path, &place)?.bytes;
            if len > image.len() {
                image = read(len).await?;
            }
            image.truncate(len);
            Page::new(image, path, &place)
        };
        page.await.map_err(|fault| self.note_damage(id, fault))
    }

    fn note_damage(&self, id: PageId, fault: Fault) -> PageError {
        if !self.0.files.borrow().contains_key(&id.file) {
            return PageError::Gone { file: id.file };
        }
        self.0.damage.note(id, &fault);
        fault.into()
    }
}
