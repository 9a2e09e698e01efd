//! Reads and validates one section of an index file, key by key.

use std::ops::Range;

use super::CheckpointError;
use super::entry::{take_entry, take_version};
use crate::env::DiskFile;
use crate::format::checkpoint::{
    CHUNK_HEAD_BYTES, ChunkHead, ChunkKind, Footer, INDEX_HEAD_BYTES, IndexHead,
};
use crate::format::fault::{Fault, IoContext};
use crate::format::manifest::Section;
use crate::format::raw::u32_at;
use crate::limits::{BLOCK_BYTES, INDEX_CHUNK_BYTES, WRITE_BYTES};
use crate::mvcc::packed::Packed;

/// All sections are open at once, so each reads only about 1/N of itself at a time.
const READ_PARTS: u64 = 16;

pub(super) struct SectionReader {
    file: DiskFile,
    path: String,
    pub section: Section,
    /// The part of the file that has not been read.
    unread: Range<u64>,
    /// The bytes before that. The first `taken` are consumed.
    bytes: Vec<u8>,
    taken: usize,
    /// The rest of the current chunk in `bytes`, and its number of entries.
    payload: Range<usize>,
    entries: u32,
    checksum: u32,
    chunks: u32,
    counted: Footer,
    pub key: Vec<u8>,
    /// The caller takes them.
    pub versions: Vec<Packed>,
    /// Known at the end.
    pub footer: Footer,
}

impl SectionReader {
    pub fn new(file: DiskFile, path: &str, bytes: Range<u64>, section: Section) -> Self {
        Self {
            file,
            path: path.to_owned(),
            section,
            unread: bytes,
            bytes: Vec::new(),
            taken: 0,
            payload: 0..0,
            entries: 0,
            checksum: 0,
            chunks: 0,
            counted: Footer::default(),
            key: Vec::new(),
            versions: Vec::new(),
            footer: Footer::default(),
        }
    }

    pub async fn check_head(&mut self, head: IndexHead) -> Result<(), CheckpointError> {
        let len = self
            .file
            .len()
            .await
            .io_context("get the file size", &self.path)?;
        if len < self.unread.end {
            let what = format!("file size mismatch: the manifest says {}", self.unread.end);
            return Err(Fault::corrupt(&self.path, len, what).into());
        }
        self.fill(INDEX_HEAD_BYTES).await?;
        head.check(&self.path, &self.bytes)?;
        (self.checksum, self.taken) = (u32_at(&self.bytes, 60), INDEX_HEAD_BYTES);
        Ok(())
    }

    /// Reads the next key and its versions. Returns `false` at the end.
    pub async fn advance(&mut self) -> Result<bool, CheckpointError> {
        let mut is_continued = false;
        loop {
            while self.entries == 0 {
                // Boxed, since this future is made for every key.
                if !Box::pin(self.next_chunk()).await? {
                    let counts = |it: &Footer| (it.keys, it.versions);
                    return match is_continued || counts(&self.footer) != counts(&self.counted) {
                        true => Err(self.bad("footer count mismatch")),
                        false => Ok(false),
                    };
                }
            }
            is_continued = self
                .next_entry(is_continued)
                .map_err(|what| self.bad(what))?;
            if !is_continued {
                self.counted.keys += 1;
                return Ok(true);
            }
        }
    }

    /// Checks the checksums of all chunks. Awaits `pause` with the size of each.
    pub async fn verify(mut self, pause: impl AsyncFn(u64)) -> Result<(), CheckpointError> {
        while self.next_chunk().await? {
            pause(std::mem::take(&mut self.payload).len() as u64).await;
        }
        Ok(())
    }

    /// Returns whether the key has another entry.
    fn next_entry(&mut self, is_continued: bool) -> Result<bool, &'static str> {
        const CUT: &str = "invalid chunk entry";
        let mut bytes = &self.bytes[self.payload.clone()];
        let entry = take_entry(&mut bytes, self.section.version).ok_or(CUT)?;
        match entry.suffix.cmp(self.key.get(entry.shared..).ok_or(CUT)?) {
            order if is_continued && order.is_ne() => return Err("incomplete key"),
            order if !is_continued && order.is_le() => return Err("keys out of order"),
            _ => {}
        }
        self.key.truncate(entry.shared);
        self.key.extend_from_slice(entry.suffix);
        for _ in 0..entry.versions {
            self.versions
                .push(take_version(&mut bytes).ok_or(CUT)?.into());
        }
        self.counted.versions += entry.versions;
        self.payload.start = self.payload.end - bytes.len();
        self.entries -= 1;
        Ok(entry.more)
    }

    /// Returns `false` if it is the footer.
    async fn next_chunk(&mut self) -> Result<bool, CheckpointError> {
        if !self.payload.is_empty() {
            return Err(self.bad("trailing bytes in chunk"));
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
        (self.checksum, self.entries) = (checksum, head.entries);
        self.payload = self.taken + CHUNK_HEAD_BYTES..self.taken + len;
        self.chunks += 1;
        self.taken += len;
        match head.kind {
            ChunkKind::Entries => Ok(true),
            ChunkKind::Footer => self.end().await.map(|()| false),
        }
    }

    async fn end(&mut self) -> Result<(), CheckpointError> {
        let footer = Footer::decode(&self.bytes[self.payload.clone()]);
        self.footer = footer.ok_or_else(|| self.bad("invalid footer"))?;

        if self.checksum != self.section.checksum {
            return Err(self.bad("file checksum does not match the manifest"));
        }
        let padding = (self.unread.end - self.offset()) as usize;
        self.fill(padding.min(BLOCK_BYTES)).await?;
        if padding >= BLOCK_BYTES || self.bytes[self.taken..].iter().any(|&byte| byte != 0) {
            return Err(self.bad("trailing bytes after the footer"));
        }
        Ok(())
    }

    /// Reads until the buffer holds at least `len` unconsumed bytes.
    async fn fill(&mut self, len: usize) -> Result<(), CheckpointError> {
        let usual =
            (self.section.bytes / READ_PARTS + 1).next_multiple_of(INDEX_CHUNK_BYTES as u64);
        while self.bytes.len() - self.taken < len {
            let Range { start, end } = self.unread;
            let read = self
                .file
                .read(start, WRITE_BYTES.min(usual.min(end - start) as usize));
            let read = read.await.io_context("read", &self.path)?;
            if read.is_empty() {
                return Err(self.bad("the file ends inside a chunk"));
            }
            self.bytes.drain(..std::mem::take(&mut self.taken));
            self.bytes.extend_from_slice(&read);
            self.unread.start += read.len() as u64;
        }
        Ok(())
    }

    fn offset(&self) -> u64 {
        self.unread.start - (self.bytes.len() - self.taken) as u64
    }

    fn bad(&self, what: &str) -> CheckpointError {
        Fault::corrupt(&self.path, self.offset(), what).into()
    }
}
