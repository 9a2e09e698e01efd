//! Creates and exclusively locks the data directory. Boot does this before any other disk access.

use std::fs::File;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::fs::{Access, FlockOperation, access, flock};

use super::Exit;

/// Earlier builds locked a file of this name in the data directory.
const FORMER: &str = "LOCK";

/// Locks the data directory until dropped or the process exits. The lock is on the directory
/// itself, because a leftover lock file would make `etcdutl snapshot restore` reject it.
#[derive(Debug)]
pub struct DataDirLock {
    _dir: File,
}

/// How long to wait for the lock. A killed process holds it until the kernel has freed its memory,
/// and a supervisor may start the next process before then.
pub const PATIENCE: Duration = Duration::from_secs(10);

const LOOK_AGAIN: Duration = Duration::from_millis(20);

/// Creates `dir` if necessary (mode 0700, as etcd does) and locks it, waiting up to `patience` for
/// another process to release it.
pub fn take(dir: &Path, patience: Duration) -> Result<DataDirLock, Exit> {
    let unusable = |error: std::io::Error| match Exit::of_io(&dir.display().to_string(), &error) {
        no_space @ Exit::NoSpace(_) => no_space,
        _ => Exit::DataDirUnusable {
            dir: dir.to_owned(),
            why: error.to_string(),
        },
    };
    std::fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)
        .map_err(unusable)?;
    warn_of_others(dir);
    access(dir, Access::WRITE_OK | Access::EXEC_OK).map_err(|error| unusable(error.into()))?;
    let take = |path: &Path| {
        let file = File::open(path).map_err(unusable)?;
        match hold(&file, patience).map_err(unusable)? {
            true => Ok(file),
            false => Err(Exit::DataDirInUse {
                dir: dir.to_owned(),
                holder: holder(&file),
            }),
        }
    };
    let taken = take(dir)?;
    let former = dir.join(FORMER);
    if former.is_file() {
        take(&former)?;
        std::fs::remove_file(&former).map_err(unusable)?;
    }
    Ok(DataDirLock { _dir: taken })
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
            "others than this user may enter the data directory; chmod 700 keeps them out"
        );
    }
}

/// Names the process that holds the lock on `file`, if `/proc/locks` shows it.
fn holder(file: &File) -> String {
    let inode = file.metadata().map_or(0, |about| about.ino());
    let locks = std::fs::read_to_string("/proc/locks").unwrap_or_default();
    // 1: FLOCK  ADVISORY  WRITE 4711 fe:00:1234 0 EOF
    let holder = locks.lines().find_map(|line| {
        let fields: Vec<_> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, pid, of, ..] = fields[..] else {
            return None;
        };
        let is_it = of.rsplit(':').next() == Some(&inode.to_string());
        // The PID is 0 for a process in another namespace.
        let pid = pid.parse::<u32>().ok().filter(|pid| *pid > 0);
        pid.filter(|_| is_it)
    });
    holder.map_or("another process".to_owned(), |pid| format!("process {pid}"))
}
