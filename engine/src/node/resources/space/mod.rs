//! The node's disk space: what the data takes, the quota, the reserve, and whether the disk is
//! full. Only this folder asks how much is free and draws the conclusions; the log's writer is told
//! how much to leave.
//!
//! The quota limits the live data: every version that no compaction has removed. Unlike the size of
//! the files, that is the same on every member and for any number of shards.
//!
//! - The log rejects puts while it still has prepared segments or half a segment. Its last eighth
//!   is for admitted writes and checkpoints.
//! - The reserve covers a checkpoint, a segment per lane and half a page file. It is refilled
//!   before the log may take freed space. A disk quota may not show in the free space, so while it
//!   cannot be allocated, puts wait and no spare segment is made.
//! - The log that is kept for lagging members goes before a put is refused.
//! - Each start opens a segment per lane. One that leaves too little for the next start, or finds
//!   the reserve too small, takes a checkpoint first, so any number of restarts succeed.

pub(crate) mod capacity;
pub(crate) mod log;
pub mod reserve;
pub(crate) mod shortage;

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::env::Disk;
use crate::format::fault::{Fault, IoContext};
use crate::ids::{CoreId, LaneId};
use crate::limits::{PAGE_BYTES, QUOTA_BYTES_DEFAULT};
use crate::memory::Padded;
use crate::mvcc::pages;
use crate::wal::Room;

/// Garbage of up to 1/N of the quota is not worth collecting early.
const SLACK_PARTS: u64 = 8;

/// Storage usage of a shard.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Sizes {
    /// Bytes on disk or about to be written.
    pub used: u64,
    /// The part of `used` that is live data, which the quota limits.
    pub live: u64,
    /// Bytes that a checkpoint would write.
    pub unwritten: u64,
    /// Bytes of page files that the next checkpoint will delete.
    pub obsolete: u64,
    /// See [`DiskSpace::garbage_bytes`].
    pub garbage: u64,
}

/// What one core has published.
#[derive(Debug, Default)]
#[repr(align(128))]
struct CoreSizes {
    used: AtomicU64,
    unwritten: AtomicU64,
    obsolete: AtomicU64,
    garbage: AtomicU64,
    log: AtomicU64,
}

/// One per node, shared by all cores.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct DiskSpace {
    quota_bytes: u64,
    cores: Box<[CoreSizes]>,
    /// The sum of the cores' live bytes, which every put checks.
    live: Padded<AtomicU64>,
    /// By lane.
    rooms: Box<[Arc<Room>]>,
    /// Shortages, with those that a checkpoint may yet end.
    noticed_shortages: AtomicU64,
    /// Shortages that count as a full disk.
    shortages: AtomicU64,
    /// Counts checkpoint starts and ends, successful or not. Odd while one is in progress.
    checkpoint_turns: AtomicU64,
    is_reserve_released: AtomicBool,
    reserve_shortfall: AtomicU64,
    is_free_overstated: AtomicBool,
    /// Rises whenever a core deletes the reserve because a log write found no space.
    log_stalls: AtomicU64,
}

impl DiskSpace {
    pub(crate) fn new(cores: u16, quota_bytes: u64) -> Self {
        Self {
            quota_bytes,
            cores: (0..cores).map(|_| CoreSizes::default()).collect(),
            rooms: (0..cores).map(|_| Arc::default()).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn room_in(&self, lane: LaneId) -> &Arc<Room> {
        &self.rooms[usize::from(lane.0)]
    }

    /// Publishes that the usage of a shard of `core` has changed.
    pub(crate) fn publish(&self, core: CoreId, before: Sizes, now: Sizes) {
        let core = &self.cores[core.0 as usize];
        for (sum, before, now) in [
            (&core.used, before.used, now.used),
            (&self.live.0, before.live, now.live),
            (&core.unwritten, before.unwritten, now.unwritten),
            (&core.obsolete, before.obsolete, now.obsolete),
            (&core.garbage, before.garbage, now.garbage),
        ] {
            sum.fetch_add(now.wrapping_sub(before), SeqCst);
        }
    }

    /// Publishes the bytes `core` has logged since the last checkpoint.
    pub(crate) fn set_log_bytes(&self, core: CoreId, bytes: u64) {
        self.cores[core.0 as usize].log.store(bytes, SeqCst);
    }

    fn sum(&self, of: impl Fn(&CoreSizes) -> &AtomicU64) -> u64 {
        self.cores.iter().map(|core| of(core).load(SeqCst)).sum()
    }

    /// Bytes of data on disk or about to be written.
    pub fn used_bytes(&self) -> u64 {
        self.sum(|core| &core.used)
    }

    /// The part of [`DiskSpace::used_bytes`] that is live data.
    pub fn live_bytes(&self) -> u64 {
        self.live.0.load(SeqCst)
    }

    /// Bytes that a checkpoint would write.
    pub fn unwritten_bytes(&self) -> u64 {
        self.sum(|core| &core.unwritten)
    }

    /// Bytes of page files that the next checkpoint will delete.
    pub fn obsolete_bytes(&self) -> u64 {
        self.sum(|core| &core.obsolete)
    }

    /// Bytes that a defragmentation would free, without those that are being freed already.
    pub fn garbage_bytes(&self) -> u64 {
        self.sum(|core| &core.garbage)
    }

    /// Bytes logged since the last checkpoint.
    pub fn log_bytes(&self) -> u64 {
        self.sum(|core| &core.log)
    }

    /// `--quota-backend-bytes`, 0 for none.
    pub fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }

    /// Whether `bytes` more would exceed the quota.
    pub(crate) fn exceeds_quota(&self, bytes: u64) -> bool {
        self.quota_bytes > 0 && self.live_bytes() + bytes > self.quota_bytes
    }

    /// Whether the files take more than three quarters of the quota.
    pub(crate) fn is_near_quota(&self) -> bool {
        let quota = self.quota_bytes;
        quota > 0 && self.used_bytes() > quota - quota / 4
    }

    /// Bytes of garbage in page files, and of obsolete files, that may wait for later.
    pub(crate) fn slack_bytes(&self) -> u64 {
        match self.quota_bytes {
            0 => QUOTA_BYTES_DEFAULT / SLACK_PARTS,
            quota => quota / SLACK_PARTS,
        }
    }

    /// Whether the log, the pages or the reserve are out of space. Puts are rejected meanwhile.
    pub fn is_full(&self) -> bool {
        self.shortages.load(SeqCst) > 0
    }

    /// Whether a checkpoint has to free all that it can, or the disk will count as full.
    pub(crate) fn is_short(&self) -> bool {
        self.noticed_shortages.load(SeqCst) > 0 || self.is_reserve_released()
    }

    /// Whether the reserve has been released for a checkpoint. Nothing else may use that space
    /// meanwhile.
    pub fn is_reserve_released(&self) -> bool {
        self.is_reserve_released.load(SeqCst)
    }

    /// The bytes that the reserve lacked at the last check.
    pub fn reserve_shortfall(&self) -> u64 {
        self.reserve_shortfall.load(SeqCst)
    }

    /// Whether space that was reported as free could not be had, as under a disk quota.
    pub(crate) fn is_free_overstated(&self) -> bool {
        self.is_free_overstated.load(SeqCst)
    }

    /// The free space that spare log segments must leave: what the reserve lacks, or all of it if
    /// nobody knows how much there is.
    pub(crate) fn kept_from_log_bytes(&self) -> u64 {
        match self.is_free_overstated() {
            true => u64::MAX,
            false => self.reserve_shortfall(),
        }
    }

    /// Called when a checkpoint starts, and again once it has ended and freed its space.
    pub(crate) fn turn_checkpoint(&self) {
        self.checkpoint_turns.fetch_add(1, SeqCst);
    }
}

/// Checks free space before pages are written, because a failed write would also consume space.
///
/// # Errors
/// There is no space for `bytes` of values, or the disk failed.
pub(crate) async fn check_room_for_pages(disk: &Disk, bytes: u64) -> Result<(), Fault> {
    if free_bytes(disk, pages::DIR).await? < bytes + bytes / 8 + PAGE_BYTES as u64 {
        let path = pages::DIR.to_owned();
        return Err(Fault::NoSpace { path });
    }
    Ok(())
}

/// Checks free space before a store of an older format is rewritten.
///
/// # Errors
/// Fewer than `needed` bytes are free, or the disk failed.
pub(crate) async fn check_room_for_upgrade(disk: &Disk, needed: u64) -> Result<(), Fault> {
    match free_bytes(disk, pages::DIR).await? {
        free if free < needed => Err(Fault::NoSpace {
            path: format!("upgrading the data directory ({needed} bytes needed, {free} free)"),
        }),
        _ => Ok(()),
    }
}

/// Bytes that are free for files in `dir`.
async fn free_bytes(disk: &Disk, dir: &str) -> Result<u64, Fault> {
    let free = disk.free_bytes(dir).await;
    free.io_context("get the free space", dir)
}
