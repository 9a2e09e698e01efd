//! Determines the usable memory from physical RAM, cgroup limits, and what other processes use.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::LazyLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use procfs::process::StatM;
use procfs::{Current as _, FromRead as _, Meminfo};
use runtime::disk::{size_in_memory, used_bytes};

use super::cgroups;

/// 1/N of a limit is for what the kernel holds for this process, and for the time between readings.
/// The ledger leaves more than that unused.
const OWN_KERNEL_PARTS: u64 = 64;

/// The page cache may always take 1/N of a limit whose other users cannot be seen.
const HIDDEN_LIMIT_PARTS: u64 = 8;

/// `/proc/self/statm`, which stays open since descriptors may run out.
static STATM: LazyLock<Option<File>> = LazyLock::new(|| File::open("/proc/self/statm").ok());

/// The size of the memory-backed file system that this process fills, or 0.
static FILE_SYSTEM_BYTES: AtomicU64 = AtomicU64::new(0);

/// The least of the limits when they could last be read, or 0.
static LAST_TOTAL_BYTES: AtomicU64 = AtomicU64::new(0);

/// The memory for everything but files, if no other process takes any of it.
pub fn usable() -> u64 {
    without_files(total())
}

/// What other processes leave of [`usable`] now.
pub fn available() -> u64 {
    Budget::read().map_or_else(usable, |it| it.usable - it.others)
}

/// Bytes that the kernel has given this process, without mapped files.
pub fn resident() -> u64 {
    let pages = || {
        let mut line = [0; 128];
        let len = STATM.as_ref()?.read_at(&mut line, 0).ok()?;
        let pages = StatM::from_read(&line[..len]).ok()?;
        pages.resident.checked_sub(pages.shared)
    };
    pages().unwrap_or(0) * rustix::param::page_size() as u64
}

/// The memory of this process at one moment.
#[derive(Clone, Copy)]
pub struct Budget {
    /// See [`usable`].
    pub usable: u64,
    /// The part of `usable` that is lost to other processes under the same limits.
    pub others: u64,
    pub host: Option<Host>,
}

impl Budget {
    /// `None` if the cgroups cannot be read, as when descriptors have run out.
    pub fn read() -> Option<Self> {
        let limits = cgroups::limits(machine())?;
        let total = least(&limits);
        let (usable, mut left) = (without_files(total), total);
        for limit in &limits {
            let before = resident();
            let held = limit.held_bytes().ok()?;
            let own = before.max(resident()) + (total - usable) + total / OWN_KERNEL_PARTS;
            left = left.min(limit.bytes.saturating_sub(held.saturating_sub(own)));
        }
        Some(Self {
            usable,
            others: (total - left).min(usable),
            host: Host::read(&limits),
        })
    }
}

/// What files on tmpfs may take. The kernel charges them to the process that writes them.
pub fn for_files() -> u64 {
    total() / 2
}

/// From now on leaves memory to the files in `dir` and `wal`, if they are on tmpfs.
pub fn share_with_store(dir: &Path, wal: Option<&Path>) {
    let sizes = [dir].into_iter().chain(wal).filter_map(size_in_memory);
    FILE_SYSTEM_BYTES.store(sizes.fold(0, u64::saturating_add), Relaxed);
}

/// How large a file may grow before it takes too much of the memory.
#[derive(Clone, Copy)]
pub struct FileLimit(u64);

impl FileLimit {
    /// For a file at or in `path`.
    pub fn at(path: &Path) -> Self {
        Self(size_in_memory(path).map_or(u64::MAX, |_| for_files()))
    }

    /// For what is added to `dir`, whose files are all of this process.
    pub fn left_in(dir: &Path) -> Self {
        Self(size_in_memory(dir).map_or(u64::MAX, |_| for_files().saturating_sub(used_bytes(dir))))
    }

    /// # Errors
    /// `StorageFull` if a file of `bytes` is too large.
    pub fn check(self, bytes: u64) -> io::Result<()> {
        if bytes <= self.0 {
            return Ok(());
        }
        let text = format!(
            "this file system is in memory, of which files may take {} MiB; use a disk",
            for_files() >> 20
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }
}

/// What this process shares with processes that no cgroup's figures show, in bytes.
#[derive(Clone, Copy)]
pub struct Host {
    /// The machine's memory, or the least limit.
    pub total: u64,
    /// What is sure to be left.
    pub available: u64,
    /// What the page cache may take even so, since `available` may be far too low.
    pub assured: u64,
}

impl Host {
    fn read(limits: &[cgroups::Limit]) -> Option<Self> {
        let available = Meminfo::current().ok()?.mem_available?;
        // Any process of the machine may be under a hidden limit.
        let hidden = limits.iter().filter(|it| it.is_hidden).map(|it| it.bytes);
        let (hidden, used) = (hidden.min(), machine().saturating_sub(available));
        Some(Self {
            total: least(limits),
            available: hidden.map_or(available, |it| it.saturating_sub(used)),
            assured: hidden.map_or(0, |_| least(limits) / HIDDEN_LIMIT_PARTS),
        })
    }
}

fn without_files(total: u64) -> u64 {
    total - FILE_SYSTEM_BYTES.load(Relaxed).min(total / 2)
}

fn total() -> u64 {
    if let Some(limits) = cgroups::limits(machine()) {
        LAST_TOTAL_BYTES.store(least(&limits), Relaxed);
    }
    match LAST_TOTAL_BYTES.load(Relaxed) {
        0 => machine(),
        bytes => bytes,
    }
}

fn least(limits: &[cgroups::Limit]) -> u64 {
    limits.iter().map(|it| it.bytes).fold(machine(), u64::min)
}

fn machine() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram.saturating_mul(u64::from(info.mem_unit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_has_memory_and_uses_some_of_it() {
        assert!((1 << 16..usable()).contains(&resident()));
    }
}
