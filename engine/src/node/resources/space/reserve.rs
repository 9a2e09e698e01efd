//! Disk reserve for recovering from a full disk. Core 0 keeps a preallocated file, deletes it to
//! make space for a checkpoint (which frees log segments and page files), and then recreates it.

use std::cell::Cell;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use super::DiskSpace;
use crate::env::{Disk, OpenMode};
use crate::format::fault::{Fault, IoContext};
use crate::limits::BLOCK_BYTES;
use crate::node::options::{Limits, WAL_DIR};
use crate::wal::Lane;

/// Name of the reserve file in the disk root.
pub const NAME: &str = "RESERVE";

/// Space left free for other small writes when the full reserve does not fit.
pub(super) const LEFT_BYTES: u64 = 64 << 10;

/// Reserved for the checkpoint of a store that is still small.
const FIRST_CHECKPOINT_BYTES: u64 = 32 << 20;

/// No writes between two checks fill this much free space.
const AMPLE_BYTES: u64 = 4 << 30;

/// The reserve file.
pub(crate) struct Reserve {
    disk: Disk,
    space: Arc<DiskSpace>,
    /// Bytes reserved, or `None` if the file has not been checked.
    held: Cell<Option<u64>>,
    /// Bytes that growing the file leaves free.
    left: Cell<u64>,
    /// The count of log stalls at the last refill.
    stalls: Cell<u64>,
    /// The store's size when the free space was last asked for, and whether that was ample.
    used: Cell<u64>,
    is_ample: Cell<bool>,
    /// The last refill hit a disk error.
    is_faulty: Cell<bool>,
}

impl Reserve {
    pub fn new(disk: Disk, space: Arc<DiskSpace>) -> Self {
        Self {
            disk,
            space,
            held: Cell::new(None),
            left: Cell::new(LEFT_BYTES),
            stalls: Cell::new(0),
            used: Cell::new(0),
            is_ample: Cell::new(false),
            is_faulty: Cell::new(false),
        }
    }

    /// Deletes the reserve file, so that a checkpoint can use its space.
    ///
    /// # Errors
    /// The disk failed.
    pub async fn release(&self, limits: &Limits) -> Result<(), Fault> {
        let (space, total) = (&self.space, limits.reserve_total_bytes());
        space.is_reserve_released.store(true, SeqCst);
        space.reserve_shortfall.store(total, SeqCst);
        self.held.set(None);
        spend(&self.disk).await
    }

    /// Refills the reserve as far as space allows, and returns whether it is complete. `None` after
    /// a disk error: the disk may still have space, so that must not reject writes.
    pub async fn refill(&self, limits: &Limits) -> Option<bool> {
        let space = &self.space;
        let unwritten = space.unwritten_bytes();
        // Keep a minimum, because data may be staged between two checks. It grows with the store,
        // once writes could fill the disk.
        let used = space.used_bytes();
        if self.used.replace(used) != used {
            self.is_ample.set(
                self.disk
                    .free_bytes("")
                    .await
                    .is_ok_and(|free| free > AMPLE_BYTES),
            );
        }
        let least = if self.is_ample.get() { 0 } else { 2 * used }.max(FIRST_CHECKPOINT_BYTES);
        let least = least.min(limits.reserve_checkpoint_bytes);
        let checkpoint = (unwritten + unwritten / 4).max(least);
        let wanted = checkpoint + limits.reserve_bytes;
        let stalls = space.log_stalls.load(SeqCst);
        if self.stalls.replace(stalls) != stalls {
            // The file was deleted for a log write. On this file system even overwriting takes
            // space, so some stays free from now on.
            self.held.set(None);
            self.left.set((limits.reserve_bytes / 2).max(LEFT_BYTES));
        }
        let held = self.hold(wanted, limits.reserve_bytes).await;
        if let (false, Err(fault)) = (self.is_faulty.replace(held.is_err()), &held) {
            tracing::warn!(error = %fault, "cannot allocate the disk reserve");
        }
        let (bytes, is_overstated) = held.clone().unwrap_or_default();
        let missing = wanted.saturating_sub(bytes);
        space.is_free_overstated.store(is_overstated, SeqCst);
        space.reserve_shortfall.store(missing, SeqCst);
        space.is_reserve_released.store(false, SeqCst);
        held.is_ok().then_some(missing == 0)
    }

    /// Reserves `wanted` bytes, or as many as are available. Under a disk quota it is not known how
    /// many that is, so it then settles for `least`. Returns the reserve's size, and whether the
    /// free space was overstated.
    ///
    /// # Errors
    /// Any disk error other than lack of space.
    async fn hold(&self, wanted: u64, least: u64) -> Result<(u64, bool), Fault> {
        if let Some(held) = self.held.get().filter(|held| *held >= wanted) {
            return Ok((held, false));
        }
        let grow = async |bytes: u64| {
            let grown = self.grow(bytes.next_multiple_of(BLOCK_BYTES as u64)).await;
            match grown.map_err(|error| Fault::io(NAME, "preallocate", &error)) {
                Err(Fault::NoSpace { .. }) => Ok(None),
                grown => grown.map(Some),
            }
        };
        // Overallocate to avoid extending the file repeatedly as the data grows.
        if let Some(held) = grow(wanted + wanted / 8).await? {
            return Ok((held, false));
        }
        let held = grow(least).await?.or(self.held.get()).unwrap_or_default();
        Ok((held, held < wanted))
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
}

/// Size of the reserve file in bytes, or 0 if there is none.
///
/// # Errors
/// The disk failed.
pub(super) async fn len(disk: &Disk) -> Result<u64, Fault> {
    let len = match disk.open(NAME, OpenMode::READ).await {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        Err(error) => Err(error),
        Ok(file) => file.len().await,
    };
    len.io_context("get the file size", NAME)
}

/// Deletes the reserve file, if there is one.
///
/// # Errors
/// The disk failed.
pub(crate) async fn spend(disk: &Disk) -> Result<(), Fault> {
    match disk.remove(NAME).await {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(Fault::io(NAME, "remove", &error)),
        _ => Ok(()),
    }
}

/// Gives the reserve of `total` bytes to a log whose write found no space, and retries the write.
/// It cannot wait for the checkpoint lock, whose holder may be waiting for this log.
pub(crate) async fn give_to_log(lane: Lane, disk: Disk, space: Arc<DiskSpace>, total: u64) {
    if disk.same_filesystem(WAL_DIR, "").await.unwrap_or(false) {
        // Core 0 must leave room if it refills the file meanwhile, and must look at it afterwards.
        space.log_stalls.fetch_add(1, SeqCst);
        space.reserve_shortfall.store(total, SeqCst);
        space.is_free_overstated.store(true, SeqCst);
        if let Err(fault) = spend(&disk).await {
            tracing::warn!(error = %fault, "cannot release the disk reserve");
        }
        // Asking for the free space makes the file system release the file's blocks.
        let _ = disk.free_bytes("").await;
        space.log_stalls.fetch_add(1, SeqCst);
    }
    lane.retry_stalled();
}
