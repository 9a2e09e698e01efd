//! Refuses a store that was restored for one member if the flags describe a cluster. The stored
//! membership overrides the flags, so each host would serve a cluster of its own.

use std::time::Duration;

use engine::node::startup::unused::UnusedStore;
use runtime::disk::DirectDisk;
use runtime::local::Executor;

use crate::config::Config;
use crate::fatal::Exit;
use crate::store_dir;

/// Whether the flags describe a cluster of several members.
pub fn expects_others(config: &Config) -> bool {
    config.initial_cluster.members() > 1 || config.discovery.is_some()
}

/// Fails if the flags do not fit a store that was restored for one member.
pub fn check_flags(config: &Config) -> Result<(), Exit> {
    if !expects_others(config) || config.flags.force_new_cluster {
        return Ok(());
    }
    Err(Exit::BadConfig(format!(
        "{} was restored from a snapshot as a cluster of one member, but --initial-cluster or \
         discovery names others, so each host would serve a cluster of its own. Restore again on \
         every member into an empty directory, with that member's --name, --initial-cluster, \
         --initial-cluster-token and --initial-advertise-peer-urls; or, to run this member alone, \
         start it once with --force-new-cluster (docs/operate/migrate.md)",
        config.data_dir.display()
    )))
}

/// Checks the store in the data directory, if it has not served since `stoa snapshot restore`.
pub fn check_store(config: &Config) -> Result<(), Exit> {
    let dir = store_dir::of(&config.data_dir);
    let Err(refusal) = check_flags(config) else {
        return Ok(());
    };
    if !dir.is_dir() {
        return Ok(());
    }
    let executor = Executor::new(Duration::ZERO);
    let executor = executor.map_err(|error| Exit::ExecutorsFailed(error.to_string()))?;
    let is_restored_alone = executor.block_on(async {
        let wal = store_dir::wal_mount(config.wal_dir.as_deref());
        let disk = DirectDisk::open_with(&dir, wal).await;
        let members = UnusedStore::open(disk.ok()?.shared()).await.ok()??.members;
        Some(members.peers.len() == 1 && members.version == 0)
    });
    match is_restored_alone {
        Some(true) => Err(refusal),
        // The node reads the same files next, and reports any that cannot be read.
        Some(false) | None => Ok(()),
    }
}
