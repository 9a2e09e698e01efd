//! The store's location in the data directory. It is under `member`, like all of etcd's data,
//! because that is the directory that scripts copy, move and remove.

use std::io;
use std::path::{Path, PathBuf};

use engine::format::superblock;
use engine::node::options::WAL_DIR;

const STORE: &str = "member/stoa";

/// The database in etcd's data directory.
pub const ETCD_DATABASE: &str = "member/snap/db";

/// The directory of the store whose data directory is `dir`.
pub fn of(dir: &Path) -> PathBuf {
    dir.join(STORE)
}

/// Places the store's WAL under `--wal-dir`, if given, in the form that the runtime's disk takes.
pub fn wal_mount(wal_dir: Option<&Path>) -> Option<(&'static str, &Path)> {
    wal_dir.map(|dir| (WAL_DIR, dir))
}

/// Whether a store exists, either in its final location or still at the top level.
pub fn has_store(dir: &Path) -> io::Result<bool> {
    let here = dir.join(superblock::NAME).try_exists()?;
    Ok(here || of(dir).join(superblock::NAME).try_exists()?)
}

/// Whether `dir` contains an etcd database. Returns true if the check fails, since mistaking a used
/// directory for a new one would be worse.
pub fn has_etcd_data(dir: &Path) -> bool {
    dir.join(ETCD_DATABASE).try_exists().unwrap_or(true)
}
