//! A memory cgroup without swap, for one process. Requires root.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{fs, io};

use super::process::status_of;

pub struct Cgroup {
    dir: PathBuf,
    files: Files,
}

struct Files {
    root: &'static str,
    limit: &'static str,
    usage: &'static str,
    swap: &'static str,
    events: &'static str,
}

const V1: Files = Files {
    root: "/sys/fs/cgroup/memory",
    limit: "memory.limit_in_bytes",
    usage: "memory.usage_in_bytes",
    swap: "memory.swappiness",
    events: "memory.oom_control",
};
const V2: Files = Files {
    root: "/sys/fs/cgroup",
    limit: "memory.max",
    usage: "memory.current",
    swap: "memory.swap.max",
    events: "memory.events",
};

impl Cgroup {
    pub fn new(limit_mib: u64) -> io::Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let files = if Path::new(V1.root).exists() { V1 } else { V2 };
        let dir =
            Path::new(files.root).join(format!("stoa-memory-{}-{number}", std::process::id()));
        fs::create_dir(&dir)?;
        // A kernel without swap has no such file.
        let _ = fs::write(dir.join(files.swap), "0");
        let group = Self { dir, files };
        group.set_limit(limit_mib)?;
        Ok(group)
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn set_limit(&self, mib: u64) -> io::Result<()> {
        fs::write(self.dir.join(self.files.limit), (mib << 20).to_string())
    }

    /// What counts toward the limit, with the files that the kernel caches for the group.
    pub fn charged_bytes(&self) -> Option<u64> {
        number_after(self.dir.join(self.files.usage), "")
    }

    /// `None` once the process has ended.
    pub fn pid(&self) -> Option<u64> {
        number_after(self.dir.join("cgroup.procs"), "")
    }

    /// How often the kernel has killed for lack of memory.
    pub fn kills(&self) -> u64 {
        number_after(self.dir.join(self.files.events), "oom_kill ").unwrap_or(0)
    }

    /// The process's `RssAnon`, which leaves out the executable.
    pub fn resident_bytes(&self) -> Option<u64> {
        Some(status_of(self.pid()?).ok()?.rssanon? << 10)
    }

    /// The rest of what it has resident.
    pub fn mapped_bytes(&self) -> Option<u64> {
        let status = status_of(self.pid()?).ok()?;
        Some((status.rssfile? + status.rssshmem?) << 10)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.dir);
    }
}

fn number_after(file: impl AsRef<Path>, label: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
    rest.split_whitespace().next()?.parse().ok()
}
