//! The temporary work directory and its files, which are fully written and synced before timing
//! starts.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use engine::env::DirectBuf;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::progress::Stop;

/// Free space that a run leaves to the volume's other users.
pub const SPARE_BYTES: u64 = 256 << 20;

/// Write size for prefilling a file.
const FILL_BYTES: usize = 1 << 20;

/// A temporary directory on the disk under test, removed recursively on drop.
#[derive(Debug)]
pub struct WorkDir(tempfile::TempDir);

impl WorkDir {
    /// Creates a work directory inside `dir`.
    ///
    /// # Errors
    /// `dir` does not exist or is not writable.
    pub fn below(dir: &Path) -> io::Result<WorkDir> {
        let made = tempfile::Builder::new()
            .prefix("stoa-loadgen-")
            .tempdir_in(dir);
        // Strip the temporary path that `tempfile` adds to the error.
        let plain = |e: io::Error| io::Error::from(e.kind());
        made.map(WorkDir).map_err(plain)
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Returns a fully written and synced file and its size, creating it if necessary. A new file
    /// has `bytes` (a multiple of 1 MiB), or as many MiB as the disk takes within `limit`.
    ///
    /// # Errors
    /// The file cannot be written, or `Interrupted` if `stop` is set.
    pub fn written(
        &self,
        name: &str,
        bytes: u64,
        limit: Duration,
        stop: Stop,
    ) -> io::Result<(PathBuf, u64)> {
        let path = self.path().join(name);
        let file = open_direct_if_possible(&path)?;
        if file.metadata()?.len() == 0 {
            fill(&file, bytes, limit, stop)?;
            self.sync()?;
        }
        Ok((path, file.metadata()?.len().min(bytes)))
    }

    /// Fsyncs the directory, making file creations and removals durable.
    pub fn sync(&self) -> io::Result<()> {
        File::open(self.path())?.sync_all()
    }

    pub fn empty(&self, name: &str) -> io::Result<PathBuf> {
        let path = self.path().join(name);
        File::create(&path)?.sync_all()?;
        Ok(path)
    }

    pub fn forget(&self, name: &str) {
        // Any leftovers are removed with the directory.
        let _ = fs::remove_file(self.path().join(name));
    }
}

/// Writes `bytes` to `file`, or as many MiB as the disk takes within `limit`, and syncs it.
pub fn fill(file: &File, bytes: u64, limit: Duration, stop: Stop) -> io::Result<()> {
    let (piece, began) = (random(FILL_BYTES), Instant::now());
    for at in (0..bytes).step_by(FILL_BYTES) {
        if stop.is_set() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        file.write_all_at(&piece, at)?;
        if began.elapsed() >= limit {
            break;
        }
    }
    file.sync_all()
}

/// Prefixes an error's message with `path`.
pub fn named(path: &Path) -> impl Fn(io::Error) -> io::Error {
    move |error| io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

pub fn require_free(dir: &Path, bytes: u64) -> io::Result<()> {
    let free = free_bytes(dir)?;
    if free < bytes {
        let [free, needed] = [free, bytes].map(crate::report::number::bytes);
        let text = format!("{free} are free and {needed} are needed");
        return Err(io::Error::new(io::ErrorKind::StorageFull, text));
    }
    Ok(())
}

/// Opens a file with additional `open(2)` flags.
///
/// # Errors
/// Any open error; `InvalidInput` if the file system does not support direct I/O.
pub fn open(path: &Path, options: &mut OpenOptions, flags: i32) -> io::Result<File> {
    options.custom_flags(flags).open(path)
}

/// Opens or creates a file for writing, with `O_DIRECT` if the file system supports it.
pub fn open_direct_if_possible(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.write(true).create(true);
    match open(path, &mut options, libc::O_DIRECT) {
        Err(error) if error.kind() == io::ErrorKind::InvalidInput => open(path, &mut options, 0),
        opened => opened,
    }
}

/// Extends `file` to `bytes`, preallocating the space if the file system supports it.
pub fn reserve(file: &File, bytes: u64) -> io::Result<()> {
    match fallocate(file, FallocateFlags::empty(), 0, bytes) {
        // The same fallback as etcd's, needed on NFS for example.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => file.set_len(bytes),
        reserved => Ok(reserved?),
    }
}

/// A buffer of incompressible bytes, aligned for direct I/O.
pub fn random(len: usize) -> DirectBuf {
    let mut buf = DirectBuf::zeroed(len);
    rand::Rng::fill_bytes(&mut rand::rng(), &mut buf);
    buf
}

pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
}

#[cfg(test)]
mod tests;
