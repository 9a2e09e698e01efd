//! Reads page files without an index. Each page has its place and its records' keys and revisions.

use bytes::Bytes;

use crate::env::{Disk, DiskFile, OpenMode};
use crate::format::fault::{Fault, IoContext};
use crate::format::identity::Identity;
use crate::format::page::{HEAD_BYTES, Page, PageHead, PageLocation};
use crate::ids::ShardId;
use crate::limits::{BLOCK_BYTES, WRITE_BYTES};
use crate::mvcc::pages;

pub(super) struct PageFile {
    file: DiskFile,
    path: String,
    /// That of the file's first block.
    place: PageLocation,
    pub blocks: u32,
    /// The last read, and its offset.
    read: (u64, Bytes),
}

impl PageFile {
    pub async fn open(
        disk: &Disk,
        identity: Identity,
        shard: ShardId,
        number: u32,
    ) -> Result<Self, Fault> {
        let path = pages::path(shard, number);
        let file = disk.open(&path, OpenMode::READ).await;
        let file = file.io_context("open", &path)?;
        let len = file.len().await.io_context("get the file size", &path)?;
        Ok(Self {
            file,
            path,
            place: PageLocation {
                identity,
                shard,
                file: number,
                block: 0,
            },
            blocks: len
                .div_ceil(BLOCK_BYTES as u64)
                .try_into()
                .unwrap_or(u32::MAX),
            read: (0, Bytes::new()),
        })
    }

    /// The page at `block`. If that takes a read, it includes `ahead_bytes` from there.
    pub async fn page(&mut self, block: u32, ahead_bytes: usize) -> Result<Page, Fault> {
        let place = PageLocation {
            block,
            ..self.place
        };
        let head = self.bytes(place.offset(), HEAD_BYTES, ahead_bytes).await?;
        let head = PageHead::read(&head, &self.path, &place)?;
        let image = self.bytes(place.offset(), head.bytes, ahead_bytes).await?;
        Page::new(image, &self.path, &place)
    }

    /// Visits the sound pages with their first blocks. Returns the first fault among the others.
    pub async fn for_each(&mut self, mut visit: impl FnMut(u32, &Page)) -> Option<(u32, Fault)> {
        let (mut block, mut first_fault) = (0, None);
        while block < self.blocks {
            match self.page(block, WRITE_BYTES).await {
                Ok(page) => {
                    visit(block, &page);
                    block += (page.image().len() / BLOCK_BYTES) as u32;
                }
                Err(fault) => {
                    first_fault.get_or_insert((block, fault));
                    block += 1;
                }
            }
        }
        first_fault
    }

    /// Returns `len` bytes at `offset`, or fewer at the end of the file.
    async fn bytes(&mut self, offset: u64, len: usize, ahead_bytes: usize) -> Result<Bytes, Fault> {
        let (start, read) = &self.read;
        if offset < *start || offset + len as u64 > start + read.len() as u64 {
            let left = u64::from(self.blocks) * BLOCK_BYTES as u64 - offset;
            let read = self
                .file
                .read(offset, len.max(ahead_bytes).min(left as usize));
            self.read = (offset, read.await.io_context("read", &self.path)?);
        }
        let (from, read) = ((offset - self.read.0) as usize, &self.read.1);
        Ok(read.slice(from..read.len().min(from + len)))
    }
}

/// The member that the first sound page header names.
pub(super) async fn owner(disk: &Disk, shards: u16) -> Option<Identity> {
    for shard in (0..shards).map(ShardId) {
        for number in pages::numbers(disk, shard).await.ok()? {
            if let Ok(file) = disk.open(&pages::path(shard, number), OpenMode::READ).await
                && let Ok(start) = file.read(0, WRITE_BYTES).await
                && let Some(owner) = start.chunks(BLOCK_BYTES).find_map(PageHead::owner)
            {
                return Some(owner);
            }
        }
    }
    None
}
