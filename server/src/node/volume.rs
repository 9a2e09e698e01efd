//! Startup checks of the data directory, run before anything is created in it. They catch an
//! unmounted volume, which looks like a new directory, and one that two hosts could open at once.

use std::path::Path;

use engine::format::superblock;
use engine::mvcc::checkpoint;
use engine::node::cluster::markers::RESTORING;
use tuning::device::Device;

use crate::config::{ClusterState, Config};
use crate::fatal::Exit;
use crate::snapshot::etcd;
use crate::store_dir::{self, State, leftovers};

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

/// Refuses a network volume whose locks do not reach its server, and so keep no other host out.
pub(super) fn check_locks_are_shared(config: &Config) -> Result<(), Exit> {
    let store = store_dir::of(&config.data_dir);
    for dir in [&config.data_dir, &store]
        .into_iter()
        .chain(&config.wal_dir)
    {
        // A directory that is missing will be created on the volume of its parent.
        let Some(device) = dir.ancestors().find_map(|it| Device::behind(it).ok()) else {
            continue;
        };
        let mut options = device.all_mount_options().flat_map(|it| it.split(','));
        if let Some(option) = options.find(|it| keeps_locks_local(it)) {
            return Err(Exit::BadConfig(format!(
                "{} is on a network volume that is mounted with {option}, so another host could \
                 open the same files and destroy them; mount it without that option",
                dir.display()
            )));
        }
    }
    Ok(())
}

/// NFS always lists `local_lock`. `nobrl` is SMB's word for `nolock`.
fn keeps_locks_local(mount_option: &str) -> bool {
    match mount_option.split_once('=') {
        Some((name, value)) => name == "local_lock" && value != "none",
        None => matches!(mount_option, "nolock" | "nobrl"),
    }
}

/// Refuses a `dir` that is part of a data directory. A node would begin an empty store in `member`,
/// and would move the store in `member/stoa` further down.
pub(super) fn check_is_not_inside(dir: &Path) -> Result<(), Exit> {
    let Ok(real) = dir.canonicalize() else {
        return Ok(());
    };
    let is_owner = |outer: &&Path| {
        let store = store_dir::of(outer);
        store.starts_with(&real) && store.join(superblock::NAME).exists()
    };
    match real.ancestors().skip(1).find(is_owner) {
        Some(outer) => Err(Exit::BadConfig(format!(
            "{} is part of a data directory; give --data-dir {}",
            dir.display(),
            outer.display()
        ))),
        None => Ok(()),
    }
}

/// Refuses to found a cluster in a directory whose guard file shows that it has held a store.
pub(super) fn check_store_is_not_gone(config: &Config) -> Result<(), Exit> {
    let (dir, wal) = (&config.data_dir, config.wal_dir.as_deref());
    let founds = config.flags.initial_cluster_state == ClusterState::New && is_new(dir, wal);
    if !founds || !etcd::has_guard(dir) {
        return Ok(());
    }
    Err(Exit::IdentityMismatch(format!(
        "{} has held a store, but {} is gone or empty; put it back; to copy the data from peers, \
         start with --initial-cluster-state existing; to begin with no data, move {} aside",
        dir.display(),
        store_dir::of(dir).display(),
        dir.join("member").display()
    )))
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
    matches!(State::of(dir, wal), Ok(State::New))
}

/// Whether a node would create a new store in `dir`. `wal` is the separate WAL directory, if any.
pub(super) fn lacks_store(dir: &Path, wal: Option<&Path>) -> bool {
    matches!(State::of(dir, wal), Ok(State::New | State::Behind))
}

/// Discards an abandoned import or restore. Refuses if an empty store would replace a restored one.
pub(super) fn discard_leftovers(config: &Config) -> Result<(), Exit> {
    let (dir, wal) = (&config.data_dir, config.wal_dir.as_deref());
    let failed = |error| Exit::of_io(&dir.display().to_string(), &error);
    let joins = config.flags.initial_cluster_state == ClusterState::Existing
        && !config.others.is_empty()
        && !config.flags.force_new_cluster;
    if State::of(dir, wal).map_err(failed)? == State::Restoring && !joins {
        return Err(Exit::Corruption(format!(
            "{RESTORING}: a restore into {} did not finish, and can be run again",
            dir.display()
        )));
    }
    leftovers::discard(dir, wal).map_err(failed)
}

#[cfg(test)]
mod tests;
