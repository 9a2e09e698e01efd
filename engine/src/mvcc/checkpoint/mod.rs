//! Checkpoints on disk: one index file per shard and one manifest for all of them (protocol.md,
//! rule 10). Shards write them in bounded steps, and recovery reads them.
//!
//! The files are `<generation>-<shard>.index` and `MANIFEST` in `checkpoint/`. Crash safety depends
//! on each of these being durable before the next: pages (`Pages::seal`), index files
//! ([`IndexWriter::finish`]), their directory entries, the manifest's contents, and its directory
//! entry ([`commit`]). Only then is the previous checkpoint removed.

mod entry;
mod merge;
mod reader;
mod sections;
mod writer;

use std::collections::BTreeSet;

use thiserror::Error;

use crate::env::{Disk, OpenMode, none_if_missing};
use crate::error::{Class, Error};
use crate::format::checkpoint::INDEX_VERSION;
use crate::format::document;
use crate::format::fault::{Fault, IoContext, join};
use crate::format::identity::Identity;
use crate::format::manifest::{Manifest, ShardImage};
use crate::ids::{Revision, ShardId};
use crate::limits::INDEX_SECTIONS_MAX;

pub use merge::IndexReader;
pub use sections::find_sections;
pub use writer::IndexWriter;

/// The checkpoint directory, relative to the disk's root.
pub const DIR: &str = "checkpoint";

const NAME: &str = "MANIFEST";
const TEMP: &str = "MANIFEST.new";
const INDEX_SUFFIX: &str = ".index";

/// Why a checkpoint could not be written or read.
#[derive(Clone, Debug, Error, PartialEq, Eq)]
pub enum CheckpointError {
    /// A corrupt or foreign file, or an I/O error. If the disk is full, the previous checkpoint
    /// remains current.
    #[error(transparent)]
    Fault(#[from] Fault),
    /// A version whose value is not in a page: it must be sealed before the checkpoint begins.
    #[error("version {}.{} has no page yet", .0.main, .0.sub)]
    Staged(Revision),
    #[error("keys of a checkpoint are not in order")]
    Order,
    /// The index references a page file that does not exist.
    #[error("referenced page file {0} is missing")]
    NoFile(u32),
}

impl CheckpointError {
    pub fn class(&self) -> Class {
        match self {
            Self::Fault(fault) => fault.class(),
            Self::Staged(_) | Self::Order | Self::NoFile(_) => Class::Fatal,
        }
    }
}

impl From<CheckpointError> for Error {
    fn from(error: CheckpointError) -> Self {
        match error {
            CheckpointError::Fault(fault) => fault.into(),
            other => Self::Internal(other.to_string()),
        }
    }
}

/// Whether an index that now has `versions` should go on with a delta after `image`. Once half of
/// the file is garbage, writing it anew costs no more than the garbage did.
pub fn suits_delta(image: &ShardImage, versions: u64) -> bool {
    let sections = &image.sections;
    let stored: u64 = sections.iter().map(|section| section.versions).sum();
    let is_current = sections
        .first()
        .is_some_and(|it| it.version == INDEX_VERSION);
    is_current && sections.len() < INDEX_SECTIONS_MAX && stored <= 2 * versions
}

/// Makes a checkpoint current. All its index files must be finished. On success it is durable, and
/// older checkpoints' files are removed unless the disk is too full for that.
///
/// If it fails because the disk is full, the previous checkpoint remains current, and this process
/// must not reuse the failed `generation`.
pub async fn commit(disk: &Disk, manifest: &Manifest) -> Result<(), CheckpointError> {
    // The index files' directory entries must be durable before the manifest's.
    disk.sync_dir(DIR)
        .await
        .io_context("sync the directory", DIR)?;
    document::replace(disk, DIR, NAME, TEMP, &manifest.encode()).await?;
    match remove_others(disk, &manifest.shards).await {
        // Some file systems need free space to remove a file. The next checkpoint retries.
        Err(Fault::NoSpace { .. }) => Ok(()),
        removed => Ok(removed?),
    }
}

/// Reads the current manifest, or returns `None` if there is none.
///
/// The returned manifest is durable even if its writer was killed before syncing the directory, so
/// the caller may remove files that it does not reference.
pub async fn load_manifest(
    disk: &Disk,
    identity: Identity,
) -> Result<Option<Manifest>, CheckpointError> {
    document::remove_leftover(disk, DIR, TEMP).await?;
    let synced = none_if_missing(disk.sync_dir(DIR).await);
    if synced.io_context("sync the directory", DIR)?.is_none() {
        return Ok(None);
    }
    let path = manifest_path();
    let Some(image) = document::read(disk, &path).await? else {
        return Ok(None);
    };
    let manifest = Manifest::decode(&path, &image)?;
    manifest.identity().check(&identity, &path)?;
    Ok(Some(manifest))
}

/// Checks the checksums of a shard's index file. Awaits `pause` with the size of each chunk.
pub async fn verify(
    disk: &Disk,
    identity: Identity,
    shard: ShardId,
    image: &ShardImage,
    pause: impl AsyncFn(u64),
) -> Result<(), CheckpointError> {
    let path = index_path(image.file_generation(), shard);
    let file = disk
        .open(&path, OpenMode::READ)
        .await
        .io_context("open", &path)?;
    for (bytes, section) in image.placed_sections() {
        let mut reader = reader::SectionReader::new(file.clone(), &path, bytes, *section);
        reader.check_head(section.head(identity, shard)).await?;
        reader.verify(&pause).await?;
    }
    Ok(())
}

pub fn manifest_path() -> String {
    join(DIR, NAME)
}

/// The path of the manifest or, failing that, of any index file.
pub async fn any_file(disk: &Disk) -> Result<Option<String>, Fault> {
    let names = none_if_missing(disk.list(DIR).await).io_context("list", DIR)?;
    let names = names.unwrap_or_default();
    let manifest = names.iter().find(|name| *name == NAME);
    let index = || names.iter().find(|name| generation(name).is_some());
    Ok(manifest.or_else(index).map(|name| join(DIR, name)))
}

pub(crate) fn index_path(generation: u64, shard: ShardId) -> String {
    join(DIR, &format!("{generation:020}-{shard:05}{INDEX_SUFFIX}"))
}

/// Generation of the index file `name`; `None` if it is no such file.
fn generation(name: &str) -> Option<u64> {
    let (generation, _) = name.strip_suffix(INDEX_SUFFIX)?.split_once('-')?;
    generation.parse().ok()
}

/// Removes all index files except those of the shards `kept`. The caller must be certain that this
/// is the latest checkpoint (if empty, that there is none) and that none is in progress.
///
/// # Errors
/// The disk failed.
pub async fn remove_others(disk: &Disk, kept: &[ShardImage]) -> Result<(), Fault> {
    let path =
        |(image, shard): (&ShardImage, _)| index_path(image.file_generation(), ShardId(shard));
    let kept: BTreeSet<_> = kept.iter().zip(0..).map(path).collect();
    let names = disk.list(DIR).await.io_context("list", DIR)?;
    for name in names {
        let path = join(DIR, &name);
        if generation(&name).is_some() && !kept.contains(&path) {
            disk.remove(&path).await.io_context("remove", &path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
