//! Measures free space, including that of files which were just removed. XFS and Btrfs release
//! their blocks in the background, Btrfs up to half a minute later. On a full disk the engine
//! removes a file in order to use its space at once.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::{fs, io};

/// Magic numbers of `statfs`.
const TMPFS: u32 = 0x0102_1994;
const RAMFS: u32 = 0x8584_58f6;
const XFS: u32 = 0x5846_5342;
const BTRFS: u32 = 0x9123_683e;

/// The file system is synced only if that may add 1/N to the free space, because it also writes
/// the data of other programs.
const SYNC_PARTS: u64 = 4;

/// Bytes removed from each device since it was last synced.
static REMOVED: Mutex<BTreeMap<u64, u64>> = Mutex::new(BTreeMap::new());

/// Removes a file, and notes its size for [`free_bytes`].
pub(super) fn remove(path: &Path) -> io::Result<()> {
    // Held throughout, so that a core which finds the file gone also gets its space.
    let mut removed = REMOVED.lock().unwrap_or_else(PoisonError::into_inner);
    let about = fs::symlink_metadata(path)?;
    fs::remove_file(path)?;
    *removed.entry(about.dev()).or_default() += about.blocks() * 512;
    Ok(())
}

/// The size of the file system of `path`, if that keeps its files in memory. `path` need not exist.
pub fn size_in_memory(path: &Path) -> Option<u64> {
    let path = std::path::absolute(path).ok()?;
    let stat = path
        .ancestors()
        .find_map(|it| rustix::fs::statfs(it).ok())?;
    let bytes = stat.f_blocks.saturating_mul(stat.f_bsize as u64);
    let size = if bytes == 0 { u64::MAX } else { bytes };
    matches!(stat.f_type as u32, TMPFS | RAMFS).then_some(size)
}

/// What the files below `dir` take. One that is removed meanwhile does not count.
pub fn used_bytes(dir: &Path) -> u64 {
    let of = |entry: fs::DirEntry| match entry.metadata() {
        Ok(about) if about.is_dir() => used_bytes(&entry.path()),
        about => about.map_or(0, |about| about.blocks() * 512),
    };
    fs::read_dir(dir)
        .into_iter()
        .flatten()
        .flatten()
        .map(of)
        .sum()
}

/// Bytes available to this process in `dir`, and at most `memory_left` if its files are in memory.
pub(super) fn free_bytes(dir: &Path, memory_left: impl Fn() -> u64) -> io::Result<u64> {
    let free = available(dir)?.unwrap_or(u64::MAX);
    match rustix::fs::statfs(dir)?.f_type as u32 {
        TMPFS | RAMFS => Ok(free.min(memory_left())),
        XFS | BTRFS => {
            let dir_file = fs::File::open(dir)?;
            // Held during the sync, so that other cores wait for its effect.
            let mut removed = REMOVED.lock().unwrap_or_else(PoisonError::into_inner);
            let removed = removed.entry(dir_file.metadata()?.dev()).or_default();
            if *removed > free / SYNC_PARTS {
                // An error may be another program's. Those of our files come from their own syncs.
                let _ = rustix::fs::syncfs(&dir_file);
                *removed = 0;
            }
            Ok(available(dir)?.unwrap_or(free))
        }
        _ => Ok(free),
    }
}

/// `None` if the file system reports no size, as some memory-backed ones do.
fn available(dir: &Path) -> io::Result<Option<u64>> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok((stat.f_blocks > 0).then(|| stat.f_bavail.saturating_mul(stat.f_frsize)))
}
