//! The asynchronous operations that the driver supports.

use std::io::IoSlice;
use std::os::fd::RawFd;

/// An I/O operation. Its result is that of the corresponding system call.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    /// `pread` of up to `len` bytes.
    Read {
        fd: RawFd,
        into: *mut u8,
        len: u32,
        offset: u64,
    },
    /// `pwritev2` of up to `len` bytes, with its flags.
    Write {
        fd: RawFd,
        from: *const u8,
        len: u32,
        offset: u64,
        flags: i32,
    },
    /// `pwritev`. Not on glommio.
    WritePieces {
        fd: RawFd,
        pieces: *const IoSlice<'static>,
        count: u32,
        offset: u64,
    },
    /// `fallocate`.
    Allocate { fd: RawFd, offset: u64, len: u64 },
    /// `fdatasync`.
    SyncData { fd: RawFd },
    /// Waits until `fd` is ready for one of the `poll` `events`, and returns the ready mask.
    Poll { fd: RawFd, events: i16 },
    /// Waits until an eventfd is signalled, then reads and resets its counter.
    ReadEvent { fd: RawFd, into: *mut u64 },
}

impl Operation {
    /// The same operation on another descriptor.
    pub(crate) fn on(mut self, other: RawFd) -> Self {
        let (Self::Read { fd, .. }
        | Self::Write { fd, .. }
        | Self::WritePieces { fd, .. }
        | Self::Allocate { fd, .. }
        | Self::SyncData { fd }
        | Self::Poll { fd, .. }
        | Self::ReadEvent { fd, .. }) = &mut self;
        *fd = other;
        self
    }
}
