//! Reads and validates one shard's index file, one chunk per step.

use super::entry::{take_entry, take_version};
use super::{CheckpointError, index_path};
use crate::env::{Disk, DiskFile, OpenMode};
use crate::format::checkpoint::{
    CHUNK_HEAD_BYTES, ChunkHead, ChunkKind, Footer, INDEX_HEAD_BYTES, IndexHead, ShardImage,
};
use crate::format::fault::{Fault, IoContext};
use crate::format::raw::u32_at;
use crate::limits::WRITE_BYTES;
use crate::mvcc::version::{Key, Version};

pub struct IndexReader<D: Disk> {
    file: D::File,
    path: String,
    image: ShardImage,
    /// Read buffer, starting at file position `offset`. The first `taken` bytes are consumed.
    bytes: Vec<u8>,
    taken: usize,
    offset: u64,
    checksum: u32,
    chunks: u32,
    /// A key whose versions continue in the next entry.
    open: Option<(Key, Vec<Version>)>,
    last: Option<Key>,
    keys: u64,
    versions: u64,
    footer: Option<Footer>,
}

impl<D: Disk> IndexReader<D> {
    /// Opens the index file that a manifest names and checks its header.
    pub async fn open(
        disk: &D,
        head: IndexHead,
        image: ShardImage,
    ) -> Result<Self, CheckpointError> {
        let path = index_path(head.generation, head.shard);
        let opened = disk.open(&path, OpenMode::READ).await;
        let file = opened.io_context("open", &path)?;
        let len = file.len().await.io_context("get the file size", &path)?;
        let mut reader = Self {
            file,
            path,
            image,
            bytes: Vec::new(),
            taken: 0,
            offset: 0,
            checksum: 0,
            chunks: 0,
            open: None,
            last: None,
            keys: 0,
            versions: 0,
            footer: None,
        };
        if len != image.index_bytes {
            let wanted = image.index_bytes;
            let what = format!("file size mismatch: the manifest says {wanted}");
            return Err(Fault::corrupt(&reader.path, len, what).into());
        }
        reader.fill(INDEX_HEAD_BYTES).await?;
        head.check(&reader.path, &reader.bytes)?;
        reader.checksum = u32_at(&reader.bytes, 60);
        reader.taken = INDEX_HEAD_BYTES;
        Ok(reader)
    }

    /// Reads one chunk and passes each key and its versions to `take`, in key order. Returns
    /// `false` at the end of the file. The data is not fully validated until then.
    pub async fn step(
        &mut self,
        take: &mut impl FnMut(Key, Vec<Version>),
    ) -> Result<bool, CheckpointError> {
        if self.footer.is_some() {
            return Ok(false);
        }
        self.fill(CHUNK_HEAD_BYTES).await?;
        let head = ChunkHead::read(&self.bytes[self.taken..]).map_err(|what| self.bad(what))?;
        let len = CHUNK_HEAD_BYTES + head.payload_len as usize;
        self.fill(len).await?;
        let chunk = &self.bytes[self.taken..self.taken + len];
        let checksum = head.check(chunk).map_err(|what| self.bad(what))?;
        if (head.number, head.previous) != (self.chunks, self.checksum) {
            return Err(self.bad("missing, duplicate or foreign chunk"));
        }
        self.checksum = checksum;
        self.chunks += 1;
        match head.kind {
            ChunkKind::Entries => {
                // Move the buffer out so that `self` can be borrowed mutably.
                let bytes = std::mem::take(&mut self.bytes);
                let payload = &bytes[self.taken + CHUNK_HEAD_BYTES..self.taken + len];
                let entries = self.entries(payload, head.entries, take);
                self.bytes = bytes;
                entries.map_err(|what| self.bad(what))?;
                self.taken += len;
                Ok(true)
            }
            ChunkKind::Footer => {
                self.end(len).await?;
                Ok(false)
            }
        }
    }

    /// The footer, once [`IndexReader::step`] has returned `false`.
    pub fn footer(&self) -> Option<&Footer> {
        self.footer.as_ref()
    }

    fn entries(
        &mut self,
        mut bytes: &[u8],
        count: u32,
        take: &mut impl FnMut(Key, Vec<Version>),
    ) -> Result<(), &'static str> {
        const CUT: &str = "invalid chunk entry";
        for _ in 0..count {
            let entry = take_entry(&mut bytes).ok_or(CUT)?;
            let (key, mut versions) = match self.open.take() {
                Some((key, versions)) if *key == *entry.key => (key, versions),
                Some(_) => return Err("incomplete key"),
                None => {
                    if self.last.as_ref().is_some_and(|last| *entry.key <= **last) {
                        return Err("keys out of order");
                    }
                    // The count is untrusted, so cap the allocation.
                    let room = entry.versions.min(bytes.len() as u64) as usize;
                    (Key::from(entry.key), Vec::with_capacity(room))
                }
            };
            for _ in 0..entry.versions {
                versions.push(take_version(&mut bytes).ok_or(CUT)?);
            }
            self.versions += entry.versions;
            if entry.more {
                self.open = Some((key, versions));
                continue;
            }
            self.keys += 1;
            self.last = Some(Key::clone(&key));
            take(key, versions);
        }
        match bytes {
            [] => Ok(()),
            _ => Err("trailing bytes in chunk"),
        }
    }

    async fn end(&mut self, len: usize) -> Result<(), CheckpointError> {
        let payload = &self.bytes[self.taken + CHUNK_HEAD_BYTES..self.taken + len];
        let footer = Footer::decode(payload).ok_or_else(|| self.bad("invalid footer"))?;
        if self.open.is_some() || (footer.keys, footer.versions) != (self.keys, self.versions) {
            return Err(self.bad("footer count mismatch"));
        }
        if self.checksum != self.image.index_checksum {
            return Err(self.bad("file checksum does not match the manifest"));
        }
        self.taken += len;
        let at = self.offset + self.taken as u64;
        let padding = self.image.index_bytes.saturating_sub(at);
        if padding >= crate::limits::BLOCK_BYTES as u64 {
            return Err(self.bad("trailing bytes after the footer"));
        }
        self.fill(padding as usize).await?;
        if self.bytes[self.taken..].iter().any(|&byte| byte != 0) {
            return Err(self.bad("trailing bytes after the footer"));
        }
        self.footer = Some(footer);
        Ok(())
    }

    /// Reads until the buffer holds at least `len` unconsumed bytes.
    async fn fill(&mut self, len: usize) -> Result<(), CheckpointError> {
        while self.bytes.len() - self.taken < len {
            let at = self.offset + self.bytes.len() as u64;
            let left = self.image.index_bytes.saturating_sub(at);
            let read = self
                .file
                .read(at, left.min(WRITE_BYTES as u64) as usize)
                .await
                .io_context("read", &self.path)?;
            if read.is_empty() {
                return Err(self.bad("the file ends inside a chunk"));
            }
            self.bytes.drain(..self.taken);
            self.offset += self.taken as u64;
            self.taken = 0;
            self.bytes.extend_from_slice(&read);
        }
        Ok(())
    }

    /// A corruption error at the current chunk's offset.
    fn bad(&self, what: &str) -> CheckpointError {
        Fault::corrupt(&self.path, self.offset + self.taken as u64, what).into()
    }
}
