//! The store's location in the data directory. It is under `member`, like all of etcd's data,
//! because that is the directory that scripts copy, move and remove.

pub mod aside;
pub mod leftovers;
pub mod relocate;
mod state;
pub mod upgrade;

use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};

use engine::format::superblock::{self, Superblock};
use engine::node::options::WAL_DIR;

pub use self::state::State;

const STORE: &str = "member/stoa";

const SUPERBLOCK_BYTES_MAX: u64 = 1 << 20;

/// The database in etcd's data directory.
pub const ETCD_DATABASE: &str = "member/snap/db";

/// Marks an import until its store is in place. Contains the name that etcd's files move to.
pub const IMPORTING: &str = "IMPORTING";

/// Holds the progress of an import, and in `member` the files that it leaves beside the store.
pub const IMPORT_WORK: &str = "member.import";

/// Marks a member that was too far behind to import, until it has joined.
pub const BEHIND: &str = "member/stoa.behind";

/// Exists while the count may change. It holds the one that was last wanted, if any.
pub const SHARDS_PROPOSAL: &str = "member/stoa.shards";

/// Holds the parts of a store with another shard count, until they are in place.
pub const BUILT: &str = "member/stoa.built";

/// The directory of the store whose data directory is `dir`.
pub fn of(dir: &Path) -> PathBuf {
    dir.join(STORE)
}

/// The name that etcd's files move to. `None` if no import is in progress.
pub fn import_aside(dir: &Path) -> io::Result<Option<PathBuf>> {
    match std::fs::read_to_string(dir.join(IMPORTING)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(|name| Some(name.into())),
    }
}

/// Places the store's WAL under `--wal-dir`, if given, in the form that the runtime's disk takes.
pub fn wal_mount(wal_dir: Option<&Path>) -> Option<(&'static str, &Path)> {
    wal_dir.map(|dir| (WAL_DIR, dir))
}

/// The name by which the store's witness knows `wal_dir`.
pub fn wal_name(wal_dir: &Path) -> String {
    let real = wal_dir.canonicalize();
    real.as_deref().unwrap_or(wal_dir).display().to_string()
}

/// Whether `wal_dir` only spells out etcd's default, which an import moves aside, and so stands for
/// no separate directory. A store that was created with it keeps its WAL there.
pub fn is_default_wal(dir: &Path, wal_dir: &Path) -> bool {
    let real = |path: &Path| path.canonicalize().ok();
    let is_default = wal_dir.ends_with("member/wal")
        && real(dir).is_some_and(|dir| wal_dir.ancestors().nth(2).and_then(real) == Some(dir));
    let is_imported = [dir, &of(dir), &dir.join(BUILT)]
        .iter()
        .any(|at| at.join(WAL_DIR).exists());
    is_default
        && !wal_dir.join(WAL_DIR).exists()
        && (is_imported || State::of(dir, None).map_or(true, State::is_etcd_member))
}

/// The shard count of the store in `dir`, as far as [`superblock()`] tells.
pub fn shards(dir: &Path) -> Option<u16> {
    superblock(dir).map(|it| it.shards)
}

/// The superblock of the store in `dir`. `None` if there is none, or for any fault, which the node
/// reports when it opens the store.
pub fn superblock(dir: &Path) -> Option<Superblock> {
    let file = std::fs::File::open(of(dir).join(superblock::NAME)).ok()?;
    let mut image = Vec::new();
    file.take(SUPERBLOCK_BYTES_MAX)
        .read_to_end(&mut image)
        .ok()?;
    Superblock::decode(superblock::NAME, &image).ok()
}

/// Where etcd's files can be moved: a name that is unused in both the data and the WAL directory.
pub fn name_for_etcd(dir: &Path, wal: Option<&Path>) -> String {
    let is_free = |name: &String| wal.iter().chain([&dir]).all(|dir| !dir.join(name).exists());
    let numbered = (2..u32::MAX).map(|number| format!("member.etcd.{number}"));
    ["member.etcd".to_owned()]
        .into_iter()
        .chain(numbered)
        .find(is_free)
        .expect("a name is free")
}
