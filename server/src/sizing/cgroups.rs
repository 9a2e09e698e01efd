//! Reads the memory limits of the cgroups that this process is in, and what those cgroups use.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use procfs::{FromRead as _, ProcessCGroup, ProcessCGroups};

/// The mounts are read once, since a host may have thousands.
static MOUNTS: LazyLock<Vec<Mount>> = LazyLock::new(|| mounts(Path::new("/")));

/// A cgroup that has a memory limit.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Limit {
    pub bytes: u64,
    /// The cgroup lies above the container, so what else it holds cannot be seen.
    pub is_hidden: bool,
    /// The cgroup, or the highest one that is visible below it.
    dir: PathBuf,
    version: Version,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Version {
    One,
    Two,
}

/// A hierarchy that may have the memory controller.
#[derive(Debug)]
struct Mount {
    dir: PathBuf,
    /// The cgroup at `dir`. In a container that is often the container's.
    root: PathBuf,
    version: Version,
}

/// The limits below `machine_bytes`. `None` if the cgroups cannot be read, as when descriptors have
/// run out.
pub(super) fn limits(machine_bytes: u64) -> Option<Vec<Limit>> {
    limits_of(&own()?, &MOUNTS, machine_bytes).ok()
}

/// The cgroups of this process, one in each hierarchy.
pub(super) fn own() -> Option<Vec<ProcessCGroup>> {
    Some(ProcessCGroups::from_file("/proc/self/cgroup").ok()?.0)
}

/// Cgroups from the text of `/proc/self/cgroup`.
#[cfg(test)]
pub(super) fn parsed(text: &str) -> Vec<ProcessCGroup> {
    ProcessCGroups::from_read(text.as_bytes()).unwrap().0
}

impl Limit {
    /// What the cgroup and those below it hold that the kernel cannot reclaim without swap.
    pub fn held_bytes(&self) -> io::Result<u64> {
        let names: &[&str] = match self.version {
            Version::One => &["total_rss", "total_shmem"],
            Version::Two => &[
                "anon",
                "shmem",
                "sock",
                "slab_unreclaimable",
                "kernel_stack",
                "pagetables",
            ],
        };
        let stat = read(&self.dir.join("memory.stat"))?;
        Ok(names.iter().filter_map(|name| field(&stat, name)).sum())
    }
}

/// The cgroup file systems that `/proc` below `root` lists, or else the usual ones.
fn mounts(root: &Path) -> Vec<Mount> {
    // A later mount hides an earlier one at the same place.
    let mut visible = BTreeMap::new();
    for mount in tuning::mounts::read(root) {
        let version = match mount.fs_type.as_str() {
            "cgroup2" => Version::Two,
            "cgroup" if mount.super_options.contains_key("memory") => Version::One,
            _ => continue,
        };
        let (dir, root) = (mount.mount_point, mount.root.into());
        visible.insert(dir.clone(), Mount { dir, root, version });
    }
    if visible.is_empty() {
        let usual = [
            ("/sys/fs/cgroup/memory", Version::One),
            ("/sys/fs/cgroup", Version::Two),
        ];
        return Vec::from(usual.map(|(dir, version)| Mount {
            dir: dir.into(),
            root: "/".into(),
            version,
        }));
    }
    visible.into_values().collect()
}

/// The limits of `groups` and of their ancestors.
fn limits_of(
    groups: &[ProcessCGroup],
    mounts: &[Mount],
    machine_bytes: u64,
) -> io::Result<Vec<Limit>> {
    let mut limits = Vec::new();
    for group in groups {
        let version = match &group.controllers[..] {
            // The unified hierarchy has no list of controllers.
            [] => Version::Two,
            names if names.iter().any(|it| it == "memory") => Version::One,
            _ => continue,
        };
        for mount in mounts.iter().filter(|it| it.version == version) {
            // A mount of another cgroup says nothing about this process.
            let Some(below) = mount.place_of(Path::new(&group.pathname)) else {
                continue;
            };
            for place in below.ancestors() {
                limits.extend(mount.limit_at(place)?.filter(|it| it.bytes < machine_bytes));
            }
        }
    }
    Ok(limits)
}

impl Mount {
    /// The path of `group` below the mount, as far as it is known.
    fn place_of<'a>(&self, group: &'a Path) -> Option<&'a Path> {
        // Outside a cgroup namespace, the mount's root is an ancestor at an unknown distance.
        let is_above = self
            .root
            .components()
            .skip(1)
            .all(|it| it.as_os_str() == "..");
        let below = group.strip_prefix(&self.root).ok();
        below.or(is_above.then_some(Path::new("")))
    }

    fn limit_at(&self, below: &Path) -> io::Result<Option<Limit>> {
        let dir = self.dir.join(below);
        // A file that says `max` gives no number.
        let number = |file: &str| read(&dir.join(file)).map(|it| it.trim().parse::<u64>().ok());
        let (own, mut above) = match self.version {
            // Above `memory.high` the kernel throttles the process almost to a halt.
            Version::Two => ([number("memory.max")?, number("memory.high")?], None),
            Version::One => ([number("memory.limit_in_bytes")?, None], None),
        };
        // Only the hierarchy's true root has `release_agent`, and no ancestor that is hidden.
        let is_top = self.version == Version::One && below.as_os_str().is_empty();
        if is_top && !dir.join("release_agent").exists() {
            above = field(
                &read(&dir.join("memory.stat"))?,
                "hierarchical_memory_limit",
            );
        }
        let own = own.into_iter().flatten().min();
        Ok(own.into_iter().chain(above).min().map(|bytes| Limit {
            bytes,
            is_hidden: own != Some(bytes),
            dir,
            version: self.version,
        }))
    }
}

/// The text of a cgroup's file. It is empty if there is no such file for this process. Any other
/// failure may pass, and says nothing about the limit.
fn read(file: &Path) -> io::Result<String> {
    fs::read_to_string(file).or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::PermissionDenied => Ok(String::new()),
        _ => Err(error),
    })
}

/// A number of `memory.stat`.
fn field(stat: &str, name: &str) -> Option<u64> {
    let value = stat
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    value?.parse().ok()
}

#[cfg(test)]
mod tests;
