//! Determines the usable memory from physical RAM and cgroup limits.

use std::fs;
use std::io;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use runtime::disk::{size_in_memory, used_bytes};

const GROUPS: &str = "/sys/fs/cgroup";

/// The size of the memory-backed file system that this process fills, or 0.
static FILE_SYSTEM_BYTES: AtomicU64 = AtomicU64::new(0);

/// The memory for everything but files.
pub fn usable() -> u64 {
    try_usable().unwrap_or_else(|| without_files(machine()))
}

/// `None` if the cgroups cannot be read, as when descriptors have run out.
pub fn try_usable() -> Option<u64> {
    total().map(without_files)
}

/// What files on tmpfs may take. The kernel charges them to the process that writes them.
pub fn for_files() -> u64 {
    total().unwrap_or_else(machine) / 2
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

/// The machine's memory, in bytes.
#[derive(Clone, Copy)]
pub struct Host {
    pub total: u64,
    pub available: u64,
}

impl Host {
    /// `None` if a limit sets memory aside for this process.
    pub fn if_shared() -> Option<Self> {
        let total = total().filter(|it| *it == machine())?;
        let info = fs::read_to_string("/proc/meminfo").ok()?;
        let line = info
            .lines()
            .find_map(|it| it.strip_prefix("MemAvailable:"))?;
        let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
        Some(Self {
            total,
            available: kib << 10,
        })
    }
}

fn without_files(total: u64) -> u64 {
    total - FILE_SYSTEM_BYTES.load(Relaxed).min(total / 2)
}

fn total() -> Option<u64> {
    let groups = fs::read_to_string("/proc/self/cgroup").ok()?;
    Some(machine().min(limit(&groups, Path::new(GROUPS))))
}

fn machine() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram.saturating_mul(u64::from(info.mem_unit))
}

/// The lowest limit among the cgroups in `/proc/self/cgroup` and their ancestors, or `u64::MAX`. In
/// a container the listed path is often the host's and does not exist; the mounted root then holds
/// the container's limit.
fn limit(groups: &str, root: &Path) -> u64 {
    let lowest = groups.lines().filter_map(|line| {
        let mut fields = line.splitn(3, ':').skip(1);
        let (controllers, path) = (fields.next()?, fields.next()?);
        // The unified hierarchy has no list of controllers.
        let (mount, files) = match controllers {
            // Above `memory.high` the kernel throttles the process almost to a halt.
            "" => (root.to_path_buf(), &["memory.max", "memory.high"][..]),
            _ if controllers.split(',').any(|name| name == "memory") => {
                (root.join("memory"), &["memory.limit_in_bytes"][..])
            }
            _ => return None,
        };
        let group = mount.join(path.trim_start_matches('/'));
        let above = group.ancestors().take_while(|dir| dir.starts_with(&mount));
        let limits = above.flat_map(|dir| files.iter().map(|file| dir.join(file)));
        limits.filter_map(|file| number(&file)).min()
    });
    lowest.min().unwrap_or(u64::MAX)
}

/// Reads a number from a file. `None` if the file contains `max` or does not exist.
fn number(file: &Path) -> Option<u64> {
    fs::read_to_string(file).ok()?.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    fn made(files: &[(&str, &str)]) -> tempfile::TempDir {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        root
    }

    #[test]
    fn lowest_cgroup_limit_applies() {
        let root = made(&[
            ("system.slice/memory.max", "4000\n"),
            ("system.slice/stoa.service/memory.max", "max\n"),
            ("memory/a/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/memory.limit_in_bytes", "5000\n"),
        ]);
        let of = |groups: &str| limit(groups, root.path());
        assert_eq!(of("0::/system.slice/stoa.service\n"), 4000);
        assert_eq!(of("4:cpu:/x\n3:memory:/a\n"), 5000);
        assert_eq!(of("3:memory,cpu:/a\n0::/system.slice/stoa.service\n"), 4000);
        assert_eq!(of("0::/other.slice\n"), u64::MAX);
        assert_eq!(of("nonsense"), u64::MAX);
    }

    #[test]
    fn memory_high_is_a_limit() {
        let root = made(&[
            ("a/memory.high", "2000\n"),
            ("a/b/memory.max", "3000\n"),
            ("a/b/memory.high", "max\n"),
        ]);
        assert_eq!(limit("0::/a/b\n", root.path()), 2000);
    }

    #[test]
    fn parent_limit_applies_without_controller() {
        let root = made(&[("a/memory.max", "2000\n"), ("a/b/cgroup.procs", "")]);
        assert_eq!(limit("0::/a/b\n", root.path()), 2000);
    }

    #[test]
    fn container_limit_is_read_at_cgroup_root() {
        let root = made(&[("memory.max", "3000\n")]);
        assert_eq!(limit("0::/docker/abc\n", root.path()), 3000);
    }

    #[test]
    fn usable_memory_is_nonzero() {
        assert!(usable() > 1 << 20);
    }
}
