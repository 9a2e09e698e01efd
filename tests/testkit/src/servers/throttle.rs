//! Simulates a slow disk by limiting a process's IOPS on the device behind a directory.
//! Requires root.
//!
//! Uses `blkio.throttle.*_iops_device` with cgroup v1 and `io.max` with v2.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::{Duration, Instant};
use std::{fs, io};

use procfs::FromRead as _;
use procfs::process::MountInfos;

/// How long to wait for the cgroup to empty before leaking it.
const LEAVE_LIMIT: Duration = Duration::from_secs(5);

/// A cgroup with an IOPS limit, removed on drop.
#[derive(Debug)]
pub struct Throttle {
    group: PathBuf,
    /// The disk, as `major:minor`.
    device: String,
    version: u8,
    /// Keeps the controller mounted, if we mounted it.
    _mounted: Option<Arc<Mounted>>,
}

/// A controller that we mounted; unmounted when its last throttle is dropped.
#[derive(Debug)]
struct Mounted(PathBuf);

const MOUNT_PREFIX: &str = "stoa-blkio-";

static MOUNTED: Mutex<Weak<Mounted>> = Mutex::new(Weak::new());

impl Throttle {
    /// Allows at most `writes` per second to the device behind `dir`.
    pub fn new(dir: &Path, writes: u32) -> Result<Throttle, String> {
        if !rustix::process::geteuid().is_root() {
            return Err("throttling a disk needs root".to_owned());
        }
        let device =
            device(dir).map_err(|e| format!("no block device behind {}: {e}", dir.display()))?;
        let failed = |e: io::Error| format!("throttling {device}: {e}");
        let (root, version, mounted) = controller().map_err(failed)?;
        static NUMBER: AtomicU32 = AtomicU32::new(0);
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let group = root.join(format!("stoa-throttle-{}-{number}", std::process::id()));
        fs::create_dir(&group).map_err(failed)?;
        let throttle = Throttle {
            group,
            device: device.clone(),
            version,
            _mounted: mounted,
        };
        let limited = throttle.limit("write_iops", "wiops", writes.into());
        limited.map_err(failed)?;
        Ok(throttle)
    }

    /// Allows at most `iops` reads and as many writes per second to the device behind `dir`.
    pub fn of_both(dir: &Path, iops: u32) -> Result<Throttle, String> {
        let throttle = Throttle::new(dir, iops)?;
        let limited = throttle.limit("read_iops", "riops", iops.into());
        limited.map_err(|e| format!("throttling {}: {e}", throttle.device))?;
        Ok(throttle)
    }

    /// Also limits the bytes that are read and written per second. A new limit applies at once to
    /// the I/Os that wait.
    pub fn limit_bytes(&self, read: u64, written: u64) -> io::Result<()> {
        self.limit("read_bps", "rbps", read)?;
        self.limit("write_bps", "wbps", written)
    }

    /// Returns the bytes that the cgroup has read from the disk since its creation.
    pub fn read_bytes(&self) -> io::Result<u64> {
        self.count("io_service_bytes", "Read ", "rbytes=")
    }

    /// Returns the disk reads that the cgroup has issued since its creation.
    pub fn reads(&self) -> io::Result<u64> {
        self.count("io_serviced", "Read ", "rios=")
    }

    /// Returns the disk writes that the cgroup has issued since its creation.
    pub fn writes(&self) -> io::Result<u64> {
        self.count("io_serviced", "Write ", "wios=")
    }

    fn limit(&self, name_v1: &str, name_v2: &str, rate: u64) -> io::Result<()> {
        let (file, limit) = match self.version {
            1 => (format!("blkio.throttle.{name_v1}_device"), rate.to_string()),
            _ => ("io.max".to_owned(), format!("{name_v2}={rate}")),
        };
        fs::write(self.group.join(file), format!("{} {limit}", self.device))
    }

    fn count(&self, file_v1: &str, name_v1: &str, name_v2: &str) -> io::Result<u64> {
        let (file, name) = match self.version {
            1 => (format!("blkio.throttle.{file_v1}"), name_v1),
            _ => ("io.stat".to_owned(), name_v2),
        };
        let text = fs::read_to_string(self.group.join(file))?;
        // A device without I/O has no line.
        let mut told = text
            .lines()
            .filter_map(|line| line.strip_prefix(&self.device));
        let number = told.find_map(|rest| {
            let (_, number) = rest.split_once(name)?;
            number.split_whitespace().next()?.parse().ok()
        });
        Ok(number.unwrap_or(0))
    }

    /// The cgroup's directory, for [`crate::target::Target::confine`].
    pub fn group(&self) -> &Path {
        &self.group
    }

    /// Moves the process into the cgroup.
    pub fn slow(&self, pid: u32) -> io::Result<()> {
        fs::write(self.group.join("cgroup.procs"), pid.to_string())
    }

    /// Moves the process out of the cgroup.
    pub fn release(&self, pid: u32) -> io::Result<()> {
        let root = self.group.parent().unwrap_or(&self.group);
        fs::write(root.join("cgroup.procs"), pid.to_string())
    }

    /// Returns a command that runs `program` in the cgroup.
    pub fn command(&self, program: &Path) -> Command {
        in_cgroup(&self.group, program)
    }
}

impl Drop for Throttle {
    fn drop(&mut self) {
        let begin = Instant::now();
        while fs::remove_dir(&self.group).is_err() && begin.elapsed() < LEAVE_LIMIT {
            std::thread::yield_now();
        }
    }
}

impl Drop for Mounted {
    fn drop(&mut self) {
        // Prevents a concurrent mount at the same path.
        let _last = MOUNTED.lock().unwrap_or_else(PoisonError::into_inner);
        // A directory that stays mounted does no harm.
        let _ = Command::new("umount").arg(&self.0).status();
        let _ = fs::remove_dir(&self.0);
    }
}

/// Number of the whole disk behind `dir`, as `major:minor`.
fn device(dir: &Path) -> io::Result<String> {
    let number = fs::metadata(dir)?.dev();
    let (major, minor) = (rustix::fs::major(number), rustix::fs::minor(number));
    let place = fs::canonicalize(format!("/sys/dev/block/{major}:{minor}"))?;
    let disk = match place.join("partition").exists() {
        true => place.join("../dev"),
        false => place.join("dev"),
    };
    Ok(fs::read_to_string(disk)?.trim().to_owned())
}

/// A command that runs `program` in the cgroup with the directory `group`.
pub fn in_cgroup(group: &Path, program: &Path) -> Command {
    let mut command = Command::new("sh");
    // The shell joins the cgroup and execs the program.
    command.args(["-c", "echo $$ > \"$0\" && exec \"$@\""]);
    command.arg(group.join("cgroup.procs")).arg(program);
    command
}

/// Returns the controller's root, the cgroup version and a guard if we mounted it.
fn controller() -> io::Result<(PathBuf, u8, Option<Arc<Mounted>>)> {
    let mut last = MOUNTED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(mounted) = last.upgrade() {
        return Ok((mounted.0.clone(), 1, Some(mounted)));
    }
    let mounts = MountInfos::from_file("/proc/self/mountinfo").map_err(io::Error::other)?;
    let mounted = |kind: &str, option: &str| {
        let found = mounts.iter().find(|it| {
            // Another test's process may unmount its own at any time.
            let lasts = !it.mount_point.to_string_lossy().contains(MOUNT_PREFIX);
            let has_option = option.is_empty() || it.super_options.contains_key(option);
            lasts && it.fs_type == kind && has_option
        });
        found.map(|it| it.mount_point.clone())
    };
    if let Some(root) = mounted("cgroup", "blkio") {
        return Ok((root, 1, None));
    }
    let unified = mounted("cgroup2", "");
    let has_io = |root: &PathBuf| {
        let names = fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default();
        names.split_whitespace().any(|name| name == "io")
    };
    if let Some(root) = unified.filter(has_io) {
        fs::write(root.join("cgroup.subtree_control"), "+io")?;
        return Ok((root, 2, None));
    }
    let place = std::env::temp_dir().join(format!("{MOUNT_PREFIX}{}", std::process::id()));
    fs::create_dir_all(&place)?;
    let mount = Command::new("mount")
        .args(["-t", "cgroup", "-o", "blkio", "none"])
        .arg(&place)
        .output()?;
    if !mount.status.success() {
        fs::remove_dir(&place)?;
        let said = String::from_utf8_lossy(&mount.stderr).trim().to_owned();
        return Err(io::Error::other(format!(
            "the kernel has no blkio controller: {said}"
        )));
    }
    let mounted = Arc::new(Mounted(place.clone()));
    *last = Arc::downgrade(&mounted);
    Ok((place, 1, Some(mounted)))
}
