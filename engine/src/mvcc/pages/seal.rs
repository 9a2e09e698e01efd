//! Sealing: packs records into pages, appends them to the open file in large direct writes, and
//! syncs once at the end.

use std::collections::VecDeque;

use bytes::Bytes;

use super::error::PageError;
use super::runs::Sample;
use super::{Access, Inner, PageFile, Pages, SealRecord, weight};
use crate::env::disk::take_bytes;
use crate::env::turn::pace;
use crate::env::{DiskFile, OpenMode};
use crate::error::Class;
use crate::format::checkpoint::FileImage;
use crate::format::fault::{Fault, IoContext};
use crate::format::page::{Page, PageDraft, Record, is_full, record_bytes};
use crate::limits::{BLOCK_BYTES, PAGE_BYTES, PAGE_FILE_BYTES, WRITE_BYTES};
use crate::mvcc::version::{PageId, PageSlot};

const _: () = assert!(PAGE_FILE_BYTES / BLOCK_BYTES as u64 <= u32::MAX as u64 / 2);

/// How a file's records are ordered across its pages. Within a page they go by revision.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Order {
    ByRevision,
    /// See [`super::Runs`].
    InRuns,
}

impl Order {
    pub const ALL: [Self; 2] = [Self::ByRevision, Self::InRuns];
}

/// What a seal writes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Content {
    /// Values that have been in no page yet.
    Staged,
    /// Values from other pages, in the order of revisions.
    Moved,
    Run,
}

/// Writes a shard's files of one order. Its lock is held for a whole seal.
pub(super) struct Writer {
    order: Order,
    open: Option<OpenFile>,
    /// The fatal error of an earlier seal. All later seals return it.
    poison: Option<PageError>,
    /// Set during a seal. If it is still set when the next one starts, the previous seal was
    /// cancelled and one of its writes may still reach the disk.
    in_doubt: bool,
    /// Files created by the current seal. They are unreferenced until it completes.
    begun: Vec<(u32, DiskFile)>,
    /// The pages of the current seal, which the cache already has.
    pages: Vec<SealedPage>,
}

/// The file that pages are appended to.
struct OpenFile {
    number: u32,
    handle: DiskFile,
    written: u32,
    /// Page bytes waiting to be written, starting at block `written`.
    pending: VecDeque<Bytes>,
    pending_bytes: usize,
    /// Something was written since the last sync.
    dirty: bool,
}

/// Supplies the records to seal one page at a time, so that they need not be copied first.
pub trait Source {
    /// Calls `make` with the next page's records, or does nothing if none are left. They must be
    /// non-empty and in ascending revision order. Only a single record may exceed
    /// [`crate::format::page::PAGE_CAPACITY_BYTES`].
    fn page(&mut self, make: &mut dyn FnMut(&[Record<'_>]));
}

/// A source over a slice of records.
struct Collected<'a>(&'a [SealRecord]);

impl Source for Collected<'_> {
    fn page(&mut self, make: &mut dyn FnMut(&[Record<'_>])) {
        let (page, behind) = self
            .0
            .split_at(page_end(self.0, |a, b| a.revision < b.revision));
        self.0 = behind;
        if !page.is_empty() {
            let borrowed: Vec<_> = page.iter().map(borrow).collect();
            make(&borrowed);
        }
    }
}

/// A source over records in key order, which sorts those of each page.
struct ByKey<'a>(&'a mut [SealRecord]);

impl Source for ByKey<'_> {
    fn page(&mut self, make: &mut dyn FnMut(&[Record<'_>])) {
        let len = page_end(self.0, |_, _| true);
        if let Some(page @ [_, ..]) = self.0.split_off_mut(..len) {
            page.sort_unstable_by_key(|it| it.revision);
            make(&Vec::from_iter(page.iter().map(borrow)));
        }
    }
}

/// A page without a location yet, and the lengths of its values.
struct Drafted {
    draft: PageDraft,
    lens: Vec<u32>,
}

impl Drafted {
    fn new(records: &[Record<'_>]) -> Self {
        let len = |record: &Record<'_>| {
            u32::try_from(record.value.len()).expect("a request is far below 4 GiB")
        };
        Self {
            draft: PageDraft::new(records),
            lens: records.iter().map(len).collect(),
        }
    }
}

/// A page of the current seal. It is published once all of them are durable.
struct SealedPage {
    id: PageId,
    blocks: u32,
    records: u16,
    weight: u64,
}

impl Writer {
    /// `open` is the file to append to, if any, as (number, handle, sealed blocks).
    pub(super) fn new(order: Order, open: Option<(u32, DiskFile, u32)>) -> Self {
        Self {
            order,
            open: open.map(|(number, handle, blocks)| OpenFile::new(number, handle, blocks)),
            poison: None,
            in_doubt: false,
            begun: Vec::new(),
            pages: Vec::new(),
        }
    }
}

impl OpenFile {
    fn new(number: u32, handle: DiskFile, written: u32) -> Self {
        Self {
            number,
            handle,
            written,
            pending: VecDeque::new(),
            pending_bytes: 0,
            dirty: false,
        }
    }

    /// The block that the next page begins at.
    fn next_block(&self) -> u32 {
        self.written + (self.pending_bytes / BLOCK_BYTES) as u32
    }

    fn append(&mut self, image: Bytes) {
        assert!(
            image.len().is_multiple_of(BLOCK_BYTES),
            "a page of whole blocks"
        );
        self.pending_bytes += image.len();
        self.pending.push_back(image);
    }
}

impl Pages {
    /// Like [`Pages::seal_from`], but takes a list of records.
    ///
    /// # Errors
    /// See `seal_from`.
    pub async fn seal(&self, records: Vec<SealRecord>) -> Result<Vec<PageSlot>, PageError> {
        self.seal_as(Content::Moved, &mut Collected(&records)).await
    }

    /// Writes the records from `source` into pages and returns their slots in the same order. On
    /// return the pages are durable and have been added to the cache.
    ///
    /// Seals are serialized. Pages are written [`WRITE_BYTES`] at a time.
    ///
    /// # Errors
    /// Nothing was sealed. After a full disk the records may be sealed again; any other error is
    /// permanent for this process.
    pub async fn seal_from(&self, source: &mut impl Source) -> Result<Vec<PageSlot>, PageError> {
        self.seal_as(Content::Staged, source).await
    }

    /// Seals `records`, which are in key order, as one run, and puts them in the order of the
    /// slots.
    ///
    /// # Errors
    /// See [`Pages::seal_from`].
    pub async fn seal_run(&self, records: &mut [SealRecord]) -> Result<Vec<PageSlot>, PageError> {
        self.seal_as(Content::Run, &mut ByKey(records)).await
    }

    async fn seal_as(
        &self,
        content: Content,
        source: &mut dyn Source,
    ) -> Result<Vec<PageSlot>, PageError> {
        let order = match content {
            Content::Staged | Content::Moved => Order::ByRevision,
            Content::Run => Order::InRuns,
        };
        let mut writer = self.inner.writers[order as usize].lock().await;
        if let Some(error) = &writer.poison {
            return Err(error.clone());
        }
        if writer.in_doubt {
            self.inner.abandon(&mut writer).await;
        }
        writer.in_doubt = true;
        match self.inner.seal(&mut writer, content, source).await {
            Ok(slots) => {
                self.inner.publish(&mut writer);
                Ok(slots)
            }
            Err(error) => {
                if error.class() == Class::Fatal {
                    writer.poison = Some(error.clone());
                }
                self.inner.abandon(&mut writer).await;
                Err(error)
            }
        }
    }

    /// Makes sure that no more pages are appended to `file`, so that it can be rewritten.
    pub async fn close(&self, file: u32) {
        for (open, writer) in self.inner.open_files.iter().zip(&self.inner.writers) {
            if open.get() == Some(file) {
                writer.lock().await.open = None;
                open.set(None);
            }
        }
    }

    #[cfg(test)]
    pub async fn rotate(&self) {
        for file in self.files() {
            self.close(file.number).await;
        }
    }
}

impl Inner {
    async fn seal(
        &self,
        writer: &mut Writer,
        content: Content,
        source: &mut dyn Source,
    ) -> Result<Vec<PageSlot>, PageError> {
        let mut slots = Vec::new();
        loop {
            let mut drafted = None;
            source.page(&mut |records| drafted = Some(Drafted::new(records)));
            let Some(drafted) = drafted else { break };

            self.add_page(writer, content, drafted, &mut slots).await?;
            pace().await;
        }
        if let Some(open) = &mut writer.open {
            self.flush(open).await?;
        }
        if !writer.begun.is_empty() {
            let dir = &self.options.dir;
            let synced = self.disk.sync_dir(dir).await;
            synced.io_context("sync the directory", dir)?;
        }
        Ok(slots)
    }

    /// Appends a page to the open file, starting a new file if it would not fit.
    async fn add_page(
        &self,
        writer: &mut Writer,
        content: Content,
        Drafted { draft, lens }: Drafted,
        slots: &mut Vec<PageSlot>,
    ) -> Result<(), PageError> {
        if let Some(open) = &mut writer.open
            && open.next_block() > 0
            && u64::from(open.next_block().saturating_add(draft.blocks())) * BLOCK_BYTES as u64
                > self.options.file_bytes
        {
            self.flush(open).await?;
            writer.open = None;
        }
        if writer.open.is_none() {
            self.begin_file(writer).await?;
        }
        let open = writer.open.as_mut().expect("initialized above");
        let page = PageId {
            file: open.number,
            block: open.next_block(),
        };
        writer.pages.push(SealedPage {
            id: page,
            blocks: draft.blocks(),
            records: lens.len() as u16,
            weight: lens.iter().map(|len| weight(*len)).sum(),
        });
        slots.extend(
            (0..)
                .zip(lens)
                .map(|(slot, len)| PageSlot { page, slot, len }),
        );
        let done = draft.finish(&self.place(page));
        if done.image().len() > PAGE_BYTES {
            // Each of its two copies may take a millisecond.
            pace().await;
        }
        open.append(self.cache_sealed(content, page, done));
        while open.pending_bytes >= WRITE_BYTES {
            self.write(open).await?;
        }
        Ok(())
    }

    /// Returns the bytes to write: the cache's copy, if that is aligned for the disk. Unlike the
    /// heap, a segment is mostly contiguous in physical memory, which a device takes faster.
    fn cache_sealed(&self, content: Content, id: PageId, page: Page) -> Bytes {
        let mut cache = self.cache.borrow_mut();
        match content {
            Content::Staged => cache.insert_new(id, &page),
            // Old values must not evict the history that watchers may need.
            Content::Run if cache.room() < page.image().len() => {}
            Content::Moved | Content::Run => cache.insert(id, &page, Access::Once),
        }
        let is_aligned = |it: &Page| it.image().as_ptr().addr().is_multiple_of(BLOCK_BYTES);
        // The write pins that copy, so evicting it would make no room for the next pages.
        let has_room = cache.room() >= WRITE_BYTES;
        let cached = cache.peek_whole(id).filter(|it| has_room && is_aligned(it));
        cached.unwrap_or(&page).image().clone()
    }

    async fn begin_file(&self, writer: &mut Writer) -> Result<(), PageError> {
        let number = self.next_file.get();
        self.next_file.set(number + 1);
        let path = self.path(number);
        let opened = self.disk.open(&path, OpenMode::CREATE).await;
        let handle = opened.io_context("create", &path)?;
        writer.begun.push((number, handle.clone()));
        writer.open = Some(OpenFile::new(number, handle, 0));
        Ok(())
    }

    /// Writes all that is pending and makes the file durable.
    async fn flush(&self, open: &mut OpenFile) -> Result<(), PageError> {
        while !open.pending.is_empty() {
            self.write(open).await?;
        }
        if open.dirty {
            let synced = open.handle.sync().await;
            synced.map_err(|e| Fault::io(&self.path(open.number), "sync", &e))?;
            open.dirty = false;
        }
        Ok(())
    }

    /// Issues one write of up to [`WRITE_BYTES`] of pending data.
    async fn write(&self, open: &mut OpenFile) -> Result<(), PageError> {
        let len = open.pending_bytes.min(WRITE_BYTES);
        let offset = u64::from(open.written) * BLOCK_BYTES as u64;
        open.dirty = true;
        let written = open
            .handle
            .write_pieces(offset, take_bytes(&mut open.pending, len))
            .await;
        written.map_err(|e| Fault::io(&self.path(open.number), "write", &e))?;
        open.written += (len / BLOCK_BYTES) as u32;
        open.pending_bytes -= len;
        Ok(())
    }

    /// Adds the pages of a durable seal to the file table.
    fn publish(&self, writer: &mut Writer) {
        writer.in_doubt = false;
        let mut files = self.files.borrow_mut();
        for (number, handle) in writer.begun.drain(..) {
            let image = FileImage {
                number,
                ..FileImage::default()
            };
            let sample = Some(match writer.order {
                Order::ByRevision => Sample::default(),
                Order::InRuns => Sample::SORTED,
            });
            files.insert(
                number,
                PageFile {
                    sample,
                    ..PageFile::new(image)
                },
            );
            self.keep_handle(&mut files, number, handle);
        }
        self.open_files[writer.order as usize].set(writer.open.as_ref().map(|open| open.number));
        for page in std::mem::take(&mut writer.pages) {
            let file = files
                .get_mut(&page.id.file)
                .expect("the open file is never removed");
            file.image.blocks = page.id.block + page.blocks;
            file.image.total += page.weight;
            file.image.live += page.weight;
            file.starts.add(page.id.block, page.records);
        }
        self.totals.take();
    }

    /// Cleans up after a failed or cancelled seal, whose blocks must not be written again. Closes
    /// the open file at its last sealed block and removes the files that the seal created.
    async fn abandon(&self, writer: &mut Writer) {
        writer.open = None;
        self.open_files[writer.order as usize].set(None);
        let unpublished = writer.pages.drain(..).map(|it| it.id);
        self.cache.borrow_mut().remove(unpublished);
        while let Some((number, _)) = writer.begun.pop() {
            // Best effort: the next startup removes any leftover file.
            let _ = self.disk.remove(&self.path(number)).await;
        }
        writer.in_doubt = false;
    }
}

/// How many of `records` go into the next page: as many as fit while each `may_follow` the last,
/// and at least one.
fn page_end(records: &[SealRecord], may_follow: fn(&SealRecord, &SealRecord) -> bool) -> usize {
    let mut bytes = 0;
    for (at, record) in records.iter().enumerate() {
        let more = record_bytes(record.key.len(), record.value.len());
        if at > 0 && !may_follow(&records[at - 1], record) || is_full(bytes, more) {
            return at;
        }
        bytes += more;
    }
    records.len()
}

fn borrow(record: &SealRecord) -> Record<'_> {
    Record {
        key: &record.key,
        main: record.revision.main,
        sub: record.revision.sub,
        create_revision: record.create_revision,
        version: record.version,
        lease: record.lease,
        value: &record.value,
    }
}
