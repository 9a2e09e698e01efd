//! The engine's file interface and its crash semantics.
//!
//! A write is volatile until a later `sync` returns or, on a file opened with
//! [`OpenMode::durable_writes`], until the write itself returns. After a crash, any subset of a
//! volatile write's 512-byte sectors may have persisted, and writes may persist in any order. A
//! create, rename or remove is volatile until `sync_dir` on its directory returns. A failed write
//! or sync cannot be retried: the file must not be written again. The exception is lack of space,
//! after which the caller may repeat all writes since the last successful sync.

use std::io;

use bytes::Bytes;

use crate::limits::WAL_FILL_BYTES;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OpenMode {
    pub write: bool,
    /// Creates the file. Fails with `AlreadyExists` if it exists.
    pub create_new: bool,
    /// Every write is durable when it returns (O_DSYNC).
    pub durable_writes: bool,
}

impl OpenMode {
    pub const READ: Self = Self::new(false, false);
    pub const WRITE: Self = Self::new(true, false);
    pub const CREATE: Self = Self::new(true, true);

    const fn new(write: bool, create_new: bool) -> Self {
        Self {
            write,
            create_new,
            durable_writes: false,
        }
    }
}

/// A directory tree. Paths are relative to its root and use `/` as the separator.
///
/// Handles are cheap to clone and belong to one core.
pub trait Disk: Clone + 'static {
    type File: DiskFile;

    /// A disk that does not split writes, for when no client waits for a WAL write behind them.
    #[must_use]
    fn with_large_writes(self) -> Self {
        self
    }

    fn open(
        &self,
        path: &str,
        mode: OpenMode,
    ) -> impl Future<Output = io::Result<Self::File>> + use<Self>;
    /// Sorted names of the files and subdirectories in `dir`. `NotFound` if it does not exist.
    fn list(&self, dir: &str) -> impl Future<Output = io::Result<Vec<String>>> + use<Self>;
    fn remove(&self, path: &str) -> impl Future<Output = io::Result<()>> + use<Self>;
    /// Renames a file, replacing `to` if it exists.
    fn rename(&self, from: &str, to: &str) -> impl Future<Output = io::Result<()>> + use<Self>;
    /// Creates a directory and its parents. Succeeds if they already exist.
    fn make_dir(&self, dir: &str) -> impl Future<Output = io::Result<()>> + use<Self>;
    /// Makes the directory's entries durable.
    fn sync_dir(&self, dir: &str) -> impl Future<Output = io::Result<()>> + use<Self>;
    /// Like [`Disk::sync_dir`], for a change that cannot be taken back. An implementation that has
    /// a clock waits for space instead of failing.
    fn sync_dir_waiting(&self, dir: &str) -> impl Future<Output = io::Result<()>> + use<Self> {
        self.sync_dir(dir)
    }
    /// Bytes available to this process in `dir`, which may be on a separate file system.
    fn free_bytes(&self, dir: &str) -> impl Future<Output = io::Result<u64>> + use<Self>;
    /// Whether two directories are on the same file system and so share free space.
    fn same_filesystem(
        &self,
        one: &str,
        other: &str,
    ) -> impl Future<Output = io::Result<bool>> + use<Self>;
}

/// Writes zeros to `from..to`. Both offsets must be block-aligned.
pub async fn write_zeros<F: DiskFile>(file: &F, from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    while at < to {
        let len = (to - at).min(WAL_FILL_BYTES as u64);
        file.write(at, file.alloc(len as usize)).await?;
        at += len;
    }
    Ok(())
}

/// Maps a `NotFound` error to `Ok(None)`.
pub fn none_if_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// An open file, shared by its clones and closed when the last one is dropped.
#[allow(clippy::len_without_is_empty)]
pub trait DiskFile: Clone + 'static {
    /// A buffer suitable for direct I/O.
    type Buf: AsRef<[u8]> + AsMut<[u8]> + 'static;

    /// A zeroed buffer of `len` bytes, a multiple of [`crate::limits::BLOCK_BYTES`].
    fn alloc(&self, len: usize) -> Self::Buf;
    /// An empty buffer that can grow to `capacity` bytes.
    fn with_capacity(&self, capacity: usize) -> Self::Buf;
    /// Appends zeros to `buf` until it has `len` bytes, a multiple of the block size.
    fn grow(&self, buf: &mut Self::Buf, len: usize);
    /// Writes all of `buf`, extending the file if needed. Offset and length must be block-aligned.
    fn write(
        &self,
        offset: u64,
        buf: Self::Buf,
    ) -> impl Future<Output = io::Result<()>> + use<Self>;
    /// Like [`DiskFile::write`], but returns the buffer, so that the write can be repeated. The
    /// default copies it.
    fn write_keeping(
        &self,
        offset: u64,
        buf: Self::Buf,
    ) -> impl Future<Output = (io::Result<()>, Self::Buf)> + use<Self> {
        let mut copy = self.alloc(buf.as_ref().len());
        copy.as_mut().copy_from_slice(buf.as_ref());
        let written = self.write(offset, copy);
        async move { (written.await, buf) }
    }
    /// Preallocates the block-aligned range `from..to`, so that later writes to it do not run out
    /// of space. The file grows and the range reads as zeros. The default writes the zeros;
    /// implementations that can allocate without writing override it.
    fn reserve(&self, from: u64, to: u64) -> impl Future<Output = io::Result<()>> + use<Self> {
        let file = self.clone();
        async move { write_zeros(&file, from, to).await }
    }
    /// Reads `len` bytes at `offset`, or fewer at the end of the file. No alignment is required.
    fn read(&self, offset: u64, len: usize) -> impl Future<Output = io::Result<Bytes>> + use<Self>;
    /// Makes all completed writes and the file length durable.
    fn sync(&self) -> impl Future<Output = io::Result<()>> + use<Self>;
    fn len(&self) -> impl Future<Output = io::Result<u64>> + use<Self>;
}
