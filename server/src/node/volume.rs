//! Startup checks of the data directory, run before anything is created in it. They catch an
//! unmounted volume, which looks like a new directory.

use std::path::Path;

use engine::mvcc::{checkpoint, pages};
use engine::node::cluster::markers::{INITIALIZING, RESTORING};
use engine::node::options::WAL_DIR;

use crate::config::ClusterState;
use crate::fatal::Exit;
use crate::snapshot::etcd;
use crate::store_dir;

/// What initialization creates before the superblock. Any other files may be unrelated.
const PARTS: [&str; 4] = [WAL_DIR, checkpoint::DIR, pages::DIR, RESTORING];

/// Keeps etcd from starting on a store that has a checkpoint, as after an import. Any other store
/// gets the guard file when it serves, so that etcd can still start after a refusal.
pub(super) fn guard_if_filled(dir: &Path, wal: Option<&Path>) {
    if store_dir::of(dir)
        .join(checkpoint::manifest_path())
        .exists()
    {
        etcd::create_layout(dir, wal);
    }
}

/// Refuses to create a new store if the flags say that one exists.
pub(super) fn check(dir: &Path, wal: Option<&Path>, state: ClusterState) -> Result<(), Exit> {
    if state == ClusterState::New || !is_new(dir, wal) {
        return Ok(());
    }
    Err(Exit::BadConfig(format!(
        "--initial-cluster-state existing: no member data in {}, and no peer has connected; check \
         --data-dir and that its volume is mounted; to join a cluster, start the other members or \
         list one in --initial-cluster",
        dir.display()
    )))
}

/// Whether `dir` belongs to no member yet, so that the flags decide which cluster it is of.
pub(super) fn is_new(dir: &Path, wal: Option<&Path>) -> bool {
    !store_dir::is_etcd_member(dir) && lacks_store(dir, wal)
}

/// Whether a node would create a new store in `dir`. `wal` is the separate WAL directory, if any.
pub(super) fn lacks_store(dir: &Path, wal: Option<&Path>) -> bool {
    if store_dir::has_store(dir).unwrap_or(true) {
        return false;
    }
    let places = [dir, &store_dir::of(dir)];
    // `--wal-dir` may be inside the data directory under any name, and does not indicate data.
    let wal = wal.and_then(|wal| wal.canonicalize().ok());
    let is_part = |path: &Path| path.canonicalize().is_ok_and(|path| Some(path) != wal);
    let has = |part: &str| places.iter().any(|place| is_part(&place.join(part)));
    // A store whose initialization was interrupted never held data.
    has(INITIALIZING) || !PARTS.iter().any(|part| has(part))
}

#[cfg(test)]
mod tests;
