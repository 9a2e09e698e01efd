//! Direct file I/O on glommio's `DmaFile`. It transfers only its own buffers, so data is copied.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};

use glommio::io::{DmaFile, OpenOptions};
use rustix::fs::{FileType, OFlags};

use super::{current, os_error};
use crate::driver::Operation;

/// An open file.
#[derive(Debug)]
pub(crate) struct File {
    plain: DmaFile,
    /// The same file with `O_DSYNC`, since glommio takes no flags for single writes.
    durable: Option<DmaFile>,
}

impl File {
    /// Opens the file behind `opened` again, with the same flags. That goes through `/proc`,
    /// because glommio panics if a path disappears while it is opened. `has_durable_writes` is
    /// whether writes may ask for `RWF_DSYNC`.
    ///
    /// # Errors
    /// The file cannot be opened.
    pub async fn reopen(opened: &OwnedFd, has_durable_writes: bool) -> io::Result<Self> {
        let flags = rustix::fs::fcntl_getfl(opened)?;
        let path = format!("/proc/self/fd/{}", opened.as_raw_fd());
        let open = async |read, write, more: OFlags| {
            let mut options = OpenOptions::new();
            let flags = (flags & OFlags::DSYNC | more).bits() as i32;
            options.read(read).write(write).custom_flags(flags);
            options.dma_open(&path).await.map_err(os_error)
        };
        let stat = rustix::fs::fstat(opened)?;
        if FileType::from_raw_mode(stat.st_mode).is_dir() {
            // glommio would report that it lacks direct I/O.
            return Err(rustix::io::Errno::ISDIR.into());
        }
        let (state, device) = (current(), stat.st_dev);
        if !state.devices.borrow().contains(&device) {
            // glommio tests a device for IOPOLL by reading its first file. An unwritten one always
            // passes, and the executor then spins. A file that cannot be read turns IOPOLL off.
            open(false, true, OFlags::empty()).await?;
            state.devices.borrow_mut().insert(device);
        }
        let is_writable = flags & OFlags::ACCMODE != OFlags::RDONLY;
        let plain = open(true, is_writable, OFlags::empty()).await?;
        let durable = match has_durable_writes {
            true => Some(open(true, true, OFlags::DSYNC).await?),
            false => None,
        };
        if !flags.contains(OFlags::DIRECT) {
            // glommio turns it on regardless of the alignment that the file system needs.
            for file in [&plain].into_iter().chain(&durable) {
                crate::disk::use_page_cache(borrow(file))?;
            }
        }
        Ok(Self { plain, durable })
    }

    /// Performs a file operation and returns the result of its system call.
    ///
    /// # Safety
    /// The memory that `operation` points to must be valid until this returns or is dropped, and
    /// nothing else may access it.
    pub async unsafe fn perform(&self, operation: Operation) -> io::Result<u32> {
        let done = match operation {
            Operation::Read {
                into, len, offset, ..
            } => self
                .plain
                .read_at_aligned(offset, len as usize)
                .await
                .map(|read| {
                    // SAFETY: `into` has room for `len` bytes, and no more were read.
                    unsafe { into.copy_from_nonoverlapping(read.as_ptr(), read.len()) };
                    read.len()
                }),
            Operation::Write {
                from,
                len,
                offset,
                flags,
                ..
            } => {
                let file = match (flags, &self.durable) {
                    (0, _) => &self.plain,
                    (libc::RWF_DSYNC, Some(durable)) => durable,
                    _ => return Err(io::ErrorKind::InvalidInput.into()),
                };
                let mut buf = file.alloc_dma_buffer(len as usize);
                // SAFETY: `len` bytes at `from` are readable, and the buffer has room for them.
                unsafe { from.copy_to_nonoverlapping(buf.as_mut_ptr(), len as usize) };
                file.write_at(buf, offset).await
            }
            // It can only allocate from the start, which leaves existing blocks as they are.
            Operation::Allocate { offset, len, .. } => {
                let allocated = self.plain.pre_allocate(offset + len, false).await;
                allocated.map(|()| 0)
            }
            Operation::SyncData { .. } => self.plain.fdatasync().await.map(|()| 0),
            Operation::WritePieces { .. }
            | Operation::Poll { .. }
            | Operation::ReadEvent { .. } => {
                unreachable!("not an operation on glommio's files")
            }
        };
        done.map(|bytes| bytes as u32).map_err(os_error)
    }
}

fn borrow(file: &DmaFile) -> BorrowedFd<'_> {
    // SAFETY: a `DmaFile` keeps its descriptor open until it is dropped.
    unsafe { BorrowedFd::borrow_raw(file.as_raw_fd()) }
}

impl AsFd for File {
    fn as_fd(&self) -> BorrowedFd<'_> {
        borrow(&self.plain)
    }
}
