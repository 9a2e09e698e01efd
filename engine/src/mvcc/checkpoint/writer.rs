//! Writes one shard's index file in bounded steps, with buffered I/O.

use std::collections::BTreeMap;

use super::{CheckpointError, entry, index_path};
use crate::env::Disk;
use crate::format::checkpoint::{ChunkHead, ChunkKind, FileImage, Footer, IndexHead};
use crate::format::raw::u32_at;
use crate::format::stream::FileWriter;
use crate::limits::{INDEX_CHUNK_BYTES, INDEX_CHUNK_BYTES_MAX, INDEX_ENTRY_VERSIONS};
use crate::mvcc::pages::weight;
use crate::mvcc::version::{Value, Version};

/// Writes an index file. Alternate between pushing entries and [`IndexWriter::write_out`]. Dropping
/// the writer leaves a partial file, which the next startup removes.
pub struct IndexWriter<D: Disk> {
    /// Buffers finished chunks.
    file: FileWriter<D>,
    /// Payload of the chunk being filled.
    chunk: Vec<u8>,
    entries: u32,
    chunks: u32,
    checksum: u32,
    key: Vec<u8>,
    footer: Footer,
    live: BTreeMap<u32, u64>,
}

/// A finished index file's length and checksum, for the manifest, and its footer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexSummary {
    pub bytes: u64,
    /// Checksum of the footer chunk, which covers all earlier chunks.
    pub checksum: u32,
    pub footer: Footer,
}

impl<D: Disk> IndexWriter<D> {
    /// Creates a shard's index file. Fails if it exists, since generations are never reused.
    pub async fn create(disk: &D, head: IndexHead) -> Result<Self, CheckpointError> {
        let path = index_path(head.generation, head.shard);
        let mut file = FileWriter::create(disk, path).await?;
        let head = head.encode();
        file.out.extend_from_slice(&head);
        Ok(Self {
            file,
            chunk: Vec::with_capacity(INDEX_CHUNK_BYTES * 2),
            entries: 0,
            chunks: 0,
            checksum: u32_at(&head, 60),
            key: Vec::new(),
            footer: Footer::default(),
            live: BTreeMap::new(),
        })
    }

    /// Adds a key and its versions, oldest first, including tombstones. Keys must be strictly
    /// ascending. A key without versions is skipped. After an error, abandon the checkpoint.
    pub fn push(&mut self, key: &[u8], versions: &[Version]) -> Result<(), CheckpointError> {
        if versions.is_empty() {
            return Ok(());
        }
        if self.footer.keys > 0 && *key <= *self.key {
            return Err(CheckpointError::Order);
        }
        self.key.clear();
        self.key.extend_from_slice(key);
        let mut rest = versions;
        while !rest.is_empty() {
            let (piece, behind) = rest.split_at(rest.len().min(INDEX_ENTRY_VERSIONS));
            rest = behind;
            entry::encode(&mut self.chunk, key, piece, !rest.is_empty())
                .map_err(CheckpointError::Staged)?;
            self.entries += 1;
            if self.chunk.len() >= INDEX_CHUNK_BYTES {
                self.close_chunk(ChunkKind::Entries);
            }
        }
        for version in versions {
            if let Value::Sealed(slot) = &version.value {
                *self.live.entry(slot.page.file).or_default() += weight(slot.len);
            }
        }
        self.footer.keys += 1;
        self.footer.versions += versions.len() as u64;
        Ok(())
    }

    /// Writes buffered chunks; see [`FileWriter::write_out`].
    pub async fn write_out(&mut self) -> Result<(), CheckpointError> {
        Ok(self.file.write_out().await?)
    }

    /// Writes the footer and syncs the file. [`super::commit`] syncs the directory.
    ///
    /// `files` lists the current page files ([`crate::mvcc::pages::Pages::files`]). The footer
    /// omits those that no entry references.
    pub async fn finish(mut self, files: &[FileImage]) -> Result<IndexSummary, CheckpointError> {
        if self.entries > 0 {
            self.close_chunk(ChunkKind::Entries);
        }
        for (number, live) in std::mem::take(&mut self.live) {
            let file = files.iter().find(|file| file.number == number);
            let file = file.ok_or(CheckpointError::NoFile(number))?;
            self.footer.files.push(FileImage { live, ..*file });
        }
        self.chunk = self.footer.encode();
        self.close_chunk(ChunkKind::Footer);
        Ok(IndexSummary {
            bytes: self.file.finish().await?,
            checksum: self.checksum,
            footer: self.footer,
        })
    }

    fn close_chunk(&mut self, kind: ChunkKind) {
        assert!(
            self.chunk.len() <= INDEX_CHUNK_BYTES_MAX,
            "chunk exceeds its size limit"
        );
        let head = ChunkHead {
            kind,
            number: self.chunks,
            entries: self.entries,
            payload_len: self.chunk.len() as u32,
            previous: self.checksum,
        };
        self.checksum = head.encode(&self.chunk, &mut self.file.out);
        self.file.out.append(&mut self.chunk);
        self.chunks += 1;
        self.entries = 0;
    }
}
