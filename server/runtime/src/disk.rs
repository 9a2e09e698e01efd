//! The engine's disk, implemented with `O_DIRECT`. Durable writes use `O_DSYNC`, unless `durable`
//! chooses between that and write-then-sync at run time. `node::core_main` creates one disk per
//! core.
//!
//! Reads, writes and syncs go through the core's backend. Metadata operations (open, list,
//! rename, remove, mkdir, directory sync) are rare and run on the executor's helper thread. So does
//! close, which may have to free an unlinked file's blocks. File systems without direct I/O, such
//! as tmpfs on old kernels, or with sectors above 4 KiB, fall back to buffered I/O with the same
//! semantics.
//!
//! Operations that fail for lack of descriptors or memory are retried indefinitely (`errno`), since
//! that is not a disk fault. A failed sync is never retried.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;

use engine::env::{Disk, DiskBackend, DiskFile, IoFuture, OpenMode, none_if_missing};
use rustix::fs::{Mode, OFlags};

pub use self::alignment::fit_alignment;
pub(crate) use self::alignment::use_page_cache;
use self::descriptor::Descriptor;
use self::file::{DirectFile, OPERATION_BYTES};
use super::errno;
use super::errno::RetryDelay;
use super::task::run_blocking;

mod alignment;
mod depth;
mod descriptor;
mod durable;
mod file;
mod free_space;
mod queue;
pub mod syncs;

pub use free_space::{size_in_memory, used_bytes};

/// Maximum size of one write to a file that is synced later: pages, checkpoints, new log segments.
/// Devices serve requests in arrival order, so this bounds the delay of a latency-critical WAL
/// write queued behind one.
const BACKGROUND_WRITE_BYTES: usize = 256 << 10;

/// Access to the files under one directory, local to the core that opened it.
#[derive(Clone, Debug)]
pub struct DirectDisk {
    root: Arc<PathBuf>,
    /// A subdirectory that is stored on another disk, and the root there.
    mount: Option<(&'static str, Arc<PathBuf>)>,
    /// Selects the durable write method at run time. `None` always uses `O_DSYNC`.
    is_adaptive: bool,
    /// What the files may take now on a memory-backed file system.
    memory_bytes_max: fn() -> u64,
    /// Maximum size of one write to a file that is synced later.
    background_write_bytes: usize,
    copies_on_write: bool,
}

impl DirectDisk {
    /// Opens this core's disk at `root`.
    ///
    /// # Errors
    /// `root` does not exist or is not a directory.
    pub async fn open(root: &Path) -> io::Result<Self> {
        Self::open_with(root, None).await
    }

    /// Like [`DirectDisk::open`], but `mount` may name a subdirectory and another root to store it
    /// under, such as the WAL's own disk.
    ///
    /// # Errors
    /// Either path does not exist or is not a directory.
    pub async fn open_with(root: &Path, mount: Option<(&'static str, &Path)>) -> io::Result<Self> {
        let mut disk = Self::open_one(root).await?;
        if let Some((subdir, root)) = mount {
            disk.mount = Some((subdir, Self::open_one(root).await?.root));
        }
        Ok(disk)
    }

    async fn open_one(root: &Path) -> io::Result<Self> {
        let root = fs::canonicalize(root).map_err(|e| named(&root.to_string_lossy(), &e))?;
        if !root.is_dir() {
            let error = ErrorKind::NotADirectory.into();
            return Err(named(&root.to_string_lossy(), &error));
        }
        Ok(Self {
            root: Arc::new(root),
            mount: None,
            is_adaptive: false,
            memory_bytes_max: || u64::MAX,
            background_write_bytes: BACKGROUND_WRITE_BYTES,
            copies_on_write: false,
        })
    }

    /// Enables run-time selection of the faster durable write method: `O_DSYNC` or write-then-sync.
    #[must_use]
    pub fn with_adaptive_sync(mut self) -> Self {
        self.is_adaptive = true;
        self
    }

    /// Reports only what the files leave of `bytes` as free on a file system such as tmpfs, whose
    /// size does not reflect this process's memory limit.
    #[must_use]
    pub fn with_memory_limit(mut self, bytes: fn() -> u64) -> Self {
        self.memory_bytes_max = bytes;
        self
    }

    /// Replaces a symbolic link by a copy of its file before that is opened for writing. Handles
    /// that are open already keep reading the original.
    #[must_use]
    pub fn with_copy_on_write(mut self) -> Self {
        self.copies_on_write = true;
        self
    }

    /// The handle that the engine takes.
    pub fn shared(self) -> Disk {
        Rc::new(self)
    }

    /// Resolves a relative path, rejecting any that could escape the root.
    fn place(&self, path: &str) -> io::Result<PathBuf> {
        let inside = Path::new(path)
            .components()
            .all(|part| matches!(part, Component::Normal(_)));
        if !inside {
            let text = format!("{path}: not a relative path inside {}", self.root.display());
            return Err(io::Error::new(ErrorKind::InvalidInput, text));
        }
        Ok(self.base(path).join(path))
    }

    fn base(&self, path: &str) -> &Path {
        match &self.mount {
            Some((subdir, root)) if Path::new(path).starts_with(subdir) => root,
            _ => &self.root,
        }
    }

    /// The directories to fsync for `dir`. The root spans both disks.
    fn synced(&self, dir: &str) -> io::Result<Vec<PathBuf>> {
        let mut places = vec![self.place(dir)?];
        if let (Some((_, root)), true) = (&self.mount, dir.is_empty()) {
            places.push(root.to_path_buf());
        }
        Ok(places)
    }
}

/// Runs a blocking call on the executor's helper thread, retrying on transient errors. The thread
/// is released between attempts because it also closes files.
async fn blocking<T: Send + 'static>(
    path: String,
    call: impl Fn() -> io::Result<T> + Send + Sync + 'static,
) -> io::Result<T> {
    let call = Arc::new(call);
    let mut patience = RetryDelay::default();
    loop {
        let call = call.clone();
        match run_blocking(move || call()).await {
            Err(e) if errno::is_transient(&e) => patience.wait(&path, &e).await,
            done => return done.map_err(|e| named(&path, &e)),
        }
    }
}

/// Borrows a resolved path inside a retryable call. A resolution error is made non-retryable.
fn found(place: &io::Result<PathBuf>) -> io::Result<&Path> {
    place
        .as_ref()
        .map(PathBuf::as_path)
        .map_err(errno::final_error)
}

/// Opens a file for direct I/O, falling back to buffered I/O if unsupported.
fn open(place: &Path, mode: OpenMode) -> io::Result<OwnedFd> {
    let mut flags = OFlags::CLOEXEC;
    flags |= if mode.write || mode.create_new {
        OFlags::RDWR
    } else {
        OFlags::RDONLY
    };
    if mode.create_new {
        flags |= OFlags::CREATE | OFlags::EXCL;
    }
    if mode.durable_writes {
        flags |= OFlags::DSYNC;
    }
    let rights = Mode::RUSR | Mode::WUSR;
    if syncs::are_skipped() {
        return Ok(rustix::fs::open(place, flags, rights)?);
    }
    match rustix::fs::open(place, flags | OFlags::DIRECT, rights) {
        // An open that rejects `O_DIRECT` may still have created the file.
        Err(rustix::io::Errno::INVAL) => {
            let made = flags.difference(OFlags::CREATE | OFlags::EXCL);
            let again = if place.exists() { made } else { flags };
            Ok(rustix::fs::open(place, again, rights)?)
        }
        opened => {
            let opened = opened?;
            fit_alignment(&opened)?;
            Ok(opened)
        }
    }
}

fn copy_if_link(place: &Path) -> io::Result<()> {
    if !none_if_missing(place.symlink_metadata())?.is_some_and(|it| it.is_symlink()) {
        return Ok(());
    }
    let copy = place.with_added_extension("copy");
    let mut options = fs::File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    io::copy(&mut fs::File::open(place)?, &mut options.open(&copy)?)?;
    fs::rename(copy, place)
}

/// Adds the path and any operator hint to an error message.
fn named(path: &str, error: &io::Error) -> io::Error {
    let advice = errno::advice(error);
    io::Error::new(error.kind(), format!("{path}: {error}{advice}"))
}

impl DiskBackend for DirectDisk {
    fn with_large_writes(&self) -> Disk {
        Rc::new(Self {
            background_write_bytes: OPERATION_BYTES,
            ..self.clone()
        })
    }

    fn open(&self, path: &str, mut mode: OpenMode) -> IoFuture<DiskFile> {
        let place = self.place(path);
        let path: Rc<str> = path.into();
        let write_bytes = match mode.durable_writes {
            true => OPERATION_BYTES,
            false => self.background_write_bytes,
        };
        mode.durable_writes &= !syncs::are_skipped();
        let is_adaptive = self.is_adaptive && mode.durable_writes;
        mode.durable_writes &= !is_adaptive;
        let copies = self.copies_on_write && mode.write;
        let open = move || {
            let place = found(&place)?;
            if copies {
                copy_if_link(place)?;
            }
            open(place, mode)
        };
        Box::pin(async move {
            let opened = blocking(path.to_string(), open).await?;
            let fd = Descriptor::new(opened, &path, is_adaptive).await?;
            Ok(Rc::new(DirectFile::new(fd, path, is_adaptive, write_bytes)) as DiskFile)
        })
    }

    fn list(&self, dir: &str) -> IoFuture<Vec<String>> {
        let place = self.place(dir);
        Box::pin(blocking(dir.to_string(), move || {
            let mut names = Vec::new();
            for entry in fs::read_dir(found(&place)?)? {
                let name = entry?.file_name();
                let name = name.into_string().map_err(|name| {
                    io::Error::new(ErrorKind::InvalidData, format!("{name:?} is not UTF-8"))
                })?;
                names.push(name);
            }
            names.sort_unstable();
            Ok(names)
        }))
    }

    fn remove(&self, path: &str) -> IoFuture<()> {
        let place = self.place(path);
        Box::pin(blocking(path.to_string(), move || {
            free_space::remove(found(&place)?)
        }))
    }

    fn rename(&self, from: &str, to: &str) -> IoFuture<()> {
        let (old, new) = (self.place(from), self.place(to));
        Box::pin(blocking(format!("{from} -> {to}"), move || {
            fs::rename(found(&old)?, found(&new)?)
        }))
    }

    fn make_dir(&self, dir: &str) -> IoFuture<()> {
        let place = self.place(dir);
        // Owner-only regardless of the umask, as in etcd.
        Box::pin(blocking(dir.to_string(), move || {
            let mut builder = fs::DirBuilder::new();
            builder.recursive(true).mode(0o700).create(found(&place)?)
        }))
    }

    fn sync_dir(&self, dir: &str) -> IoFuture<()> {
        let places = self.synced(dir);
        Box::pin(blocking(dir.to_string(), move || {
            let places = places.as_ref().map_err(errno::final_error)?;
            places.iter().try_for_each(|place| {
                let synced = syncs::sync_all(&fs::File::open(place)?);
                synced.map_err(|e| errno::final_error(&e))
            })
        }))
    }

    fn sync_dir_waiting(&self, dir: &str) -> IoFuture<()> {
        let (disk, dir) = (self.clone(), dir.to_owned());
        Box::pin(async move {
            let mut patience = RetryDelay::default();
            loop {
                // Unlike file data, a directory's changes are not dropped when space is lacking.
                match disk.sync_dir(&dir).await {
                    Err(e) if errno::is_no_space(&e) => patience.wait(&dir, &e).await,
                    synced => return synced,
                }
            }
        })
    }

    fn free_bytes(&self, dir: &str) -> IoFuture<u64> {
        let root = self.base(dir).to_path_buf();
        let most = self.memory_bytes_max;
        let roots = [
            Some(self.root.clone()),
            self.mount.clone().map(|(_, root)| root),
        ];
        Box::pin(blocking(dir.to_string(), move || {
            free_space::free_bytes(&root, || {
                let in_memory = roots
                    .iter()
                    .flatten()
                    .filter(|it| size_in_memory(it).is_some());
                most().saturating_sub(in_memory.map(|it| free_space::used_bytes(it)).sum())
            })
        }))
    }

    fn same_filesystem(&self, one: &str, other: &str) -> IoFuture<bool> {
        let [one_root, other_root] = [one, other].map(|dir| self.base(dir).to_path_buf());
        Box::pin(blocking(format!("{one}, {other}"), move || {
            Ok(fs::metadata(&one_root)?.dev() == fs::metadata(&other_root)?.dev())
        }))
    }
}

#[cfg(test)]
mod tests;
