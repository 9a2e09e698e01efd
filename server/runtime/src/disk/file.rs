//! A direct I/O file opened by [`super::DirectDisk`]. Reads, writes and syncs go through the core's
//! backend.

use std::cell::Cell;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, IoSlice};
use std::os::fd::AsFd;
use std::rc::Rc;
use std::slice;
use std::time::Instant;

use bytes::Bytes;
use engine::env::disk::take_bytes;
use engine::env::{ALIGN_BYTES, DirectBuf, FileBackend, IoFuture, write_zeros};
use futures::future::LocalBoxFuture;

use super::descriptor::Descriptor;
use super::durable::{SyncMethod, chooser};
use super::{named, syncs};
use crate::driver::Operation;
use crate::errno::{self, RetryDelay};

/// Maximum size of one read or write. The kernel's limit is 2 GiB minus one page.
pub(super) const OPERATION_BYTES: usize = 1 << 30;

/// An open file. The descriptor is closed when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct DirectFile {
    fd: Rc<Descriptor>,
    /// Relative path, for error messages.
    path: Rc<str>,
    /// Set if writes must be durable and the method is selected at run time.
    is_adaptive: bool,
    /// Larger writes are split into chunks of this size.
    write_bytes: usize,
    /// Set once a write or sync has failed, except for lack of space. The kernel reports a
    /// write-back error only once, so a later sync would succeed despite the lost data.
    failed: Rc<Cell<bool>>,
}

impl DirectFile {
    /// Wraps an open descriptor. `path` is for error messages. If it `is_adaptive`, every write is
    /// durable on return. Writes are issued sequentially in chunks of up to `write_bytes`.
    pub(super) fn new(
        fd: Descriptor,
        path: Rc<str>,
        is_adaptive: bool,
        write_bytes: usize,
    ) -> Self {
        Self {
            fd: Rc::new(fd),
            path,
            is_adaptive,
            write_bytes,
            failed: Rc::default(),
        }
    }

    fn error(&self, doing: &str, offset: u64, error: &io::Error) -> io::Error {
        let advice = errno::advice(error);
        let text = format!("{}: {doing} at offset {offset}: {error}{advice}", self.path);
        io::Error::new(error.kind(), text)
    }

    /// Fails if an earlier write or sync failed, which permanently poisons the open file.
    fn check_not_poisoned(&self) -> io::Result<()> {
        if self.failed.get() {
            let text = format!("{}: an earlier write or sync failed", self.path);
            return Err(io::Error::other(text));
        }
        Ok(())
    }

    fn poison_on_failure(&self, result: &io::Result<()>) {
        if result.as_ref().is_err_and(|e| !errno::is_no_space(e)) {
            self.failed.set(true);
        }
    }

    /// Reads an aligned range. The result is short at end of file.
    async fn read_aligned(&self, offset: u64, len: usize) -> io::Result<DirectBuf> {
        let mut buf = DirectBuf::empty(len);
        let mut done = 0;
        let mut patience = RetryDelay::default();
        loop {
            let (at, wanted) = (offset + done as u64, (len - done).min(OPERATION_BYTES));
            // SAFETY: `done <= len`, and the buffer's capacity is at least `len`.
            let into = unsafe { buf.as_mut_ptr().add(done) };
            let operation = Operation::Read {
                fd: self.fd.raw(),
                into,
                len: wanted as u32,
                offset: at,
            };
            // SAFETY: moving the buffer does not move its allocation.
            let (read, returned) = unsafe { self.fd.run(operation, buf) }.await;
            buf = returned;
            let read = match read {
                Err(e) if errno::is_transient(&e) => {
                    patience.wait(&self.path, &e).await;
                    continue;
                }
                read => read.map_err(|e| self.error("reading", at, &e))? as usize,
            };
            done += read;
            // Stop at end of file or when done. An aligned short read may be due to a signal or a
            // device limit, so continue after one.
            if read == 0 || !read.is_multiple_of(ALIGN_BYTES) || done == len {
                // SAFETY: the kernel has initialised the first `done` bytes.
                unsafe { buf.set_len(done) };
                return Ok(buf);
            }
        }
    }

    /// Writes durably with the chooser's current method and reports the latency to it.
    async fn write_durably(&self, offset: u64, buf: DirectBuf) -> (io::Result<()>, DirectBuf) {
        let way = chooser().way();
        let began = Instant::now();
        let flags = match way {
            SyncMethod::Dsync => libc::RWF_DSYNC,
            SyncMethod::WriteSync => 0,
        };
        let (mut written, buf) = self.write_whole(offset, buf, flags).await;
        if written.is_ok() && way == SyncMethod::WriteSync {
            let synced = self.sync_data().await;
            written = synced.map_err(|e| self.error("syncing", offset, &e));
        }
        if written.is_ok() {
            chooser().took(way, began.elapsed());
        }
        (written, buf)
    }

    /// Writes the whole buffer, passing the pwritev2(2) `flags` with each chunk.
    async fn write_whole(
        &self,
        offset: u64,
        mut buf: DirectBuf,
        flags: i32,
    ) -> (io::Result<()>, DirectBuf) {
        let len = buf.len();
        let (mut done, mut patience) = (0, RetryDelay::default());
        loop {
            let (at, wanted) = (offset + done as u64, (len - done).min(self.write_bytes));
            // SAFETY: `done` is less than the buffer's length.
            let start = unsafe { buf.as_ptr().add(done) };
            let operation = Operation::Write {
                fd: self.fd.raw(),
                from: start,
                len: wanted as u32,
                offset: at,
                flags,
            };
            // SAFETY: moving the buffer does not move its allocation.
            let (written, returned) = unsafe { self.fd.run(operation, buf) }.await;
            buf = returned;
            let written = match written {
                Err(e) if errno::is_transient(&e) => {
                    patience.wait(&self.path, &e).await;
                    continue;
                }
                Err(e) => return (Err(self.error("writing", at, &e)), buf),
                Ok(written) => written as usize,
            };
            if done + written == len {
                return (Ok(()), buf);
            }
            // A short write is not an error yet: a nearly full file system writes what fits and
            // fails the next call. Resume at a block boundary.
            let more = written - written % ALIGN_BYTES;
            if more == 0 {
                let short = format!("only {written} of {wanted} bytes were written");
                let short = io::Error::new(ErrorKind::StorageFull, short);
                return (Err(self.error("writing", at, &short)), buf);
            }
            done += more;
        }
    }

    /// Writes aligned pieces from where they are, in one operation if all goes well.
    async fn write_in_place(&self, offset: u64, pieces: Vec<Bytes>) -> io::Result<()> {
        // SAFETY: the slices are used only while `pieces`, which are held with them, own their
        // bytes.
        let slice =
            |it: &Bytes| IoSlice::new(unsafe { slice::from_raw_parts(it.as_ptr(), it.len()) });
        let slices: Vec<IoSlice<'static>> = pieces.iter().map(slice).collect();
        let operation = Operation::WritePieces {
            fd: self.fd.raw(),
            pieces: slices.as_ptr(),
            count: slices.len() as u32,
            offset,
        };
        // SAFETY: moving the vectors moves neither their items nor the bytes.
        let (written, (_, pieces)) = unsafe { self.fd.run(operation, (slices, pieces)) }.await;
        match written {
            Ok(len) if len as usize == pieces.iter().map(Bytes::len).sum::<usize>() => Ok(()),
            Err(e) if !errno::is_transient(&e) => Err(self.error("writing", offset, &e)),
            _ => {
                self.write_whole(offset, DirectBuf::concat(&pieces), 0)
                    .await
                    .0
            }
        }
    }

    /// Preallocates `from..to`. Returns false if the file system does not support `fallocate`.
    async fn allocate(&self, from: u64, to: u64) -> io::Result<bool> {
        let mut patience = RetryDelay::default();
        loop {
            let operation = Operation::Allocate {
                fd: self.fd.raw(),
                offset: from,
                len: to - from,
            };
            // SAFETY: the operation references no memory.
            let Err(error) = unsafe { self.fd.run(operation, ()) }.await.0 else {
                return Ok(true);
            };
            match error.raw_os_error() {
                Some(libc::EOPNOTSUPP | libc::ENOSYS) => return Ok(false),
                _ if errno::is_transient(&error) => patience.wait(&self.path, &error).await,
                _ => return Err(self.error("allocating space", from, &error)),
            }
        }
    }

    async fn sync_data(&self) -> io::Result<()> {
        if syncs::are_skipped() {
            return Ok(());
        }
        let operation = Operation::SyncData { fd: self.fd.raw() };
        // SAFETY: the operation references no memory.
        unsafe { self.fd.run(operation, ()) }.await.0.map(drop)
    }
}

impl FileBackend for DirectFile {
    fn write(&self, offset: u64, buf: DirectBuf) -> IoFuture<()> {
        let written = self.write_keeping(offset, buf);
        Box::pin(async move { written.await.0 })
    }

    fn write_keeping(
        &self,
        offset: u64,
        buf: DirectBuf,
    ) -> LocalBoxFuture<'static, (io::Result<()>, DirectBuf)> {
        let this = self.clone();
        Box::pin(async move {
            if buf.is_empty() {
                return (Ok(()), buf);
            }
            if let Err(error) = this.check_not_poisoned() {
                return (Err(error), buf);
            }
            let (written, buf) = match this.is_adaptive {
                true => this.write_durably(offset, buf).await,
                false => this.write_whole(offset, buf, 0).await,
            };
            this.poison_on_failure(&written);
            (written, buf)
        })
    }

    fn write_pieces(&self, mut offset: u64, pieces: Vec<Bytes>) -> IoFuture<()> {
        let is_aligned = |it: &Bytes| (it.as_ptr().addr() | it.len()).is_multiple_of(ALIGN_BYTES);
        if self.is_adaptive
            || matches!(*self.fd, Descriptor::Glommio(_))
            || !pieces.iter().all(is_aligned)
        {
            return self.write(offset, DirectBuf::concat(&pieces));
        }
        let (this, mut rest) = (self.clone(), VecDeque::from(pieces));
        Box::pin(async move {
            while !rest.is_empty() {
                this.check_not_poisoned()?;
                let most = this
                    .write_bytes
                    .min(libc::UIO_MAXIOV as usize * ALIGN_BYTES);
                let written = this
                    .write_in_place(offset, take_bytes(&mut rest, most))
                    .await;
                this.poison_on_failure(&written);
                written?;
                offset += most as u64;
            }
            Ok(())
        })
    }

    fn reserve(&self, from: u64, to: u64) -> IoFuture<()> {
        let this = self.clone();
        Box::pin(async move {
            if this.allocate(from, to).await? {
                return Ok(());
            }
            write_zeros(&this, from, to).await
        })
    }

    fn read(&self, offset: u64, len: usize) -> IoFuture<Bytes> {
        let this = self.clone();
        Box::pin(async move {
            if len == 0 {
                return Ok(Bytes::new());
            }
            let start = offset - offset % ALIGN_BYTES as u64;
            let skip = (offset - start) as usize;
            let span = (skip + len).next_multiple_of(ALIGN_BYTES);
            if start
                .checked_add(span as u64)
                .is_none_or(|end| end > i64::MAX as u64)
            {
                return Err(ErrorKind::InvalidInput.into());
            }
            let buf = this.read_aligned(start, span).await?;
            if buf.len() <= skip {
                return Ok(Bytes::new());
            }
            let end = buf.len().min(skip + len);
            Ok(Bytes::from_owner(buf).slice(skip..end))
        })
    }

    fn sync(&self) -> IoFuture<()> {
        let this = self.clone();
        Box::pin(async move {
            this.check_not_poisoned()?;
            let synced = this.sync_data().await;
            this.poison_on_failure(&synced);
            synced.map_err(|e| named(&format!("{}: syncing", this.path), &e))
        })
    }

    fn len(&self) -> IoFuture<u64> {
        let size = rustix::fs::fstat(self.fd.as_fd()).map(|stat| stat.st_size as u64);
        let size = size.map_err(|e| named(&self.path, &e.into()));
        Box::pin(async move { size })
    }
}
