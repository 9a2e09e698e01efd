//! Finds the sound sections of a shard's index file without a manifest, for a salvage. Those at the
//! start of a file are the index of an earlier checkpoint.

use super::{DIR, generation, index_path};
use crate::env::{Disk, DiskFile, OpenMode};
use crate::format::checkpoint::{
    CHUNK_HEAD_BYTES, ChunkHead, ChunkKind, INDEX_HEAD_BYTES, IndexHead,
};
use crate::format::fault::{Fault, IoContext, join};
use crate::format::identity::Identity;
use crate::format::manifest::{Section, ShardImage};
use crate::format::raw::u32_at;
use crate::ids::ShardId;
use crate::limits::BLOCK_BYTES;

/// The sound sections at the start of the newest file of `shard` that has any.
///
/// # Errors
/// The directory may not be read.
pub async fn find_sections(
    disk: &Disk,
    identity: Identity,
    shard: ShardId,
) -> Result<ShardImage, Fault> {
    let mut image = ShardImage::default();
    for name in disk.list(DIR).await.io_context("list", DIR)?.iter().rev() {
        let path = join(DIR, name);
        let Some(first) = generation(name).filter(|it| index_path(*it, shard) == path) else {
            continue;
        };
        let Ok(file) = disk.open(&path, OpenMode::READ).await else {
            continue;
        };
        while let Some(section) = section_at(&file, image.index_bytes(), identity, shard).await {
            let is_next = match image.sections.last() {
                Some(last) => last.generation < section.generation,
                None => first == section.generation,
            };
            if !is_next {
                break;
            }
            image.sections.push(section);
        }
        if !image.sections.is_empty() {
            break;
        }
    }
    Ok(image)
}

/// Follows the chain of checksums from the header at `start` to the end of the footer's block.
async fn section_at(
    file: &DiskFile,
    start: u64,
    identity: Identity,
    shard: ShardId,
) -> Option<Section> {
    let exactly = async |at, len| file.read(at, len).await.ok().filter(|it| it.len() == len);
    let bytes = exactly(start, INDEX_HEAD_BYTES).await?;
    let is_own = |it: &IndexHead| it.shard == shard && it.identity.check(&identity, "").is_ok();
    let head = IndexHead::decode(&bytes).filter(is_own)?;
    let (mut at, mut checksum) = (start + INDEX_HEAD_BYTES as u64, u32_at(&bytes, 60));
    loop {
        let chunk = ChunkHead::read(&exactly(at, CHUNK_HEAD_BYTES).await?).ok()?;
        let bytes = exactly(at, CHUNK_HEAD_BYTES + chunk.payload_len as usize).await?;
        checksum = chunk
            .check(&bytes)
            .ok()
            .filter(|_| chunk.previous == checksum)?;
        at += bytes.len() as u64;
        if chunk.kind == ChunkKind::Footer {
            break;
        }
    }
    let end = at.next_multiple_of(BLOCK_BYTES as u64);
    let padding = exactly(at, (end - at) as usize).await?;
    padding.iter().all(|byte| *byte == 0).then_some(Section {
        version: head.version,
        generation: head.generation,
        settled: head.settled,
        bytes: end - start,
        checksum,
        versions: 0,
    })
}
