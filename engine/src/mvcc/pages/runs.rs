//! Values that survive a compaction lie in *runs*: a few megabytes of neighbouring revisions,
//! sorted by key. So a list reads each run from start to end, and a snapshot needs only one at a
//! time.
//!
//! Nothing on the disk marks such a file. A sample of its pages tells, and costs at worst some
//! reads if it is wrong.

use super::read::Reader;
use super::{FileWork, Pages};
use crate::format::page::Page;
use crate::limits::{BLOCK_BYTES, PAGE_RUN_BYTES};
use crate::mvcc::version::PageId;

const RUN_BYTES_MAX: u64 = 4 << 20;

/// A snapshot keeps so many runs of a shard.
const KEPT_RUNS: u64 = 3;

const READ_BLOCKS: u32 = (PAGE_RUN_BYTES / BLOCK_BYTES) as u32;

/// A list may read 1/N of the cache ahead, in all runs together.
const AHEAD_PARTS: u64 = 3;

/// What one read shows of a file, three quarters into it.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    /// The file's size then.
    blocks: u32,
    is_sorted: bool,
    /// A compaction at this revision makes the file worth sorting.
    sortable_at: Option<i64>,
}

impl Sample {
    pub const SORTED: Self = Self {
        blocks: u32::MAX,
        is_sorted: true,
        sortable_at: None,
    };

    fn of(blocks: u32, pages: &[(PageId, Page)]) -> Self {
        // Pages that large gain nothing from any order.
        let [(_, first), _, _, _, ..] = pages else {
            return Self {
                blocks,
                ..Self::default()
            };
        };
        let falls = pages
            .windows(2)
            .filter(|it| it[0].1.keys().max() >= it[1].1.keys().min());
        let is_sorted = 4 * falls.count() < pages.len();
        Self {
            blocks,
            is_sorted,
            sortable_at: first.record(0).filter(|_| !is_sorted).map(|it| it.main),
        }
    }
}

pub struct Runs<'a>(pub &'a Pages);

impl Runs<'_> {
    /// The size of a run that is written now.
    pub fn bytes(&self) -> usize {
        let room = self.0.inner.options.memory.queue_bytes() / KEPT_RUNS;
        room.clamp(PAGE_RUN_BYTES as u64, RUN_BYTES_MAX) as usize
    }

    pub(super) fn kept_bytes(&self) -> usize {
        KEPT_RUNS as usize * self.bytes()
    }

    /// A file whose revisions are mostly `compacted`, if the cache cannot hold `current_bytes`.
    pub async fn unsorted(&self, compacted: i64, current_bytes: u64) -> Option<FileWork> {
        if current_bytes <= self.0.inner.cache.borrow().limit() as u64 {
            return None;
        }
        for image in self
            .0
            .files()
            .iter()
            .filter(|it| it.live >= self.bytes() as u64 / 2)
        {
            if self
                .sample(image.number)
                .await
                .sortable_at
                .is_some_and(|at| at <= compacted)
            {
                return Some(FileWork {
                    file: image.number,
                    live: image.live,
                    total: image.total,
                });
            }
        }
        None
    }

    /// The pages that a list will want after the ascending `pages`.
    pub(super) async fn after(&self, pages: &[PageId]) -> Vec<PageId> {
        let (inner, mut more) = (&self.0.inner, Vec::new());
        let runs = self.0.stats().allocated_bytes / self.bytes() as u64 + 1;
        let each = inner.cache.borrow().limit() as u64 / AHEAD_PARTS / runs;
        let blocks = (each / BLOCK_BYTES as u64).min(READ_BLOCKS.into()) as u32;
        let mut end = None;
        for &id in pages.iter().filter(|_| blocks > 0) {
            if Some(id) >= end && self.is_sorted(id.file).await {
                more.extend(inner.lacking(id.file, id.block + 1..id.block + blocks));
                end = Some(PageId {
                    block: id.block + blocks,
                    ..id
                });
            }
        }
        more
    }

    /// The pages of one read that a snapshot will want at about the time of `page`.
    pub(super) async fn around(&self, page: PageId) -> Vec<PageId> {
        let first = page.block - page.block % READ_BLOCKS;
        match self.is_sorted(page.file).await {
            true => self.0.inner.live(page.file, first..first + READ_BLOCKS),
            false => Vec::new(),
        }
    }

    /// Only a file from before the start has to be read for this.
    async fn is_sorted(&self, file: u32) -> bool {
        let known = self
            .0
            .inner
            .files
            .borrow()
            .get(&file)
            .and_then(|it| it.sample);
        match known {
            Some(sample) => sample.is_sorted,
            None => self.sample(file).await.is_sorted,
        }
    }

    async fn sample(&self, file: u32) -> Sample {
        let (inner, blocks) = (&self.0.inner, self.0.inner.blocks(file));
        let known = || match inner.files.borrow().get(&file).filter(|it| !it.damaged) {
            Some(known) if blocks >= 4 * READ_BLOCKS => {
                known.sample.filter(|it| it.blocks >= blocks - blocks / 4)
            }
            _ => Some(Sample::default()),
        };
        if let Some(sample) = known() {
            return sample;
        }
        let _turn = inner.warming.lock().await;
        if let Some(sample) = known() {
            return sample;
        }
        let read = match self
            .0
            .next_live_page(file, blocks / 4 * 3)
            .or(self.0.next_live_page(file, 0))
        {
            Some(block) => Box::pin(Reader(inner).read_onward(PageId { file, block }))
                .await
                .ok(),
            None => None,
        };
        let sample = Sample::of(blocks, &read.unwrap_or_default().0);
        inner
            .files
            .borrow_mut()
            .entry(file)
            .and_modify(|it| it.sample = Some(sample));
        sample
    }
}
