//! Dedicated volumes: a small tmpfs for disk-full tests, and a loop device that can be throttled
//! separately or frozen. Mounting requires root.

use std::fs::File;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::os::unix::fs::symlink;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::limit::Deadline;
use crate::process::done;

/// A mounted volume. Unmounted when this is dropped.
pub struct Volume(tempfile::TempDir);

impl Volume {
    /// Mounts a tmpfs of `mib` MiB.
    pub fn mount(mib: u64) -> io::Result<Self> {
        let dir = tempfile::Builder::new().prefix("stoa-volume-").tempdir()?;
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={mib}m"), "none"]);
        done(mount.arg(dir.path()))
            .map_err(|why| io::Error::other(format!("mounting a tmpfs needs root: {why}")))?;
        Ok(Self(dir))
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Changes its size to `mib` MiB.
    pub fn resize(&self, mib: u64) -> io::Result<()> {
        let options = format!("remount,size={mib}m");
        done(
            Command::new("mount")
                .args(["-o", &options])
                .arg(self.path()),
        )
    }

    /// Bytes free on it.
    pub fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(self.path())?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Allocates a ballast file until at most `left` bytes are free, retrying if it races with
    /// other writers. Returns the file's path.
    pub fn fill(&self, left: u64) -> io::Result<PathBuf> {
        let path = self.path().join("ballast");
        let file = File::create(&path)?;
        let (mut end, deadline) = (0, Deadline::start());
        while let Some(more) = self.free_bytes()?.checked_sub(left)
            && more > 0
        {
            deadline.check();
            let flags = rustix::fs::FallocateFlags::empty();
            if rustix::fs::fallocate(&file, flags, end, more).is_ok() {
                end += more;
            }
        }
        Ok(path)
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        unmount(self.path());
    }
}

/// A mounted loop device, unmounted on drop.
pub struct LoopDisk(tempfile::TempDir);

impl LoopDisk {
    /// Creates and mounts an ext4 image of `mib` MiB under `dir`.
    pub fn mount(dir: &Path, mib: u64) -> io::Result<Self> {
        let disk = Self::mount_as(dir, mib, "ext4", 512)?;
        std::fs::remove_dir(disk.path().join("lost+found"))?;
        Ok(disk)
    }

    /// Like [`LoopDisk::mount`], with this type of file system and sector size.
    pub fn mount_as(
        dir: &Path,
        mib: u64,
        file_system: &str,
        sector_bytes: u32,
    ) -> io::Result<Self> {
        let home = tempfile::Builder::new()
            .prefix("stoa-disk-")
            .tempdir_in(dir)?;
        let image = home.path().join("image");
        File::create(&image)?.set_len(mib << 20)?;
        let disk = Self(home);
        std::fs::create_dir(disk.path())?;
        let mut losetup = Command::new("losetup");
        losetup.args(["--find", "--show", &format!("--sector-size={sector_bytes}")]);
        let attached = losetup.arg(&image).output()?;
        if !attached.status.success() {
            let why = String::from_utf8_lossy(&attached.stderr);
            return Err(io::Error::other(format!("loop devices need root: {why}")));
        }
        let device = String::from_utf8_lossy(&attached.stdout);
        let device = device.trim();
        let mut mkfs = Command::new(format!("mkfs.{file_system}"));
        if sector_bytes > 4096 {
            mkfs.args(["-b", &format!("size={sector_bytes}")]);
        }
        let mounted = done(mkfs.args(["-q", device]))
            .and_then(|()| done(Command::new("mount").arg(device).arg(disk.path())));
        // A mounted device is detached when it is unmounted.
        done(Command::new("losetup").args(["--detach", device]))?;
        mounted?;
        Ok(disk)
    }

    /// Where it is mounted.
    pub fn path(&self) -> PathBuf {
        self.0.path().join("disk")
    }

    /// Moves the files of `dir` to this disk and replaces `dir` with a symlink.
    pub fn take(&self, dir: &Path) -> io::Result<()> {
        for file in std::fs::read_dir(dir)? {
            let file = file?;
            std::fs::copy(file.path(), self.path().join(file.file_name()))?;
        }
        std::fs::remove_dir_all(dir)?;
        symlink(self.path(), dir)
    }

    /// Makes every write to this disk hang until the result is dropped.
    pub fn freeze(&self) -> io::Result<Frozen<'_>> {
        // A process that waits for a frozen disk cannot be killed. So a shell thaws it when its
        // input ends, which it also does if this process is killed or interrupted.
        let script = r#"fsfreeze -f "$0" || exit; trap '' PIPE; echo; read -r _; fsfreeze -u "$0""#;
        let mut shell = Command::new("sh");
        shell.args(["-c", script]).arg(self.path()).process_group(0);
        let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut output = shell.stdout.take().expect("it is piped");
        let frozen = Frozen(shell, PhantomData);
        match output.read(&mut [0])? {
            0 => Err(io::Error::other("fsfreeze of util-linux failed")),
            _ => Ok(frozen),
        }
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        unmount(&self.path());
    }
}

/// Thaws a [`LoopDisk`] on drop. Drop it before the servers that use the disk.
pub struct Frozen<'a>(Child, PhantomData<&'a LoopDisk>);

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        // This closes the shell's input first.
        let _ = self.0.wait();
    }
}

/// Unmounts lazily: a server that was just killed may still hold a file open.
fn unmount(path: &Path) {
    let _ = Command::new("umount").arg("-l").arg(path).status();
}
