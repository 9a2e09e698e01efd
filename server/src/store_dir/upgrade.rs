//! Converts a format 1 store before `relocate` moves it, so that after a refusal the build that
//! wrote it still finds it. The engine converts one that has already been moved.

use std::path::Path;
use std::time::Duration;

use engine::format::superblock;
use engine::group::types::Peer;
use engine::node::startup::upgrade::upgrade;
use runtime::disk::DirectDisk;
use runtime::local::Executor;

use crate::fatal::Exit;
use crate::fatal::boot::boot_exit;
use crate::store_dir;

/// Whether a whole store is at the top level of `dir`.
pub fn may_apply(dir: &Path) -> bool {
    let is_moving = std::fs::read_dir(store_dir::of(dir)).is_ok_and(|mut it| it.next().is_some());
    !is_moving && dir.join(superblock::NAME).exists()
}

/// Converts the store at the top level of `dir` if it has format 1.
pub fn run(dir: &Path, wal: Option<&Path>, own: &Peer) -> Result<(), Exit> {
    let failed = |error: std::io::Error| Exit::of_io(&dir.display().to_string(), &error);
    let executor = Executor::new(Duration::ZERO).map_err(failed)?;
    executor.block_on(async {
        let disk = DirectDisk::open_with(dir, store_dir::wal_mount(wal))
            .await
            .map_err(failed)?
            .shared();
        let upgraded = async {
            match superblock::load(&disk).await? {
                Some(superblock) => upgrade(&disk, &superblock, own).await,
                None => Ok(()),
            }
        };
        upgraded.await.map_err(|error| boot_exit(&error))
    })
}
