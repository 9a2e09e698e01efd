//! Changes the shard count of a restored or imported store before its first election. A restore
//! knows neither the server's settings nor the other members, so without `--shards` its count is
//! only a proposal, like that of a new founder (`peer::founders`).
//!
//! The store is restored from itself into `BUILDING`. Renaming that to [`BUILT`] commits the
//! change, and its parts then replace the store's. The next start resumes either step.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use engine::env::Disk;
use engine::format::superblock::{self, Superblock};
use engine::node::options::WAL_DIR;
use engine::node::startup::BootError;
use engine::node::startup::restore::Restore;
use engine::node::startup::unused::UnusedStore;
use runtime::disk::DirectDisk;
use runtime::local::Executor;

use super::pace::SavePace;
use crate::fatal::Exit;
use crate::fatal::boot::boot_exit;
use crate::store_dir::BUILT;
use crate::store_dir::relocate::PARTS;
use crate::whole_file::{self, create_dir, remove, sync};
use crate::{sizing, store_dir};

const BUILDING: &str = "member/stoa.building";

/// Takes the new log in `--wal-dir`.
const NEW_WAL: &str = "stoa.building";

/// Reading takes 1/N of the memory for keys, and as much for values.
const READ_PARTS: u64 = 16;

/// Leaves the count of the store in the data directory `dir` to its first start.
pub fn allow(dir: &Path) -> io::Result<()> {
    whole_file::write(dir, store_dir::SHARDS_PROPOSAL, "")
}

pub fn is_allowed(dir: &Path) -> bool {
    dir.join(store_dir::SHARDS_PROPOSAL).exists()
}

/// The data directory, and the WAL directory if it is separate.
pub struct Reshard<'a> {
    pub dir: &'a Path,
    pub wal: Option<&'a Path>,
}

impl Reshard<'_> {
    /// Gives an unused store the `required` count, or else at its first start the `usual` one.
    /// Call it only if that [`is_allowed`].
    pub fn run(&self, required: Option<u16>, usual: u16) -> Result<(), Exit> {
        let failed = |error| self.failed(&error);
        self.install().map_err(failed)?;
        Executor::new(Duration::ZERO)
            .map_err(failed)?
            .block_on(async {
                let disk = self.open(&store_dir::of(self.dir), self.wal).await?;
                let store = match UnusedStore::open(disk).await {
                    Ok(Some(store)) => store,
                    Ok(None) => {
                        return remove(&self.dir.join(store_dir::SHARDS_PROPOSAL)).map_err(failed);
                    }
                    // The node reads the same files next, and reports the fault.
                    Err(_) => return Ok(()),
                };
                let last = fs::read_to_string(self.dir.join(store_dir::SHARDS_PROPOSAL))
                    .map_err(failed)?
                    .parse()
                    .ok();
                let (from, to) = (store.superblock.shards, required.or(last).unwrap_or(usual));
                if last != Some(to) {
                    self.aim_at(to).map_err(failed)?;
                }
                if from == to {
                    return Ok(());
                }
                tracing::info!(from, to, "changing the shard count of the restored data");
                let Err(error) = self.build(store, to).await else {
                    return self.install().map_err(failed);
                };
                tracing::warn!(
                    error = error.line(),
                    remedy =
                        format!("make room for a copy of the data, or restore with --shards {to}"),
                    "cannot change the shard count"
                );
                self.aim_at(from).map_err(failed)?;
                required.map_or(Ok(()), |_| Err(error))
            })
    }

    /// Discards what was built for another count.
    fn aim_at(&self, shards: u16) -> io::Result<()> {
        remove(&self.dir.join(BUILDING))?;
        self.wal.map_or(Ok(()), |wal| remove(&wal.join(NEW_WAL)))?;
        sync(&self.dir.join("member"))?;
        whole_file::write(self.dir, store_dir::SHARDS_PROPOSAL, &shards.to_string())
    }

    async fn build(&self, store: UnusedStore, shards: u16) -> Result<(), Exit> {
        let failed = |error| self.failed(&error);
        let (dir, wal) = (self.dir.join(BUILDING), self.wal.map(|it| it.join(NEW_WAL)));
        for place in wal.iter().chain([&dir]) {
            create_dir(place).map_err(failed)?;
            remove(&place.join(WAL_DIR)).map_err(failed)?;
        }
        remove(&dir.join(superblock::NAME)).map_err(failed)?;
        let disk = self.open(&dir, wal.as_deref()).await?.with_large_writes();
        copy(store, disk, shards)
            .await
            .map_err(|error| boot_exit(&error))?;
        fs::rename(dir, self.dir.join(BUILT)).map_err(failed)
    }

    /// Moves the parts of a store that was built into place. There always is a superblock, so the
    /// directory never passes for a new one.
    fn install(&self) -> io::Result<()> {
        let (built, store) = (self.dir.join(BUILT), store_dir::of(self.dir));
        if !built.try_exists()? {
            return Ok(());
        }
        sync(&self.dir.join("member"))?;
        let log = self.wal.map(|wal| (wal.join(NEW_WAL), wal));
        for (from, to) in log.into_iter().chain([(built, &*store)]) {
            for part in PARTS.into_iter().filter(|part| from.join(part).exists()) {
                if to.join(part).is_dir() {
                    remove(&to.join(part))?;
                }
                fs::rename(from.join(part), to.join(part))?;
            }
            sync(to)?;
            remove(&from)?;
        }
        sync(&self.dir.join("member"))
    }

    async fn open(&self, store: &Path, wal: Option<&Path>) -> Result<Disk, Exit> {
        let disk = DirectDisk::open_with(store, store_dir::wal_mount(wal)).await;
        disk.map(|disk| disk.with_memory_limit(sizing::memory::for_files).shared())
            .map_err(|error| self.failed(&error))
    }

    fn failed(&self, error: &io::Error) -> Exit {
        Exit::of_io(&self.dir.display().to_string(), error)
    }
}

async fn copy(mut store: UnusedStore, to: Disk, shards: u16) -> Result<(), BootError> {
    let (memory, mut pace) = (sizing::memory::available(), SavePace::start());
    let superblock = Superblock {
        shards,
        ..store.superblock.clone()
    };
    let restore = Restore::open(to, superblock).await?.with_memory(memory);
    let mut restore = restore.with_members(store.members.clone());
    store.seek_after(restore.revision());
    loop {
        let records = store.read((memory / READ_PARTS) as usize).await?;
        if records.is_empty() {
            return restore.finish(&store.end).await;
        }
        for record in records {
            pace.push(&mut restore, record).await?;
        }
    }
}
