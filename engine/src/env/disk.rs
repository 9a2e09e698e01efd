//! The engine's file interface and its crash semantics.
//!
//! A write is volatile until a later `sync` returns or, on a file opened with
//! [`OpenMode::durable_writes`], until the write itself returns. After a crash, any subset of a
//! volatile write's 512-byte sectors may have persisted, and writes may persist in any order. A
//! create, rename or remove is volatile until `sync_dir` on its directory returns. A failed write
//! or sync cannot be retried: the file must not be written again. The exception is lack of space,
//! after which the caller may repeat all writes since the last successful sync.

use std::collections::VecDeque;
use std::io;
use std::rc::Rc;

use bytes::Bytes;
use futures::future::LocalBoxFuture;

use super::DirectBuf;
use crate::limits::WAL_FILL_BYTES;

/// A handle to a directory tree, which belongs to one core.
pub type Disk = Rc<dyn DiskBackend>;

/// An open file, shared by its clones and closed when the last one is dropped.
pub type DiskFile = Rc<dyn FileBackend>;

pub type IoFuture<T> = LocalBoxFuture<'static, io::Result<T>>;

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
pub trait DiskBackend {
    /// The same disk without split writes, for when no client waits for a WAL write behind them.
    #[must_use]
    fn with_large_writes(&self) -> Disk;

    fn open(&self, path: &str, mode: OpenMode) -> IoFuture<DiskFile>;
    /// Sorted names of the files and subdirectories in `dir`. `NotFound` if it does not exist.
    fn list(&self, dir: &str) -> IoFuture<Vec<String>>;
    fn remove(&self, path: &str) -> IoFuture<()>;
    /// Renames a file, replacing `to` if it exists.
    fn rename(&self, from: &str, to: &str) -> IoFuture<()>;
    /// Creates a directory and its parents. Succeeds if they already exist.
    fn make_dir(&self, dir: &str) -> IoFuture<()>;
    /// Makes the directory's entries durable.
    fn sync_dir(&self, dir: &str) -> IoFuture<()>;
    /// Like [`Self::sync_dir`], for a change that cannot be taken back. An implementation that has
    /// a clock waits for space instead of failing.
    fn sync_dir_waiting(&self, dir: &str) -> IoFuture<()> {
        self.sync_dir(dir)
    }
    /// Bytes available to this process in `dir`, which may be on a separate file system.
    fn free_bytes(&self, dir: &str) -> IoFuture<u64>;
    /// Whether two directories are on the same file system and so share free space.
    fn same_filesystem(&self, one: &str, other: &str) -> IoFuture<bool>;
}

/// Writes zeros to `from..to`. Both offsets must be block-aligned.
pub async fn write_zeros(file: &dyn FileBackend, from: u64, to: u64) -> io::Result<()> {
    /// A write names one buffer of this size again and again.
    const PIECE_BYTES: usize = 64 << 10;

    let (mut at, zeros) = (from, Bytes::from_owner(DirectBuf::zeroed(PIECE_BYTES)));
    while at < to {
        let len = (to - at).min(WAL_FILL_BYTES as u64);
        let left = (0..len as usize)
            .step_by(PIECE_BYTES)
            .map(|done| len as usize - done);
        let pieces = left.map(|left| zeros.slice(..left.min(PIECE_BYTES)));
        file.write_pieces(at, pieces.collect()).await?;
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

#[allow(clippy::len_without_is_empty)]
pub trait FileBackend {
    /// Writes all of `buf`, extending the file if needed. Offset and length must be block-aligned.
    fn write(&self, offset: u64, buf: DirectBuf) -> IoFuture<()>;
    /// The same for pieces of whole blocks. If they are aligned, it may need no copy.
    fn write_pieces(&self, offset: u64, pieces: Vec<Bytes>) -> IoFuture<()> {
        self.write(offset, DirectBuf::concat(&pieces))
    }
    /// Like [`Self::write`], but returns the buffer, so that the write can be repeated. The
    /// default copies it.
    fn write_keeping(
        &self,
        offset: u64,
        buf: DirectBuf,
    ) -> LocalBoxFuture<'static, (io::Result<()>, DirectBuf)> {
        let mut copy = DirectBuf::zeroed(buf.as_ref().len());
        copy.as_mut().copy_from_slice(buf.as_ref());
        let written = self.write(offset, copy);
        Box::pin(async move { (written.await, buf) })
    }
    /// Preallocates the block-aligned range `from..to`, so that later writes to it do not run out
    /// of space. The file grows and the range reads as zeros.
    fn reserve(&self, from: u64, to: u64) -> IoFuture<()>;
    /// Reads `len` bytes at `offset`, or fewer at the end of the file. No alignment is required.
    fn read(&self, offset: u64, len: usize) -> IoFuture<Bytes>;
    /// Makes all completed writes and the file length durable.
    fn sync(&self) -> IoFuture<()>;
    fn len(&self) -> IoFuture<u64>;
}

/// Takes `len` bytes off the front of `pieces`, or all that they have.
pub fn take_bytes(pieces: &mut VecDeque<Bytes>, mut len: usize) -> Vec<Bytes> {
    let mut taken = Vec::new();
    while let Some(first) = pieces.front_mut().filter(|_| len > 0) {
        let piece = first.split_to(len.min(first.len()));
        len -= piece.len();
        taken.push(piece);
        pieces.pop_front_if(|rest| rest.is_empty());
    }
    taken
}
