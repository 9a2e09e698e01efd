//! Creates and exclusively locks the data directory. Boot does this before any other disk access.
//!
//! The directory itself is locked, and also a regular file, because only a lock on such a file
//! reaches an NFS server. That file is `KEPT`, inside `member`: a leftover at the top level would
//! make `etcdutl snapshot restore` reject a directory whose `member` was moved away. While `member`
//! may still be missing or etcd's, [`NAME`] stands in for it.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rustix::fs::{Access, FlockOperation, access, flock};

use super::Exit;

/// The lock file at the top level. Builds of format 1 lock only this, and write their PID to it.
pub const NAME: &str = "LOCK";

/// The lock file of a data directory that has a store.
const KEPT: &str = "member/stoa.lock";

/// Locks a directory until dropped or the process exits.
#[derive(Debug)]
pub struct DataDirLock {
    dir: PathBuf,
    _dir: File,
    top: Option<File>,
    kept: Option<File>,
    /// [`NAME`] was created for this lock and is removed with it.
    is_temporary: bool,
}

/// The locks of a node.
#[derive(Debug)]
pub struct Locks {
    data: DataDirLock,
    wal: Option<DataDirLock>,
}

impl Locks {
    /// Locks the data directory and the separate WAL directory, if any.
    pub fn take(data: &Path, wal: Option<&Path>) -> Result<Self, Exit> {
        Ok(Self {
            data: take(data, PATIENCE)?,
            wal: wal.map(|wal| take(wal, PATIENCE)).transpose()?,
        })
    }

    /// Leaves the lock files in their lasting places. Call it once `member` holds the store.
    pub fn keep(&mut self) -> Result<(), Exit> {
        self.wal.iter_mut().for_each(|wal| wal.is_temporary = false);
        let lock = &mut self.data;
        let (top, kept) = (lock.dir.join(NAME), lock.dir.join(KEPT));
        if !lock.kept.as_ref().is_some_and(|file| is_at(file, &kept)) {
            lock.kept = take_file(&lock.dir, &kept, PATIENCE)?;
        }
        let Some(file) = lock.top.take_if(|_| lock.kept.is_some()) else {
            return Ok(());
        };
        lock.is_temporary = false;
        fs::remove_file(&top).map_err(|error| unusable(&lock.dir, &error))?;
        // A build of format 1 has run here. It does not look into `member` and would serve an empty
        // store, but it cannot start with a directory in place of its lock file.
        if file.metadata().is_ok_and(|about| about.len() > 0) {
            let _ = fs::DirBuilder::new().mode(0o700).create(&top);
        }
        Ok(())
    }
}

impl Drop for DataDirLock {
    fn drop(&mut self) {
        let path = self.dir.join(NAME);
        if self.is_temporary && self.top.as_ref().is_some_and(|file| is_at(file, &path)) {
            let _ = fs::remove_file(path);
        }
    }
}

/// How long to wait for the lock. A killed process holds it until the kernel has freed its memory,
/// and a supervisor may start the next process before then.
pub const PATIENCE: Duration = Duration::from_secs(10);

const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Creates `dir` if necessary (mode 0700, as etcd does) and locks it, waiting up to `patience` for
/// another process to release it.
pub fn take(dir: &Path, patience: Duration) -> Result<DataDirLock, Exit> {
    let failed = |error: io::Error| unusable(dir, &error);
    let mut made = fs::DirBuilder::new();
    made.recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(failed)?;
    warn_of_others(dir);
    access(dir, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| failed(error.into()))?;
    let mut lock = DataDirLock {
        dir: dir.to_owned(),
        _dir: locked(dir, File::open(dir).map_err(failed)?, patience)?,
        top: None,
        kept: None,
        is_temporary: false,
    };
    let (top, kept) = (dir.join(NAME), dir.join(KEPT));
    if !dir.join("member").exists() {
        // The directory that `Locks::keep` left has no store to protect.
        let _ = fs::remove_dir(&top);
    }
    if top.is_file() || !top.exists() && !kept.exists() {
        lock.is_temporary = !top.exists();
        lock.top = take_file(dir, &top, patience)?;
    }
    if kept.exists() {
        lock.kept = take_file(dir, &kept, patience)?;
    }
    Ok(lock)
}

/// Keeps nodes out of `dir` until the files are closed, without creating or writing anything.
pub fn share(dir: &Path) -> Result<Vec<File>, Exit> {
    let files = [dir.join(NAME), dir.join(KEPT)];
    let files = files.iter().map(PathBuf::as_path).filter(|it| it.is_file());
    let share = |path| {
        let file = File::open(path).map_err(|error| unusable(dir, &error))?;
        match file.try_lock_shared() {
            Ok(()) => Ok(file),
            Err(fs::TryLockError::Error(error)) => Err(unusable(dir, &error)),
            Err(fs::TryLockError::WouldBlock) => Err(Exit::DataDirInUse {
                dir: dir.to_owned(),
                holder: holder(&file),
            }),
        }
    };
    [dir].into_iter().chain(files).map(share).collect()
}

/// Creates the file at `path` if necessary and locks it. Returns `None` if there is no space for
/// it, since a node must be able to start on a full disk.
fn take_file(dir: &Path, path: &Path, patience: Duration) -> Result<Option<File>, Exit> {
    loop {
        // NFS grants an exclusive lock only on a file that is open for writing.
        let mut options = File::options();
        options.read(true).write(true).create(true).mode(0o600);
        let file = match options.open(path) {
            Ok(file) => locked(dir, file, patience)?,
            Err(e) if matches!(e.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
                let file = path.display();
                tracing::warn!(%file, "no space for the lock file; other hosts are not locked out");
                return Ok(None);
            }
            Err(error) => return Err(unusable(dir, &error)),
        };
        // The previous holder may have removed it.
        if is_at(&file, path) {
            return Ok(Some(file));
        }
    }
}

fn locked(dir: &Path, file: File, patience: Duration) -> Result<File, Exit> {
    match hold(&file, patience).map_err(|error| unusable(dir, &error))? {
        true => Ok(file),
        false => Err(Exit::DataDirInUse {
            dir: dir.to_owned(),
            holder: holder(&file),
        }),
    }
}

/// Whether `path` still names the open `file`.
fn is_at(file: &File, path: &Path) -> bool {
    let inode = |about: io::Result<fs::Metadata>| about.ok().map(|about| about.ino());
    inode(file.metadata()).is_some_and(|open| inode(fs::metadata(path)) == Some(open))
}

fn unusable(dir: &Path, error: &io::Error) -> Exit {
    match Exit::of_io(&dir.display().to_string(), error) {
        no_space @ Exit::NoSpace(_) => no_space,
        _ => Exit::DataDirUnusable {
            dir: dir.to_owned(),
            why: error.to_string(),
        },
    }
}

/// Locks `file` until it is closed. Returns false if it is still held elsewhere after `patience`.
pub fn hold(file: &File, patience: Duration) -> std::io::Result<bool> {
    let begun = Instant::now();
    loop {
        match flock(file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(true),
            Err(rustix::io::Errno::WOULDBLOCK) if begun.elapsed() < patience => {
                std::thread::sleep(LOOK_AGAIN);
            }
            Err(rustix::io::Errno::WOULDBLOCK) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Warns if other users can access the directory. Not an error, since it may be intentional.
fn warn_of_others(dir: &Path) {
    let mode = std::fs::metadata(dir).map_or(0, |about| about.permissions().mode() & 0o777);
    if mode & 0o077 != 0 {
        tracing::warn!(
            dir = %dir.display(),
            mode = format!("{mode:o}"),
            remedy = "run chmod 700 on it",
            "data directory is accessible to other users"
        );
    }
}

/// Names the process that holds the lock on `file`, if `/proc/locks` shows it.
fn holder(file: &File) -> String {
    let inode = file.metadata().map_or(0, |about| about.ino());
    let mut locks = procfs::locks().unwrap_or_default().into_iter();
    let lock = locks.find(|it| it.lock_type == procfs::LockType::FLock && it.inode == inode);
    // The PID is 0 for a process in another namespace.
    let holder = lock.and_then(|it| it.pid).filter(|pid| *pid > 0);
    holder.map_or("another process".to_owned(), |pid| format!("process {pid}"))
}
