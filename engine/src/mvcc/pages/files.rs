//! Tracks a shard's page files: their live bytes, open handles, and removal after a rewrite.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use futures::lock::Mutex;

use super::error::PageError;
use super::seal::{Order, Writer};
use super::{Damage, Inner, PageFile, PageOptions, Pages, Referenced, weight};
use crate::env::{Disk, DiskFile, OpenMode, none_if_missing};
use crate::format::checkpoint::FileImage;
use crate::format::fault::{Fault, IoContext, join};
use crate::format::page::{HEAD_BYTES, PageHead};
use crate::ids::ShardId;
use crate::limits::BLOCK_BYTES;
use crate::mvcc::page_cache::PageCache;
use crate::mvcc::version::{PageId, PageSlot};

/// The pages directory, relative to the disk's root. It has one subdirectory per shard.
pub const DIR: &str = "pages";

const SUFFIX: &str = ".pages";

impl Pages {
    /// Opens the pages of a checkpoint, with `files` from its footer and `next_file` from its
    /// manifest. Removes all other page files as leftovers, so the manifest must be durable (see
    /// `checkpoint::load_manifest`).
    ///
    /// The directory must exist durably (see `superblock::create`). Fails if a listed file is
    /// missing, shorter than recorded or another store's.
    pub async fn open(
        disk: Disk,
        options: PageOptions,
        next_file: u32,
        files: &[FileImage],
    ) -> Result<Self, PageError> {
        let (mut known, mut tails) = (BTreeMap::new(), Vec::new());
        for image in files {
            let tail = check_file(&disk, &options, image).await?;
            if tail > 0 || files.last() == Some(image) {
                tails.push((tail, image.number, image.blocks));
            }
            known.insert(image.number, PageFile::new(*image));
        }
        remove_unknown(&disk, &options.dir, files).await?;
        let last = known.last_key_value().map_or(0, |(number, _)| number + 1);
        let cache = PageCache::new(options.cache_bytes, options.memory.clone());
        let inner = Inner {
            disk,
            options,
            files: RefCell::new(known),
            handles: RefCell::default(),
            cache: Rc::new(RefCell::new(cache)),
            trimmed_upto: Cell::default(),
            loading: RefCell::default(),
            mismatch: RefCell::default(),
            damage: Damage::default(),
            next_file: Cell::new(next_file.max(last)),
            reads: Cell::new(0),
            totals: Cell::new(None),
            open_files: Default::default(),
            writers: Order::ALL.map(|order| Mutex::new(Writer::new(order, None))),
            warming: Mutex::new(()),
            scarce_read: Mutex::new(()),
        };
        // What was written after the checkpoint is written again, and must find its space.
        tails.sort_unstable();
        for (order, (_, number, blocks)) in Order::ALL.into_iter().zip(tails.into_iter().rev()) {
            inner.go_on(order, number, blocks).await?;
        }
        Ok(Self {
            inner: Rc::new(inner),
        })
    }

    /// Takes what is live from the index that was loaded.
    pub fn set_referenced(&self, mut referenced: Referenced) {
        for (number, file) in &mut *self.inner.files.borrow_mut() {
            (file.image.live, file.starts) = referenced.take(*number);
        }
        self.inner.totals.take();
    }

    /// Counts `slot` as garbage, after its version was compacted, dropped or moved.
    pub fn dead(&self, slot: &PageSlot) {
        if let Some(file) = self.inner.files.borrow_mut().get_mut(&slot.page.file) {
            let live = &mut file.image.live;
            debug_assert!(*live >= weight(slot.len), "more garbage than records");
            *live = live.saturating_sub(weight(slot.len));
            let mut cache = self.inner.cache.borrow_mut();
            match file.starts.release(slot.page.block) {
                true => cache.remove(std::iter::once(slot.page)),
                false => cache.outdate(slot),
            }
            self.inner.totals.take();
        }
    }

    /// Removes the files retired before checkpoint generation `durable` started, and returns their
    /// number. That checkpoint must be durable. Calls must not overlap.
    pub async fn remove_retired(&self, durable: u64) -> Result<usize, PageError> {
        let mut removed = 0;
        loop {
            let due = |f: &&PageFile| f.retired.is_some_and(|begun| begun < durable);
            let found = self
                .inner
                .files
                .borrow()
                .values()
                .find(due)
                .map(|f| f.image);
            let Some(FileImage {
                number: file,
                blocks,
                ..
            }) = found
            else {
                return Ok(removed);
            };
            remove(&self.inner.disk, &self.inner.path(file)).await?;
            self.inner.files.borrow_mut().remove(&file);
            self.inner.totals.take();
            self.inner.handles.borrow_mut().retain(|held| *held != file);
            self.inner
                .cache
                .borrow_mut()
                .remove((0..blocks).map(|block| PageId { file, block }));
            self.inner.damage.remove_file(file);
            removed += 1;
        }
    }

    /// All page files in ascending order. All listed blocks are durable.
    pub fn files(&self) -> Vec<FileImage> {
        self.files_of(0)
    }

    /// The same without those that are removed once checkpoint `generation` is durable.
    pub fn files_of(&self, generation: u64) -> Vec<FileImage> {
        let files = self.inner.files.borrow();
        let kept = files
            .values()
            .filter(|it| it.retired.is_none_or(|begun| begun >= generation));
        kept.map(|file| file.image).collect()
    }

    /// The number of the next page file to create, for the manifest.
    pub fn next_file(&self) -> u32 {
        self.inner.next_file.get()
    }
}

impl Inner {
    /// Caches a read handle, closing the oldest if over the limit. The writer has its own handle.
    pub(super) fn keep_handle(
        &self,
        files: &mut BTreeMap<u32, PageFile>,
        number: u32,
        handle: DiskFile,
    ) {
        let Some(file) = files.get_mut(&number) else {
            return;
        };
        if file.handle.replace(handle).is_some() {
            return;
        }
        let mut handles = self.handles.borrow_mut();
        handles.push_back(number);
        while handles.len() > self.options.handles_max.max(1) {
            let oldest = handles.pop_front();
            if let Some(file) = oldest.and_then(|oldest| files.get_mut(&oldest)) {
                file.handle = None;
            }
        }
    }

    /// Resumes appending after the sealed blocks of a file, unless it is full.
    async fn go_on(&self, order: Order, number: u32, blocks: u32) -> Result<(), PageError> {
        if u64::from(blocks) * BLOCK_BYTES as u64 >= self.options.file_bytes {
            return Ok(());
        }
        let path = self.path(number);
        let opened = self.disk.open(&path, OpenMode::WRITE).await;
        let handle = opened.io_context("open", &path)?;
        *self.writers[order as usize].lock().await =
            Writer::new(order, Some((number, handle, blocks)));
        self.open_files[order as usize].set(Some(number));
        Ok(())
    }
}

/// The path of a page file, relative to the disk's root.
pub(crate) fn path(shard: ShardId, number: u32) -> String {
    join(&join(DIR, &shard.to_string()), &name(number))
}

pub(super) fn name(number: u32) -> String {
    format!("{number:010}{SUFFIX}")
}

/// The numbers of a shard's page files.
pub(crate) async fn numbers(disk: &Disk, shard: ShardId) -> Result<BTreeSet<u32>, Fault> {
    let dir = join(DIR, &shard.to_string());
    let names = disk.list(&dir).await.io_context("list", &dir)?;
    Ok(names.iter().filter_map(|name| number(name)).collect())
}

/// A page file of any shard, if there is one.
pub async fn any_file(disk: &Disk) -> Result<Option<String>, Fault> {
    let listed = async |dir: &str| {
        let names = none_if_missing(disk.list(dir).await).io_context("list", dir);
        names.map(Option::unwrap_or_default)
    };
    for shard in listed(DIR).await? {
        if shard.parse::<u16>().is_err() {
            continue;
        }
        let dir = join(DIR, &shard);
        let names = listed(&dir).await?;
        if let Some(name) = names.iter().find(|name| number(name).is_some()) {
            return Ok(Some(join(&dir, name)));
        }
    }
    Ok(None)
}

fn number(name: &str) -> Option<u32> {
    name.strip_suffix(SUFFIX)?.parse().ok()
}

/// Returns the bytes that follow the sealed ones.
async fn check_file(disk: &Disk, options: &PageOptions, image: &FileImage) -> Result<u64, Fault> {
    let path = join(&options.dir, &name(image.number));
    let opened = none_if_missing(disk.open(&path, OpenMode::READ).await);
    let Some(file) = opened.io_context("open", &path)? else {
        return Err(Fault::corrupt(&path, 0, "the file is missing"));
    };
    let len = file.len().await.io_context("get the file size", &path)?;
    let sealed = u64::from(image.blocks) * BLOCK_BYTES as u64;
    // A first page that is damaged or unreadable is repaired later, like any other.
    let head = file.read(0, HEAD_BYTES).await.unwrap_or_default();
    if let Some(owner) = PageHead::owner(&head) {
        owner.check(&options.identity, &path)?;
    }
    if len < sealed {
        let what = format!("the file ends before its {sealed} sealed bytes");
        return Err(Fault::corrupt(&path, len, what));
    }
    Ok(len - sealed)
}

/// Removes the page files in `dir` but the `known` ones.
pub(crate) async fn remove_unknown(
    disk: &Disk,
    dir: &str,
    known: &[FileImage],
) -> Result<(), Fault> {
    let names = disk.list(dir).await.io_context("list", dir)?;
    for name in names {
        if number(&name).is_some_and(|number| known.iter().all(|it| it.number != number)) {
            remove(disk, &join(dir, &name)).await?;
        }
    }
    Ok(())
}

/// Removes a file if it exists.
async fn remove(disk: &Disk, path: &str) -> Result<(), Fault> {
    none_if_missing(disk.remove(path).await)
        .io_context("remove", path)
        .map(drop)
}
