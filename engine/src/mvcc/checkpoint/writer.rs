//! Writes one section of a shard's index file in bounded steps, with buffered I/O.

use std::collections::BTreeMap;

use super::{CheckpointError, entry, index_path};
use crate::env::Disk;
use crate::format::checkpoint::{
    ChunkHead, ChunkKind, FileImage, Footer, INDEX_VERSION, IndexHead,
};
use crate::format::manifest::{Section, ShardImage};
use crate::format::raw::u32_at;
use crate::format::stream::FileWriter;
use crate::limits::{INDEX_CHUNK_BYTES, INDEX_CHUNK_BYTES_MAX, INDEX_ENTRY_VERSIONS, STEP_KEYS};
use crate::mvcc::pages::weight;
use crate::mvcc::version::{Value, Version, shared_len};
use crate::mvcc::{Index, Saver};

/// Dropping the writer leaves a partial section, which no manifest names.
pub struct IndexWriter {
    /// Buffers finished chunks.
    file: FileWriter,
    /// Payload of the chunk being filled.
    chunk: Vec<u8>,
    entries: u32,
    chunks: u32,
    checksum: u32,
    /// The entry being filled: its key, the prefix that it leaves out, and its encoded versions.
    key: Vec<u8>,
    shared: usize,
    versions: Vec<u8>,
    count: usize,
    head: IndexHead,
    /// The sections before this one.
    image: ShardImage,
    footer: Footer,
    live: BTreeMap<u32, u64>,
}

impl IndexWriter {
    /// Begins a delta after the sections of `image`. If it has none, creates a file, which must not
    /// exist: generations are never reused.
    pub async fn begin(
        disk: &Disk,
        head: IndexHead,
        image: ShardImage,
    ) -> Result<Self, CheckpointError> {
        assert_eq!(head.version, INDEX_VERSION, "older versions are only read");
        let path = |generation| index_path(generation, head.shard);
        let mut file = match image.index_bytes() {
            0 => FileWriter::create(disk, path(head.generation)).await?,
            len => FileWriter::go_on(disk, path(image.file_generation()), len).await?,
        };
        file.out.extend_from_slice(&head.encode());
        Ok(Self {
            checksum: u32_at(&file.out, 60),
            file,
            chunk: Vec::new(),
            entries: 0,
            chunks: 0,
            key: Vec::new(),
            shared: 0,
            versions: Vec::new(),
            count: 0,
            head,
            image,
            footer: Footer::default(),
            live: BTreeMap::new(),
        })
    }

    /// Adds the next step of `saver`. Returns whether more remain.
    pub fn push_step(&mut self, saver: &mut Saver, index: &Index) -> Result<bool, CheckpointError> {
        let mut failure = None;
        let more = saver.step(index, 2 * STEP_KEYS, &mut |key, version| {
            if let Err(error) = self.push(key, version) {
                failure = Some(error);
            }
        });
        failure.map_or(Ok(more), Err)
    }

    /// Adds a version or tombstone. Keys must ascend, and so must the revisions of each. After an
    /// error, abandon the checkpoint.
    pub fn push(&mut self, key: &[u8], version: &Version) -> Result<(), CheckpointError> {
        let shared = shared_len(key, &self.key);
        let order = key.get(shared).cmp(&self.key.get(shared));
        if order.is_lt() {
            return Err(CheckpointError::Order);
        }
        if order.is_gt() || self.count == INDEX_ENTRY_VERSIONS {
            self.close_entry(order.is_eq());
            self.key.truncate(shared);
            self.key.extend_from_slice(&key[shared..]);
            self.shared = shared;
        }
        entry::put_version(&mut self.versions, version).map_err(CheckpointError::Staged)?;
        self.count += 1;
        if let Value::Sealed(slot) = &version.value {
            *self.live.entry(slot.page.file).or_default() += weight(slot.len);
        }
        Ok(())
    }

    /// Writes buffered chunks; see [`FileWriter::write_out`].
    pub async fn write_out(&mut self) -> Result<(), CheckpointError> {
        Ok(self.file.write_out().await?)
    }

    /// See [`FileWriter::write_out_within`].
    pub async fn write_out_within(&mut self, bytes: usize) -> Result<(), CheckpointError> {
        Ok(self.file.write_out_within(bytes).await?)
    }

    /// Writes the footer and syncs the file. [`super::commit`] syncs the directory.
    ///
    /// `files` are the page files that the checkpoint may reference. A first section omits those
    /// that it does not.
    pub async fn finish(
        mut self,
        files: &[FileImage],
        next_file: u32,
    ) -> Result<ShardImage, CheckpointError> {
        self.close_entry(false);
        if self.entries > 0 {
            self.close_chunk(ChunkKind::Entries);
        }
        for file in files {
            let live = self.live.remove(&file.number).unwrap_or(0);
            if live > 0 || !self.image.sections.is_empty() {
                self.footer.files.push(FileImage { live, ..*file });
            }
        }
        if let Some((number, _)) = self.live.pop_first() {
            return Err(CheckpointError::NoFile(number));
        }
        self.chunk = self.footer.encode();
        self.close_chunk(ChunkKind::Footer);
        let section = Section {
            version: self.head.version,
            generation: self.head.generation,
            settled: self.head.settled,
            bytes: self.file.finish().await? - self.image.index_bytes(),
            checksum: self.checksum,
            versions: self.footer.versions,
        };
        self.image.sections.push(section);
        Ok(ShardImage {
            next_file,
            ..self.image
        })
    }

    fn close_entry(&mut self, more: bool) {
        let versions = std::mem::take(&mut self.count) as u64;
        if versions == 0 {
            return;
        }
        let (shared, suffix) = (self.shared, &self.key[self.shared..]);
        let entry = entry::Entry {
            shared,
            suffix,
            versions,
            more,
        };
        entry::put_entry(&mut self.chunk, &entry);
        self.chunk.append(&mut self.versions);
        self.entries += 1;
        self.footer.keys += u64::from(!more);
        self.footer.versions += versions;
        if self.chunk.len() >= INDEX_CHUNK_BYTES {
            self.close_chunk(ChunkKind::Entries);
        }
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
