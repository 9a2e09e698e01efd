//! A cgroup that limits the CPU time of its processes. Requires root and cgroup v1.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::{fs, io};

const ROOT: &str = "/sys/fs/cgroup/cpu";

/// The kernel's default, which container runtimes keep.
const PERIOD_US: u32 = 100_000;

/// Has no limit at first, and is removed on drop.
pub struct CpuQuota(PathBuf);

impl CpuQuota {
    pub fn new() -> io::Result<Self> {
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let dir = Path::new(ROOT).join(format!("stoa-cpu-{}-{number}", std::process::id()));
        fs::create_dir(&dir)?;
        let quota = Self(dir);
        fs::write(quota.0.join("cpu.cfs_period_us"), PERIOD_US.to_string())?;
        Ok(quota)
    }

    pub fn dir(&self) -> &Path {
        &self.0
    }

    /// Allows 1/`parts` of one CPU.
    pub fn limit(&self, parts: u32) -> io::Result<()> {
        self.set((PERIOD_US / parts).into())
    }

    pub fn lift(&self) -> io::Result<()> {
        self.set(-1)
    }

    fn set(&self, quota_us: i64) -> io::Result<()> {
        fs::write(self.0.join("cpu.cfs_quota_us"), quota_us.to_string())
    }
}

impl Drop for CpuQuota {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
