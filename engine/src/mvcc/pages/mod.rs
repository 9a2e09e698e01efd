//! A shard's sealed values: immutable pages in append-only files. The shard seals staged versions,
//! reads values by page slot, and rewrites files that are mostly garbage.
//!
//! A page is identified by its file and first block for its whole life. Three rules protect the
//! pages that a durable checkpoint references:
//!
//! - Blocks are only appended. Blocks after a file's sealed part, which no checkpoint references,
//!   may be overwritten after a restart, but never by the process that failed to write them.
//! - File numbers only increase, and a checkpoint records the next one.
//! - A retired file is removed only once a checkpoint started after its retirement is durable.
//!
//! Garbage is measured in *weight*: a record's size in its page, excluding the key, because a page
//! slot does not store the key's length ([`weight`]).

mod damage;
mod error;
mod fetch;
mod files;
mod image;
mod load;
mod passes;
mod read;
mod referenced;
mod refill;
mod rewrite;
mod runs;
mod scan;
mod seal;
mod trim;
mod warm;

use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use bytes::Bytes;
use futures::lock::Mutex;

use self::load::Loading;
use self::seal::Writer;
use super::page_cache::PageCache;
use super::version::{Key, PageId, PageSlot};
use crate::env::{Disk, DiskFile};
use crate::format::checkpoint::FileImage;
use crate::format::fault::join;
use crate::format::identity::Identity;
use crate::format::page::{Page, PageLocation, RECORD_BYTES};
use crate::ids::{Revision, ShardId};
use crate::limits::{
    BLOCK_BYTES, PAGE_CACHE_BYTES_MIN, PAGE_FILE_BYTES, PAGE_HANDLES_MAX, REQUEST_BYTES_DEFAULT,
};
use crate::memory::ShardShare;

pub use super::list_place::ListPlace;
pub use super::page_cache::Access;
pub use damage::Damage;
pub use error::PageError;
pub use fetch::{Fetch, HeldPages, Reading};
pub use files::{DIR, any_file};
pub(crate) use files::{numbers, path, remove_unknown};
pub use image::cached_image;
pub use load::Pinned;
pub use passes::{Pass, Passes, Survey, moving_bytes};
pub use referenced::Referenced;
pub use refill::Refiller;
pub use rewrite::{FileWork, RecordChunk};
pub use runs::Runs;
pub use scan::Scan;
pub use seal::Source;
pub use trim::Trimmer;
pub use warm::{warm, warm_rewritten};

/// One version of a key with its value, as passed to sealing and read back for rewriting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SealRecord {
    pub key: Key,
    pub revision: Revision,
    /// Revision at which the key was most recently created.
    pub create_revision: i64,
    /// Number of puts since the key was created, starting at 1.
    pub version: i64,
    /// Lease attached, 0 for none.
    pub lease: i64,
    pub value: Bytes,
}

/// The owner and limits of one shard's pages.
#[derive(Clone, Debug)]
pub struct PageOptions {
    /// The shard's directory relative to the disk's root, such as `pages/0`.
    pub dir: String,
    pub shard: ShardId,
    pub identity: Identity,
    /// Size limit of the page cache. Defaults to [`PAGE_CACHE_BYTES_MIN`].
    pub cache_bytes: usize,
    pub memory: ShardShare,
    /// Size at which a new page file is started: [`PAGE_FILE_BYTES`], or less on a small disk.
    pub file_bytes: u64,
    /// Maximum number of cached read handles.
    pub handles_max: usize,
}

impl PageOptions {
    /// Default options for `shard`, with a directory under [`DIR`].
    pub fn new(shard: ShardId, identity: Identity) -> Self {
        Self {
            dir: join(DIR, &shard.to_string()),
            shard,
            identity,
            cache_bytes: PAGE_CACHE_BYTES_MIN,
            memory: ShardShare::unlimited(),
            file_bytes: PAGE_FILE_BYTES,
            handles_max: PAGE_HANDLES_MAX,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PageStats {
    /// Page files, retired ones included.
    pub files: usize,
    /// Size of the retired files, which are removed after the next checkpoint.
    pub retired_bytes: u64,
    /// Total size of the sealed pages in all files.
    pub allocated_bytes: u64,
    /// Weight of the records that are still referenced.
    pub live_bytes: u64,
    /// What a rewrite would free of the files that are neither retired nor being rewritten.
    pub garbage_bytes: u64,
    pub cached_bytes: usize,
    /// Cached pages that have been trimmed of superseded values.
    pub trimmed_pages: u64,
    /// The memory that this has freed.
    pub trimmed_bytes: u64,
    /// Page cache hits.
    pub hits: u64,
    /// Pages read from the disk.
    pub reads: u64,
}

/// The pages of one shard. Clones share them.
pub struct Pages {
    inner: Rc<Inner>,
}

impl Clone for Pages {
    fn clone(&self) -> Self {
        Self {
            inner: Rc::clone(&self.inner),
        }
    }
}

pub(super) struct PageFile {
    /// Its sealed blocks, all durable, and the weight of the records in them.
    pub(super) image: FileImage,
    starts: referenced::Starts,
    /// Opened at first use.
    pub(super) handle: Option<DiskFile>,
    /// If retired, the generation of the newest checkpoint that had been started at the time.
    pub(super) retired: Option<u64>,
    /// Some records that are still referenced cannot be read.
    pub(super) damaged: bool,
    is_rewritten: bool,
    sample: Option<runs::Sample>,
}

impl PageFile {
    pub(super) fn new(image: FileImage) -> Self {
        Self {
            image,
            starts: referenced::Starts::default(),
            handle: None,
            retired: None,
            damaged: false,
            is_rewritten: false,
            sample: None,
        }
    }

    fn is_staying(&self) -> bool {
        self.retired.is_none() && !self.is_rewritten
    }
}

struct Inner {
    disk: Disk,
    options: PageOptions,
    files: RefCell<BTreeMap<u32, PageFile>>,
    /// Files with a cached handle, oldest first.
    handles: RefCell<VecDeque<u32>>,
    cache: Rc<RefCell<PageCache>>,
    /// The cache knows what the changes before this one have superseded.
    trimmed_upto: Cell<Revision>,
    loading: RefCell<BTreeMap<PageId, Loading>>,
    /// Set when a slot does not match its page. `peek` cannot fail, so all later loads return it.
    mismatch: RefCell<Option<PageError>>,
    damage: Damage,
    next_file: Cell<u32>,
    reads: Cell<u64>,
    /// The sums over `files`, which every batch asks for, until they change.
    totals: Cell<Option<PageStats>>,
    /// The files that the next seals append to, by [`seal::Order`].
    open_files: [Cell<Option<u32>>; 2],
    writers: [Mutex<Writer>; 2],
    /// Held while an extent is loaded.
    warming: Mutex<()>,
    /// Held by a read for which memory is scarce.
    scarce_read: Mutex<()>,
}

/// A record's size in bytes for garbage accounting.
pub fn weight(value_len: u32) -> u64 {
    RECORD_BYTES as u64 + u64::from(value_len)
}

impl Pages {
    /// The value at `slot`, which keeps its page's buffer alive.
    ///
    /// Returns `None` if the page is not cached: load it and retry.
    pub fn peek(&self, slot: &PageSlot, access: Access) -> Option<Bytes> {
        let view = self.view(access);
        let (page, value) = view.find(slot)?;
        Some(page.keep(value))
    }

    /// Borrows the cache, to read many values without reference counting each. Pages cannot be
    /// loaded or evicted meanwhile, so do not hold the view across an await.
    pub fn view(&self, access: Access) -> PagesView<'_> {
        PagesView {
            cache: self.inner.cache.borrow(),
            pages: self,
            access,
        }
    }

    /// The whole record at `slot` if its page is in memory.
    #[cfg(test)]
    pub(crate) fn peek_record(&self, slot: &PageSlot) -> Option<SealRecord> {
        let cache = self.inner.cache.borrow();
        let record = rewrite::record_of(cache.peek(slot.page)?, slot.slot);
        if record.is_none() {
            self.note_mismatch(slot);
        }
        record
    }

    pub fn stats(&self) -> PageStats {
        let totals = self
            .inner
            .totals
            .get()
            .unwrap_or_else(|| self.add_up_files());
        self.inner.totals.set(Some(totals));
        let cache = self.inner.cache.borrow();
        PageStats {
            cached_bytes: cache.bytes(),
            trimmed_pages: cache.trimmed().pages,
            trimmed_bytes: cache.trimmed().bytes,
            hits: cache.hits(),
            reads: self.inner.reads.get(),
            ..totals
        }
    }

    /// Fits the cache to the ledger. To be called periodically.
    pub fn shrink_cache(&self, now_ns: u64) {
        self.inner.cache.borrow_mut().poll(now_ns);
    }

    /// About how much memory `pages` take.
    pub fn bytes_of(&self, pages: &[PageId]) -> u64 {
        let most = (REQUEST_BYTES_DEFAULT / BLOCK_BYTES) as u32;
        let blocks = |id: &PageId| u64::from(self.inner.end_within(*id, most) - id.block);
        pages.iter().map(blocks).sum::<u64>() * BLOCK_BYTES as u64
    }

    fn add_up_files(&self) -> PageStats {
        let files = self.inner.files.borrow();
        let bytes = |file: &PageFile| u64::from(file.image.blocks) * BLOCK_BYTES as u64;
        let garbage = |file: &PageFile| {
            let FileImage { live, total, .. } = file.image;
            bytes(file) * total.saturating_sub(live) / total.max(1)
        };
        let retired = files.values().filter(|file| file.retired.is_some());
        let staying = files.values().filter(|file| file.is_staying());
        PageStats {
            files: files.len(),
            garbage_bytes: staying.map(garbage).sum(),
            retired_bytes: retired.map(bytes).sum(),
            allocated_bytes: files.values().map(bytes).sum(),
            live_bytes: files.values().map(|f| f.image.live).sum(),
            ..PageStats::default()
        }
    }

    /// Size at which a new page file is started.
    pub fn file_bytes(&self) -> u64 {
        self.inner.options.file_bytes
    }

    fn value_in<'a>(&self, page: &'a Page, slot: &PageSlot) -> Result<&'a [u8], PageError> {
        slot.value_in(page).ok_or_else(|| self.mismatch(slot))
    }

    fn mismatch(&self, slot: &PageSlot) -> PageError {
        let path = self.inner.path(slot.page.file);
        let offset = self.inner.place(slot.page).offset();
        let what = format!("no value of {} bytes in record {}", slot.len, slot.slot);
        PageError::corrupt(&path, offset, &what)
    }

    #[cold]
    fn note_mismatch(&self, slot: &PageSlot) {
        let error = self.mismatch(slot);
        self.inner.mismatch.borrow_mut().get_or_insert(error);
    }
}

/// A borrowed view of the page cache.
pub struct PagesView<'a> {
    cache: Ref<'a, PageCache>,
    pages: &'a Pages,
    access: Access,
}

impl PagesView<'_> {
    /// Like [`Pages::peek`], but borrows the value.
    pub fn peek(&self, slot: &PageSlot) -> Option<&[u8]> {
        self.find(slot).map(|(_, value)| value)
    }

    /// The same with its page.
    #[inline(always)]
    pub fn find(&self, slot: &PageSlot) -> Option<(&Page, &[u8])> {
        let page = self.page(slot.page)?;
        Some((page, self.value_in(page, slot)?))
    }

    /// The first half of [`Self::find`].
    #[inline(always)]
    pub fn page(&self, id: PageId) -> Option<&Page> {
        self.cache.get(id, self.access)
    }

    /// The same without noting a use of the page.
    #[inline(always)]
    pub fn page_uncounted(&self, id: PageId) -> Option<&Page> {
        self.cache.peek(id)
    }

    /// The second half of [`Self::find`].
    #[inline(always)]
    pub fn value_in<'a>(&self, page: &'a Page, slot: &PageSlot) -> Option<&'a [u8]> {
        let value = slot.value_in(page);
        if value.is_none() && page.is_whole() {
            self.pages.note_mismatch(slot);
        }
        value
    }
}

impl Inner {
    fn path(&self, file: u32) -> String {
        join(&self.options.dir, &files::name(file))
    }

    fn is_open(&self, file: u32) -> bool {
        self.open_files.iter().any(|it| it.get() == Some(file))
    }

    /// The pages that begin in `blocks`, and have live records.
    fn live(&self, file: u32, blocks: Range<u32>) -> Vec<PageId> {
        let files = self.files.borrow();
        let known = files.get(&file);
        let live = blocks.filter(|block| known.is_some_and(|it| it.starts.is_live(*block)));
        live.map(|block| PageId { file, block }).collect()
    }

    /// Those of them that are not cached.
    fn lacking(&self, file: u32, blocks: Range<u32>) -> Vec<PageId> {
        let mut pages = self.live(file, blocks);
        pages.retain(|id| self.cache.borrow().peek(*id).is_none());
        pages
    }

    /// Blocks sealed in a file; 0 if it is gone.
    fn blocks(&self, file: u32) -> u32 {
        let files = self.files.borrow();
        files.get(&file).map_or(0, |file| file.image.blocks)
    }

    /// A block at or before which the page ends, unless it has more than `blocks`.
    fn end_within(&self, page: PageId, blocks: u32) -> u32 {
        let (files, most) = (self.files.borrow(), page.block + blocks);
        let Some(file) = files.get(&page.file) else {
            return most;
        };
        let is_end = |block: &u32| *block == file.image.blocks || file.starts.has(*block);
        (page.block + 1..most).find(is_end).unwrap_or(most)
    }

    fn place(&self, page: PageId) -> PageLocation {
        let PageOptions {
            identity, shard, ..
        } = self.options;
        PageLocation {
            identity,
            shard,
            file: page.file,
            block: page.block,
        }
    }
}

#[cfg(test)]
mod tests;
