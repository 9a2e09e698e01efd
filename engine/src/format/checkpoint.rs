//! On-disk format of a shard's index file. `mvcc/checkpoint` does the I/O.
//!
//! The file is a series of sections, which the [`super::manifest`] lists. The first has the whole
//! index of one checkpoint. Each later checkpoint appends a delta: for each key that has changed,
//! all its versions from some revision on, in place of those that earlier sections have from there.
//! Compacted versions are dropped on loading, and only the last footer's page files count.
//!
//! A section is a header, chunks of entries in key order, one footer chunk, and zero padding to a
//! block boundary:
//!
//! | offset | bytes | field of the header (little endian) |
//! |---|---|---|
//! | 0 | 8 | magic `STOAINDX` |
//! | 8 | 2 | format version, 1 or 2 |
//! | 10 | 2 | shard |
//! | 12 | 4 | zero |
//! | 16 | 8 | generation |
//! | 24 | 8 | settled revision of the checkpoint |
//! | 32 | 8 | cluster |
//! | 40 | 8 | member |
//! | 48 | 12 | zero |
//! | 60 | 4 | CRC32C of bytes 0..60 |
//!
//! | offset | bytes | field of a chunk |
//! |---|---|---|
//! | 0 | 4 | magic `CHNK` |
//! | 4 | 1 | kind: 1 entries, 2 footer |
//! | 5 | 3 | zero |
//! | 8 | 4 | number, from 0 |
//! | 12 | 4 | entries in it |
//! | 16 | 4 | length of the payload, bytes |
//! | 20 | 4 | checksum of the chunk before, or of the header |
//! | 24 | 4 | CRC32C of bytes 0..24 and the payload |
//! | 28 | | payload |
//!
//! The checksums form a chain, which detects a missing, duplicated, reordered or foreign chunk. The
//! footer's checksum, also stored in the manifest, therefore covers the whole section.
//!
//! An entry consists of (numbers are LEB128): from version 2 on, the length of the prefix that its
//! key shares with the one before; the length of the key's rest, that rest, `versions * 2 + more`,
//! then the versions. `more` is 1 if the next entry continues the same key. A version consists of:
//! `place * 2 + has lease`, main, sub; unless it is a delete, `main - create revision`, version,
//! file, block, slot, value length; then the lease, if any. `place` is 0 for a delete, 1 for a
//! page.

use super::fault::Fault;
use super::identity::Identity;
use super::raw::{put, u16_at, u32_at, u64_at};
use super::varint;
use crate::ids::ShardId;
use crate::limits::INDEX_CHUNK_BYTES_MAX;

pub const INDEX_VERSION: u16 = 2;
pub const INDEX_HEAD_BYTES: usize = 64;
pub const CHUNK_HEAD_BYTES: usize = 28;

const INDEX_MAGIC: [u8; 8] = *b"STOAINDX";
const CHUNK_MAGIC: u32 = u32::from_le_bytes(*b"CHNK");

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IndexHead {
    pub version: u16,
    pub identity: Identity,
    pub shard: ShardId,
    pub generation: u64,
    pub settled: i64,
}

impl IndexHead {
    pub fn encode(&self) -> [u8; INDEX_HEAD_BYTES] {
        let mut head = [0; INDEX_HEAD_BYTES];
        put(&mut head, 0, INDEX_MAGIC);
        put(&mut head, 8, self.version.to_le_bytes());
        put(&mut head, 10, self.shard.0.to_le_bytes());
        put(&mut head, 16, self.generation.to_le_bytes());
        put(&mut head, 24, self.settled.to_le_bytes());
        put(&mut head, 32, self.identity.cluster.0.to_le_bytes());
        put(&mut head, 40, self.identity.member.0.to_le_bytes());
        let crc = crc32c::crc32c(&head[..60]);
        put(&mut head, 60, crc.to_le_bytes());
        head
    }

    /// The header that `bytes` are, if it is valid and of a known version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let head = Self {
            version: u16_at(bytes, 8),
            identity: Identity::new(u64_at(bytes, 32), u64_at(bytes, 40)),
            shard: ShardId(u16_at(bytes, 10)),
            generation: u64_at(bytes, 16),
            settled: u64_at(bytes, 24) as i64,
        };
        (head.version <= INDEX_VERSION && head.encode() == bytes).then_some(head)
    }

    /// Checks that `bytes` starts with a valid header equal to `self`.
    pub fn check(&self, path: &str, bytes: &[u8]) -> Result<(), Fault> {
        let bad = |what: &str| Fault::corrupt(path, 0, what);
        let Some(head) = bytes.get(..INDEX_HEAD_BYTES) else {
            return Err(bad("truncated header"));
        };
        if head[..8] != INDEX_MAGIC {
            return Err(bad("bad magic number"));
        }
        if crc32c::crc32c(&head[..60]) != u32_at(head, 60) {
            return Err(bad("header checksum mismatch"));
        }
        let found = u16_at(head, 8);
        if found > INDEX_VERSION {
            return Err(Fault::newer(path, found, INDEX_VERSION));
        }
        Identity::new(u64_at(head, 32), u64_at(head, 40)).check(&self.identity, path)?;
        if head != self.encode() {
            return Err(bad("index belongs to another shard or checkpoint"));
        }
        Ok(())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChunkKind {
    /// Entries, in key order.
    Entries,
    /// Counts and page files; the last chunk.
    Footer,
}

impl ChunkKind {
    fn code(self) -> u8 {
        match self {
            Self::Entries => 1,
            Self::Footer => 2,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChunkHead {
    pub kind: ChunkKind,
    pub number: u32,
    pub entries: u32,
    pub payload_len: u32,
    /// Checksum of the previous chunk, or of the file header for the first chunk.
    pub previous: u32,
}

impl ChunkHead {
    /// Appends the header for `payload` to `out` and returns the chunk's checksum. The caller
    /// appends the payload.
    pub fn encode(&self, payload: &[u8], out: &mut Vec<u8>) -> u32 {
        assert_eq!(
            self.payload_len as usize,
            payload.len(),
            "invalid payload length"
        );
        let mut head = [0; CHUNK_HEAD_BYTES];
        put(&mut head, 0, CHUNK_MAGIC.to_le_bytes());
        head[4] = self.kind.code();
        put(&mut head, 8, self.number.to_le_bytes());
        put(&mut head, 12, self.entries.to_le_bytes());
        put(&mut head, 16, self.payload_len.to_le_bytes());
        put(&mut head, 20, self.previous.to_le_bytes());
        let crc = crc32c::crc32c_append(crc32c::crc32c(&head[..24]), payload);
        put(&mut head, 24, crc.to_le_bytes());
        out.extend_from_slice(&head);
        crc
    }

    /// Parses the header at the start of `bytes`, which must hold at least [`CHUNK_HEAD_BYTES`].
    /// The fields are untrusted until [`ChunkHead::check`] succeeds.
    pub fn read(bytes: &[u8]) -> Result<Self, &'static str> {
        if u32_at(bytes, 0) != CHUNK_MAGIC {
            return Err("bad chunk magic number");
        }
        let kind = match bytes[4] {
            1 => ChunkKind::Entries,
            2 => ChunkKind::Footer,
            _ => return Err("unknown chunk type"),
        };
        let payload_len = u32_at(bytes, 16);
        if payload_len as usize > INDEX_CHUNK_BYTES_MAX {
            return Err("invalid chunk length");
        }
        Ok(Self {
            kind,
            number: u32_at(bytes, 8),
            entries: u32_at(bytes, 12),
            payload_len,
            previous: u32_at(bytes, 20),
        })
    }

    /// Checks the whole chunk in `bytes`, header and payload, and returns its checksum.
    pub fn check(&self, bytes: &[u8]) -> Result<u32, &'static str> {
        let crc = u32_at(bytes, 24);
        let payload = &bytes[CHUNK_HEAD_BYTES..];
        assert_eq!(
            self.payload_len as usize,
            payload.len(),
            "invalid payload length"
        );
        if crc32c::crc32c_append(crc32c::crc32c(&bytes[..24]), payload) != crc {
            return Err("chunk checksum mismatch");
        }
        Ok(crc)
    }
}

/// A footer's description of one page file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileImage {
    pub number: u32,
    /// Number of valid blocks at the start of the file. Anything after them is garbage.
    pub blocks: u32,
    /// Weight of all records written to the file (see `mvcc/pages`), in bytes.
    pub total: u64,
    /// Weight of the records that this section references, in bytes.
    pub live: u64,
}

/// The last chunk of a section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Footer {
    pub keys: u64,
    pub versions: u64,
    /// The page files, sorted by number: at least those that the uncompacted versions of this and
    /// all earlier sections reference.
    pub files: Vec<FileImage>,
}

impl Footer {
    pub fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        varint::put(&mut out, self.keys);
        varint::put(&mut out, self.versions);
        varint::put(&mut out, self.files.len() as u64);
        for file in &self.files {
            varint::put(&mut out, u64::from(file.number));
            varint::put(&mut out, u64::from(file.blocks));
            varint::put(&mut out, file.total);
            varint::put(&mut out, file.live);
        }
        out
    }

    /// Parses the payload of a footer chunk. Returns `None` if it is malformed.
    pub fn decode(payload: &[u8]) -> Option<Self> {
        let mut rest = payload;
        let keys = varint::take(&mut rest)?;
        let versions = varint::take(&mut rest)?;
        let count = varint::take(&mut rest)?;
        let mut files = Vec::new();
        for _ in 0..count {
            files.push(FileImage {
                number: varint::take(&mut rest)?.try_into().ok()?,
                blocks: varint::take(&mut rest)?.try_into().ok()?,
                total: varint::take(&mut rest)?,
                live: varint::take(&mut rest)?,
            });
        }
        let ascending = files.is_sorted_by(|a, b| a.number < b.number);
        (rest.is_empty() && ascending).then_some(Self {
            keys,
            versions,
            files,
        })
    }
}

#[cfg(test)]
mod tests;
