//! Loads a shard's index from a checkpoint and opens its pages.

use crate::env::Disk;
use crate::format::checkpoint::{IndexHead, Manifest};
use crate::mvcc::checkpoint::IndexReader;
use crate::mvcc::pages::{PageOptions, Pages};
use crate::mvcc::{Builder, Index, Key};
use crate::node::startup::BootError;

/// Returns the index and pages of `options.shard`, and the keys that have a lease. Calls `pause`
/// between chunks.
pub(super) async fn load<D: Disk>(
    disk: &D,
    options: PageOptions,
    manifest: Option<&Manifest>,
    pause: impl AsyncFn(),
) -> Result<(Index, Pages<D>, Vec<(Key, i64)>), BootError> {
    let image = manifest.and_then(|it| it.shards.get(usize::from(options.shard.0)));
    let (Some(manifest), Some(image)) = (manifest, image) else {
        let pages = Pages::open(disk.clone(), options, 1, &[]).await?;
        return Ok((Index::new(), pages, Vec::new()));
    };
    let head = IndexHead {
        identity: options.identity,
        shard: options.shard,
        generation: manifest.generation,
        settled: manifest.settled,
    };
    let mut reader = IndexReader::open(disk, head, *image).await?;
    let mut builder = Builder::new(0);
    let mut attached = Vec::new();
    loop {
        let mut failed = Ok(());
        let more = reader
            .step(&mut |key, versions| {
                if let Some(last) = versions.last()
                    && last.lease != 0
                {
                    attached.push((key.clone(), last.lease));
                }
                if failed.is_ok() {
                    failed = builder.push(key, versions);
                }
            })
            .await?;
        failed?;
        if !more {
            break;
        }
        pause().await;
    }
    let files = reader.footer().map_or(&[][..], |footer| &footer.files);
    let pages = Pages::open(disk.clone(), options, image.next_file, files).await?;
    let (index, dropped) = builder.finish()?;
    dropped.iter().for_each(|slot| pages.dead(slot));
    Ok((index, pages, attached))
}
