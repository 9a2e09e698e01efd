//! Scales sizes to the volume: a small one gets smaller log segments and page files, and less
//! preallocation. Capacity is measured once at startup and applied by each core.

use std::io::ErrorKind;
use std::sync::atomic::Ordering::SeqCst;

use super::{DiskSpace, free_bytes, reserve};
use crate::env::{Disk, OpenMode};
use crate::format::fault::{Fault, IoContext, join};
use crate::limits::{BLOCK_BYTES, PAGE_FILE_BYTES_MIN, WAL_SEGMENT_BYTES_MIN};
use crate::mvcc::pages;
use crate::node::options::{NodeOptions, WAL_DIR};
use crate::wal::Lane;

/// The log may preallocate 1/N of the capacity.
const LOG_PARTS: u64 = 4;

/// The log that is kept for lagging members may take 1/N of the capacity.
const KEPT_LOG_PARTS: u64 = 16;

/// A page file is 1/N of the capacity.
const FILE_PARTS: u64 = 32;

/// Sealing starts when all shards together have staged 1/N of the capacity.
const STAGED_PARTS: u64 = 64;

/// Backpressure starts at this multiple of the sealing threshold. All staged data must fit in the
/// reserve.
const STAGED_TIMES: u64 = 4;

/// Minimum sealing threshold per shard.
const SEAL_BYTES_MIN: u64 = 256 << 10;

/// Reserve in addition to the space for a checkpoint and page file rewrites.
const RESERVE_BYTES: u64 = 2 << 20;

/// The general reserve and the checkpoint reserve are each capped at 1/N of the capacity.
const RESERVE_PARTS: u64 = 8;

/// Capacity available to the node in bytes: free space plus its own files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DiskCapacity {
    log: u64,
    /// Capacity for pages.
    data: u64,
    /// Free space on the log's file system.
    log_free: u64,
    /// Size of the reserve file.
    kept: u64,
    /// The reserve was released to create this start's log segments.
    is_spent: bool,
}

impl DiskCapacity {
    /// Measures the capacity.
    ///
    /// # Errors
    /// The disk failed.
    pub async fn find(disk: &Disk) -> Result<Self, Fault> {
        let log_free = free_bytes(disk, WAL_DIR).await?;
        let data_free = free_bytes(disk, pages::DIR).await?;
        let log_taken = taken(disk, WAL_DIR).await?;
        let data_taken = taken(disk, pages::DIR).await?;
        let shared = disk.same_filesystem(WAL_DIR, pages::DIR).await;
        let shared = shared.io_context("identify the file system", WAL_DIR)?;
        let kept = reserve::len(disk).await?;
        let (log_taken, data_taken) = match shared {
            true => {
                let all = log_taken + data_taken + kept;
                (all, all)
            }
            false => (log_taken, data_taken + kept),
        };
        Ok(Self {
            log: log_free.saturating_add(log_taken),
            data: data_free.saturating_add(data_taken),
            log_free,
            kept,
            is_spent: false,
        })
    }

    /// Releases the reserve if there is otherwise no space for one segment per lane. Runs on a
    /// single core, because the space is freed only once no core has the file open.
    ///
    /// # Errors
    /// The disk failed.
    pub async fn begin_logs(&mut self, disk: &Disk, options: &NodeOptions) -> Result<(), Fault> {
        let mut options = options.clone();
        self.fit(&mut options);
        let segment_bytes = options.lane.segment_bytes;
        let needed = segment_bytes.saturating_mul(u64::from(options.lanes));
        // Allow for file system overhead.
        if self.log_free < needed.saturating_add(needed / 8 + reserve::LEFT_BYTES) {
            self.spend_reserve(disk).await?;
        }
        Ok(())
    }

    /// Deletes the reserve to make room for this start's log segments.
    ///
    /// # Errors
    /// The disk failed.
    pub async fn spend_reserve(&mut self, disk: &Disk) -> Result<(), Fault> {
        (self.kept, self.is_spent) = (0, true);
        reserve::spend(disk).await
    }

    /// Publishes the state of the reserve once `lane` is open. Each start creates a segment, so
    /// repeated restarts could fill the disk. If this start used the reserve, or there is no space
    /// to refill it and create another segment, a checkpoint has to release old segments before
    /// clients are served. So it has if the last run ended without a reserve, since a disk quota
    /// does not show in the free space.
    ///
    /// # Errors
    /// The disk failed.
    pub async fn publish(
        self,
        space: &DiskSpace,
        (disk, lane): (&Disk, &Lane),
        options: &NodeOptions,
    ) -> Result<(), Fault> {
        let total = options.limits.reserve_total_bytes();
        let missing = total.saturating_sub(self.kept);
        let stats = lane.stats();
        let was_short = stats.segments > 1 && self.kept < options.limits.reserve_bytes;
        let spare = match stats.ready {
            0 => options.lane.segment_bytes,
            _ => 0,
        };
        let free = free_bytes(disk, WAL_DIR).await?;
        if self.is_spent || was_short || free < missing.saturating_add(spare) {
            space.is_reserve_released.store(true, SeqCst);
        }
        space.reserve_shortfall.store(missing, SeqCst);
        Ok(())
    }

    /// Reduces the sizes in `options` to fit the capacity.
    pub fn fit(self, options: &mut NodeOptions) {
        let lanes = u64::from(options.lanes.max(1));
        let lane = &mut options.lane;
        let files = (lane.keep_segments + lane.spare_segments) as u64;
        let budget = self.log / LOG_PARTS / lanes;
        if budget < files.saturating_mul(lane.segment_bytes) {
            // Round to a power of two so that small capacity changes keep the segment size.
            // Segments of another size would have to be rewritten.
            let third = 1 << (budget / 3).max(1).ilog2();
            let least = WAL_SEGMENT_BYTES_MIN.min(lane.segment_bytes);
            lane.segment_bytes = lane.segment_bytes.min(least.max(third));
            let fits = (budget / lane.segment_bytes) as usize;
            lane.spare_segments = lane.spare_segments.min(fits.saturating_sub(1).max(1));
            lane.keep_segments = lane.keep_segments.min(fits.max(2));
            let half = (budget * lanes / 2).max(lane.segment_bytes);
            options.limits.checkpoint_bytes = options.limits.checkpoint_bytes.min(half);
        }
        let segments = options.lane.segment_bytes.saturating_mul(lanes);
        let limits = &mut options.limits;
        limits.kept_log_bytes = limits.kept_log_bytes.min(self.log / KEPT_LOG_PARTS / lanes);
        let file = self.data / FILE_PARTS - self.data / FILE_PARTS % BLOCK_BYTES as u64;
        limits.page_file_bytes = limits.page_file_bytes.min(file.max(PAGE_FILE_BYTES_MIN));
        let shards = u64::from(options.shards.unwrap_or(options.cores).max(1));
        let staged = (self.data / STAGED_PARTS / shards).max(SEAL_BYTES_MIN);
        limits.seal_bytes = limits.seal_bytes.min(staged);
        limits.staged_bytes_max = limits
            .staged_bytes_max
            .min(STAGED_TIMES.saturating_mul(staged));
        // A start needs one segment per lane, and rewriting a half-garbage page file needs space
        // for the copy.
        let kept = segments + limits.page_file_bytes / 2 + RESERVE_BYTES;
        let most = (self.data / RESERVE_PARTS).max(RESERVE_BYTES);
        limits.reserve_bytes = limits.reserve_bytes.min(kept.min(most));
        // A checkpoint writes all staged data, plus padding for partial blocks.
        let staged = limits.staged_bytes_max.saturating_mul(shards);
        let checkpoint = staged.saturating_add(staged / 4).min(most);
        limits.reserve_checkpoint_bytes = limits.reserve_checkpoint_bytes.min(checkpoint);
    }
}

/// Total size of the files in the subdirectories of `dir`.
async fn taken(disk: &Disk, dir: &str) -> Result<u64, Fault> {
    let list = async |dir: &str| match disk.list(dir).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.io_context("list", dir),
    };
    let mut bytes = 0;
    for name in list(dir).await? {
        let dir = join(dir, &name);
        // Recovery reports entries that are not directories.
        let Ok(names) = list(&dir).await else {
            continue;
        };
        for name in names {
            let path = join(&dir, &name);
            let len = match disk.open(&path, OpenMode::READ).await {
                Ok(file) => file.len().await,
                Err(error) => Err(error),
            };
            bytes += len.io_context("get the file size", &path)?;
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests;
