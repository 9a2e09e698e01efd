//! Creates zero-filled segment files and reuses the spares of the previous era. Used when a lane
//! starts, and by `segments` while it runs.

use std::collections::VecDeque;

use super::error::IoContext;
use super::{LaneOptions, WalError, names};
use crate::env::{self, Disk, DiskFile, OpenMode, none_if_missing};
use crate::limits::WAL_FILL_BYTES;

pub(super) fn mode(options: LaneOptions) -> OpenMode {
    OpenMode {
        write: true,
        create_new: false,
        durable_writes: options.durable_writes,
    }
}

/// Creates segment `number`, and allocates it or writes zeros to every block, provided that
/// `left_free` bytes of disk space would remain. `pause` is awaited before each write.
///
/// # Errors
/// `NoSpace` or `Io`. After lack of space, another call replaces whatever was left behind.
pub(super) async fn fill(
    disk: &Disk,
    dir: &str,
    number: u64,
    options: LaneOptions,
    left_free: u64,
    pause: impl AsyncFnMut(),
) -> Result<DiskFile, WalError> {
    let new = names::filling(dir, number);
    none_if_missing(disk.remove(&new).await).io_context("remove", &new)?;
    let free = disk.free_bytes(dir).await;
    let free = free.io_context("get the free space", dir)?;
    if free < options.segment_bytes.saturating_add(left_free) {
        return Err(WalError::NoSpace);
    }
    match write_new(disk, &new, options, pause).await {
        Err(error) if error.is_no_space() => {
            none_if_missing(disk.remove(&new).await).io_context("remove", &new)?;
            return Err(WalError::NoSpace);
        }
        result => result?,
    }
    let path = names::segment(dir, number);
    disk.rename(&new, &path).await.io_context("rename", &new)?;
    disk.sync_dir(dir)
        .await
        .io_context("sync the directory", dir)?;
    disk.open(&path, mode(options))
        .await
        .io_context("open", &path)
}

async fn write_new(
    disk: &Disk,
    path: &str,
    options: LaneOptions,
    mut pause: impl AsyncFnMut(),
) -> Result<(), WalError> {
    let opened = disk.open(path, OpenMode::CREATE).await;
    let file = opened.io_context("create", path)?;
    let (mut from, bytes) = (0, options.segment_bytes);
    if !options.writes_zeros {
        file.reserve(0, bytes).await.io_context("allocate", path)?;
        from = bytes;
    }
    while from < bytes {
        pause().await;
        let to = bytes.min(from + WAL_FILL_BYTES as u64);
        let written = env::write_zeros(&*file, from, to);
        written.await.io_context("fill with zeros", path)?;
        from = to;
    }
    file.sync().await.io_context("sync", path)
}

/// At the start of an era, removes half-filled files and reuses the spare files as the segments
/// from `next` on.
///
/// Surplus spares are removed from the highest number down, because recovery treats a gap after the
/// last begun segment as a lost segment.
pub(super) async fn take_over(
    disk: &Disk,
    dir: &str,
    next: u64,
    known: bool,
    options: LaneOptions,
) -> Result<VecDeque<(u64, DiskFile)>, WalError> {
    let mut ready = Vec::new();
    let mut all_whole = true;
    for name in disk.list(dir).await.io_context("list", dir)? {
        let path = format!("{dir}/{name}");
        if names::is_filling(&name) {
            disk.remove(&path).await.io_context("remove", &path)?;
        }
        let Some(number) = names::segment_of(&name) else {
            continue;
        };
        if !known {
            return Err(WalError::Exists(dir.into()));
        }
        if number < next {
            continue;
        }
        let file = disk
            .open(&path, mode(options))
            .await
            .io_context("open", &path)?;
        let bytes = file.len().await.io_context("get the file size", &path)?;
        all_whole &= bytes == options.segment_bytes;
        ready.push((number, file));
    }
    ready.sort_by_key(|(number, _)| *number);
    let keep = if all_whole { options.keep_segments } else { 0 };
    for (number, file) in ready.drain(keep.min(ready.len())..).rev() {
        drop(file);
        let path = names::segment(dir, number);
        disk.remove(&path).await.io_context("remove", &path)?;
        disk.sync_dir(dir)
            .await
            .io_context("sync the directory", dir)?;
    }
    for (wanted, (number, _)) in (next..).zip(&mut ready) {
        // A file must never get a number under which it may hold frames. Numbers decrease here, but
        // stay above those of all begun segments.
        if *number != wanted {
            let (path, to) = (names::segment(dir, *number), names::segment(dir, wanted));
            disk.rename(&path, &to).await.io_context("rename", &path)?;
            *number = wanted;
        }
    }
    disk.sync_dir(dir)
        .await
        .io_context("sync the directory", dir)?;
    Ok(ready.into())
}
