//! Disk reserve for recovering from a full disk. Core 0 keeps a preallocated file, deletes it to
//! make space for a checkpoint (which frees log segments and page files), and then recreates it.

use std::cell::Cell;
use std::io::{self, ErrorKind};

use crate::env::{Disk, DiskFile, OpenMode};
use crate::format::fault::Fault;
use crate::limits::BLOCK_BYTES;

/// Name of the reserve file in the disk root.
pub const NAME: &str = "RESERVE";

/// Space left free for other small writes when the full reserve does not fit.
pub(crate) const LEFT_BYTES: u64 = 64 << 10;

/// The reserve file.
pub(crate) struct Reserve<D: Disk> {
    disk: D,
    /// Bytes reserved, or `None` if the file has not been checked.
    held: Cell<Option<u64>>,
    /// Bytes that growing the file leaves free.
    left: Cell<u64>,
    /// The count last passed to [`Reserve::note_stalls`].
    stalls: Cell<u64>,
}

impl<D: Disk> Reserve<D> {
    pub fn new(disk: D) -> Self {
        Self {
            disk,
            held: Cell::new(None),
            left: Cell::new(LEFT_BYTES),
            stalls: Cell::new(0),
        }
    }

    /// A new count of `stalls` means that the file was deleted for a log write. On this file system
    /// even overwriting takes space, so `log_bytes` stay free from now on.
    pub fn note_stalls(&self, stalls: u64, log_bytes: u64) {
        if self.stalls.replace(stalls) != stalls {
            self.held.set(None);
            self.left.set(log_bytes.max(LEFT_BYTES));
        }
    }

    /// Reserves `wanted` bytes, or as many as are available. Returns the reserve's size.
    ///
    /// # Errors
    /// Any disk error other than lack of space.
    pub async fn hold(&self, wanted: u64) -> Result<u64, Fault> {
        if let Some(held) = self.held.get().filter(|held| *held >= wanted) {
            return Ok(held);
        }
        // Overallocate to avoid extending the file repeatedly as the data grows.
        let more = (wanted + wanted / 8).next_multiple_of(BLOCK_BYTES as u64);
        let grown = self.grow(more).await;
        match grown {
            Ok(held) => Ok(held),
            Err(error) => match Fault::io(NAME, "keep space back in", &error) {
                Fault::NoSpace { .. } => Ok(self.held.get().unwrap_or_default()),
                fault => Err(fault),
            },
        }
    }

    /// Extends the file toward `wanted` bytes as far as free space allows. Returns its new length.
    async fn grow(&self, wanted: u64) -> io::Result<u64> {
        let file = match self.disk.open(NAME, OpenMode::WRITE).await {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                self.disk.open(NAME, OpenMode::CREATE).await?
            }
            opened => opened?,
        };
        let len = file.len().await?;
        let from = len - len % BLOCK_BYTES as u64;
        self.held.set(Some(from));
        let free = self.disk.free_bytes("").await?;
        let possible = from.saturating_add(free.saturating_sub(self.left.get()));
        let to = wanted.min(possible - possible % BLOCK_BYTES as u64);
        if to > from {
            file.reserve(from, to).await?;
            self.held.set(Some(to));
        }
        Ok(to.max(from))
    }

    /// Deletes the reserve file to free its space.
    ///
    /// # Errors
    /// The disk failed.
    pub async fn spend(&self) -> Result<(), Fault> {
        self.held.set(None);
        spend(&self.disk).await
    }
}

/// Size of the reserve file in bytes, or 0 if there is none.
///
/// # Errors
/// The disk failed.
pub(crate) async fn len<D: Disk>(disk: &D) -> Result<u64, Fault> {
    let len = match disk.open(NAME, OpenMode::READ).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        Err(error) => Err(error),
        Ok(file) => file.len().await,
    };
    len.map_err(|e| Fault::io(NAME, "find the length of", &e))
}

/// Like [`Reserve::spend`], for startup and for cores that have no `Reserve`.
///
/// # Errors
/// The disk failed.
pub(crate) async fn spend<D: Disk>(disk: &D) -> Result<(), Fault> {
    match disk.remove(NAME).await {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Fault::io(NAME, "remove", &error)),
        _ => Ok(()),
    }
}
