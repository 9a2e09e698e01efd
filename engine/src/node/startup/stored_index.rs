//! Loads a shard's index from a checkpoint and opens its pages.

use crate::env::Disk;
use crate::format::manifest::Manifest;
use crate::limits::{READ_TURN_KEYS, key_weight};
use crate::mvcc::checkpoint::{CheckpointError, IndexReader};
use crate::mvcc::pages::{PageOptions, Pages, Referenced};
use crate::mvcc::{Builder, Index};
use crate::node::startup::BootError;

/// Returns the index and pages of `options.shard`. Calls `pause` between steps.
pub(super) async fn load(
    disk: &Disk,
    options: PageOptions,
    manifest: Option<&Manifest>,
    pause: impl AsyncFn() -> Result<(), BootError>,
) -> Result<(Index, Pages), BootError> {
    let image = manifest.and_then(|it| it.shards.get(usize::from(options.shard.0)));
    let (Some(manifest), Some(image)) = (manifest, image) else {
        let pages = Pages::open(disk.clone(), options, 1, &[]).await?;
        return Ok((Index::new(), pages));
    };
    let mut reader = IndexReader::open(disk, options.identity, options.shard, image).await?;
    let mut builder = Builder::new(manifest.settled, manifest.compacted);
    let (mut referenced, mut keys) = (Referenced::default(), 0_usize);
    while let Some((key, versions)) = reader.next().await? {
        builder.push(key, versions, |slot| referenced.add(slot))?;
        keys += key_weight(key);
        if keys >= READ_TURN_KEYS {
            keys = 0;
            pause().await?;
        }
    }
    if let Some(file) = referenced.any_besides(reader.files()) {
        return Err(CheckpointError::NoFile(file).into());
    }
    let index = builder.finish()?;
    let pages = Pages::open(disk.clone(), options, image.next_file, reader.files()).await?;
    pages.set_referenced(referenced);
    Ok((index, pages))
}
