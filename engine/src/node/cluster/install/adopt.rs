//! Installs a merged checkpoint. Its fetched files, if any, are written next to the current
//! checkpoint under temporary names. The manifest is written last and is the commit point: if it
//! exists, the next start renames all the files, resuming if it was interrupted.

use super::fetched::Fetched;
use crate::env::{Disk, none_if_missing};
use crate::error::Class;
use crate::format::document;
use crate::format::fault::{Fault, IoContext, join};
use crate::format::identity::Identity;
use crate::format::manifest::Manifest;
use crate::format::superblock::Superblock;
use crate::ids::ShardId;
use crate::mvcc::checkpoint::CheckpointError;
use crate::mvcc::{checkpoint, pages};
use crate::node::resources::space::reserve;

/// Suffix of fetched files that are not installed yet.
pub(crate) const INCOMING: &str = ".incoming";

const MANIFEST: &str = "MANIFEST.incoming";
const TEMP: &str = "MANIFEST.incoming.new";

/// The path of a [`Fetched`], which is stored and removed like one more fetched file.
pub(crate) const PROGRESS: &str = "checkpoint/FETCHED";

/// Directories that hold checkpoint files, relative to the disk root.
fn dirs(shards: u16) -> impl Iterator<Item = String> {
    let pages = (0..shards).map(|shard| join(pages::DIR, &shard.to_string()));
    pages.chain([checkpoint::DIR.to_owned()])
}

/// Lists the incoming files in `dir`, with the suffix stripped.
async fn incoming(disk: &Disk, dir: &str) -> Result<Vec<String>, Fault> {
    let names = none_if_missing(disk.list(dir).await).io_context("list", dir)?;
    let names = names.unwrap_or_default().into_iter();
    let names = names.filter(|name| name != MANIFEST);
    let stems = names.filter_map(|name| Some(join(dir, name.strip_suffix(INCOMING)?)));
    Ok(stems.collect())
}

/// Removes all fetched files.
pub(crate) async fn clear(disk: &Disk, shards: u16) -> Result<(), Fault> {
    // Remove the manifest first: its presence implies that the other files exist.
    document::remove_leftover(disk, checkpoint::DIR, MANIFEST).await?;
    sync(disk, checkpoint::DIR).await?;
    remove_parts(disk, shards, |_| false).await
}

/// Removes the files of an incomplete fetch, except paths for which `stays` is true.
pub(crate) async fn remove_parts(
    disk: &Disk,
    shards: u16,
    stays: impl Fn(&str) -> bool,
) -> Result<(), Fault> {
    let paths = list_parts(disk, shards).await?;
    remove(disk, paths.iter().filter(|path| !stays(path))).await
}

async fn list_parts(disk: &Disk, shards: u16) -> Result<Vec<String>, Fault> {
    document::remove_leftover(disk, checkpoint::DIR, TEMP).await?;
    let mut paths = Vec::new();
    for dir in dirs(shards) {
        paths.extend(incoming(disk, &dir).await?);
    }
    Ok(paths)
}

async fn remove(disk: &Disk, parts: impl Iterator<Item = &String>) -> Result<(), Fault> {
    for part in parts {
        let path = part.clone() + INCOMING;
        disk.remove(&path).await.io_context("remove", &path)?;
        if part == PROGRESS {
            // After a power cut it must not describe the files of a later fetch.
            sync(disk, checkpoint::DIR).await?;
        }
    }
    Ok(())
}

/// Records `fetched` for the next start.
pub(crate) async fn save_progress(
    disk: &Disk,
    shards: u16,
    fetched: &Fetched,
) -> Result<(), Fault> {
    for dir in dirs(shards) {
        sync(disk, &dir).await?;
    }
    let (name, temp) = ("FETCHED.incoming", "FETCHED.new.incoming");
    document::replace(disk, checkpoint::DIR, name, temp, &fetched.encode()).await
}

/// Returns the progress of an incomplete fetch. If that is unknown, removes its files.
async fn load_progress(disk: &Disk, shards: u16) -> Result<Option<Fetched>, Fault> {
    let paths = list_parts(disk, shards).await?;
    if paths.iter().any(|path| path == PROGRESS)
        && let Ok(Some(image)) = document::read(disk, &format!("{PROGRESS}{INCOMING}")).await
        && let Some(fetched) = Fetched::decode(&image)
        && fetched.files.keys().all(|path| paths.contains(path))
    {
        let is_left_over = |path: &&String| *path != PROGRESS && !fetched.files.contains_key(*path);
        remove(disk, paths.iter().filter(is_left_over)).await?;
        return Ok(Some(fetched));
    }
    remove(disk, paths.iter()).await.map(|()| None)
}

/// Commits a fetch: fsyncs the directories, then writes the manifest. All files must already be
/// durable.
pub(crate) async fn complete(disk: &Disk, manifest: &Manifest) -> Result<(), Fault> {
    for dir in dirs(manifest.shards.len() as u16) {
        sync(disk, &dir).await?;
    }
    document::replace(disk, checkpoint::DIR, MANIFEST, TEMP, &manifest.encode()).await
}

/// Installs a completely fetched checkpoint, or returns the progress of an incomplete one. Call
/// before reading anything but the superblock.
///
/// # Errors
/// The disk failed, or the files belong to another member.
pub(crate) async fn adopt(
    disk: &Disk,
    superblock: &Superblock,
) -> Result<Option<Fetched>, CheckpointError> {
    match install(disk, superblock).await {
        // Otherwise every start would fail here, before it gets to use the reserve.
        Err(error) if error.class() != Class::Fatal => {
            reserve::spend(disk).await?;
            install(disk, superblock).await
        }
        installed => installed,
    }
}

async fn install(disk: &Disk, superblock: &Superblock) -> Result<Option<Fetched>, CheckpointError> {
    let identity = superblock.identity();
    let path = join(checkpoint::DIR, MANIFEST);
    let Some(image) = document::read(disk, &path).await? else {
        return Ok(load_progress(disk, superblock.shards).await?);
    };
    let mut manifest = Manifest::decode(&path, &image)?;
    manifest.identity().check(&identity, &path)?;
    let former = checkpoint::load_manifest(disk, identity).await?;
    // The local log is kept, so its recorded minimum end positions still apply.
    manifest.lanes = former.map(|former| former.lanes).unwrap_or_default();
    for dir in dirs(manifest.shards.len() as u16) {
        for to in incoming(disk, &dir).await? {
            let from = to.clone() + INCOMING;
            disk.rename(&from, &to).await.io_context("rename", &from)?;
        }
        sync(disk, &dir).await?;
    }
    checkpoint::commit(disk, &manifest).await?;
    remove_former_pages(disk, identity, &manifest).await?;
    document::remove_leftover(disk, checkpoint::DIR, MANIFEST).await?;
    sync(disk, checkpoint::DIR).await?;
    tracing::info!(settled = manifest.settled, "installed checkpoint from peer");
    Ok(None)
}

/// The logs are opened before the shards, and may need this space.
async fn remove_former_pages(
    disk: &Disk,
    identity: Identity,
    manifest: &Manifest,
) -> Result<(), CheckpointError> {
    for (shard, image) in (0..).map(ShardId).zip(&manifest.shards) {
        let mut reader = checkpoint::IndexReader::open(disk, identity, shard, image).await?;
        while reader.next().await?.is_some() {}
        let dir = join(pages::DIR, &shard.to_string());
        pages::remove_unknown(disk, &dir, reader.files()).await?;
        sync(disk, &dir).await?;
    }
    Ok(())
}

async fn sync(disk: &Disk, dir: &str) -> Result<(), Fault> {
    disk.sync_dir(dir)
        .await
        .io_context("sync the directory", dir)
}
