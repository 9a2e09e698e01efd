//! The disk as a salvage sees it: nothing can be changed, and a block that the device cannot read
//! is garbage, which fails its checksum like any other damage.

use std::io::{self, ErrorKind};
use std::rc::Rc;

use bytes::Bytes;

use crate::env::{DirectBuf, Disk, DiskBackend, DiskFile, FileBackend, IoFuture, OpenMode};
use crate::limits::BLOCK_BYTES;

/// Stands for each byte of an unreadable block. In the WAL, zeros would look like a torn write.
const GARBAGE: u8 = 0xff;

#[derive(Clone)]
struct ReadOnly<T> {
    inner: T,
    progress: Rc<dyn Fn(usize)>,
}

/// `progress` is called with the size of each read.
pub(super) fn wrap(disk: &Disk, progress: impl Fn(usize) + 'static) -> Disk {
    Rc::new(ReadOnly {
        inner: disk.clone(),
        progress: Rc::new(progress),
    })
}

fn refused<T: 'static>() -> IoFuture<T> {
    Box::pin(async { Err(ErrorKind::ReadOnlyFilesystem.into()) })
}

impl DiskBackend for ReadOnly<Disk> {
    fn with_large_writes(&self) -> Disk {
        Rc::new(self.clone())
    }

    fn open(&self, path: &str, mode: OpenMode) -> IoFuture<DiskFile> {
        if mode != OpenMode::READ {
            return refused();
        }
        let (opened, progress) = (self.inner.open(path, mode), self.progress.clone());
        Box::pin(async move {
            let inner = opened.await?;
            Ok(Rc::new(ReadOnly { inner, progress }) as DiskFile)
        })
    }

    fn list(&self, dir: &str) -> IoFuture<Vec<String>> {
        let listed = self.inner.list(dir);
        Box::pin(async move {
            match listed.await {
                Err(it) if matches!(it.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                    Ok(Vec::new())
                }
                listed => listed,
            }
        })
    }

    fn remove(&self, _: &str) -> IoFuture<()> {
        refused()
    }

    fn rename(&self, _: &str, _: &str) -> IoFuture<()> {
        refused()
    }

    fn make_dir(&self, _: &str) -> IoFuture<()> {
        refused()
    }

    fn sync_dir(&self, _: &str) -> IoFuture<()> {
        refused()
    }

    fn free_bytes(&self, dir: &str) -> IoFuture<u64> {
        self.inner.free_bytes(dir)
    }

    fn same_filesystem(&self, one: &str, other: &str) -> IoFuture<bool> {
        self.inner.same_filesystem(one, other)
    }
}

impl FileBackend for ReadOnly<DiskFile> {
    fn write(&self, _: u64, _: DirectBuf) -> IoFuture<()> {
        refused()
    }

    fn reserve(&self, _: u64, _: u64) -> IoFuture<()> {
        refused()
    }

    fn read(&self, offset: u64, len: usize) -> IoFuture<Bytes> {
        let Self { inner, progress } = self.clone();
        Box::pin(async move {
            let read = match inner.read(offset, len).await {
                Ok(read) => read,
                Err(_) => read_by_blocks(&inner, offset, len).await?,
            };
            progress(read.len());
            Ok(read)
        })
    }

    fn sync(&self) -> IoFuture<()> {
        refused()
    }

    fn len(&self) -> IoFuture<u64> {
        self.inner.len()
    }
}

async fn read_by_blocks(file: &DiskFile, mut at: u64, len: usize) -> io::Result<Bytes> {
    let (end, mut all) = (file.len().await?.min(at + len as u64), Vec::new());
    while at < end {
        let len = ((at + 1).next_multiple_of(BLOCK_BYTES as u64).min(end) - at) as usize;
        let filled = all.len() + len;
        all.extend(file.read(at, len).await.unwrap_or_default());
        all.resize(filled, GARBAGE);
        at += len as u64;
    }
    Ok(all.into())
}
