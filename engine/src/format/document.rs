//! A document is a small file that is written whole and replaced atomically. The superblock, the
//! manifest and the slots of the witness use this format.
//!
//! | offset | bytes | field (little endian) |
//! |---|---|---|
//! | 0 | 8 | magic of the kind of document |
//! | 8 | 2 | format version of the kind |
//! | 10 | 2 | zero |
//! | 12 | 4 | length of the payload, bytes |
//! | 16 | 4 | CRC32C of everything behind this header, padding included |
//! | 20 | 4 | the store, or zero |
//! | 24 | 4 | zero |
//! | 28 | 4 | CRC32C of bytes 0..28 |
//! | 32 | | payload: an rkyv archive, its root last |
//! | | | zeros up to the next block |
//!
//! The header layout is the same in every version, so that an older build can distinguish a newer
//! file from a corrupt one.

use rkyv::util::AlignedVec;

use super::fault::{Fault, IoContext, join};
use super::raw::{put, u16_at, u32_at};
use crate::env::{DirectBuf, Disk, OpenMode, none_if_missing};
use crate::ids::StoreId;
use crate::limits::{BLOCK_BYTES, DOCUMENT_BYTES_MAX};

pub const HEAD_BYTES: usize = 32;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind {
    pub magic: [u8; 8],
    /// The only format version that is written and read.
    pub version: u16,
}

impl Kind {
    /// Returns the file contents for `payload`, padded to a multiple of the block size.
    pub fn encode(&self, payload: &[u8]) -> Vec<u8> {
        self.encode_for(StoreId(0), payload)
    }

    /// As [`Kind::encode`], for a document that names its store.
    pub fn encode_for(&self, store: StoreId, payload: &[u8]) -> Vec<u8> {
        let payload_len = u32::try_from(payload.len()).expect("a document is far below 4 GiB");
        let mut image = vec![0; (HEAD_BYTES + payload.len()).next_multiple_of(BLOCK_BYTES)];
        image[HEAD_BYTES..HEAD_BYTES + payload.len()].copy_from_slice(payload);
        let crc = crc32c::crc32c(&image[HEAD_BYTES..]);
        put(&mut image, 0, self.magic);
        put(&mut image, 8, self.version.to_le_bytes());
        put(&mut image, 12, payload_len.to_le_bytes());
        put(&mut image, 16, crc.to_le_bytes());
        put(&mut image, 20, store.0.to_le_bytes());
        let head_crc = crc32c::crc32c(&image[..28]);
        put(&mut image, 28, head_crc.to_le_bytes());
        image
    }

    /// Validates the file contents `image` and returns the payload, aligned for rkyv.
    pub fn decode(&self, path: &str, image: &[u8]) -> Result<AlignedVec, Fault> {
        let bad = |offset: usize, what: &str| Fault::corrupt(path, offset as u64, what);
        if image.len() < HEAD_BYTES {
            return Err(bad(image.len(), "truncated header"));
        }
        if image[..8] != self.magic {
            return Err(bad(0, "bad magic number"));
        }
        if crc32c::crc32c(&image[..28]) != u32_at(image, 28) {
            return Err(bad(0, "header checksum mismatch"));
        }
        let found = u16_at(image, 8);
        if found > self.version {
            return Err(Fault::newer(path, found, self.version));
        }
        if found < self.version {
            let path = path.to_owned();
            return Err(Fault::Older {
                path,
                found,
                oldest: self.version,
            });
        }
        let payload_len = u32_at(image, 12) as usize;
        if image.len() != (HEAD_BYTES + payload_len).next_multiple_of(BLOCK_BYTES) {
            return Err(bad(image.len(), "file size mismatch"));
        }
        if crc32c::crc32c(&image[HEAD_BYTES..]) != u32_at(image, 16) {
            return Err(bad(HEAD_BYTES, "content checksum mismatch"));
        }
        let mut payload = AlignedVec::with_capacity(payload_len);
        payload.extend_from_slice(&image[HEAD_BYTES..HEAD_BYTES + payload_len]);
        Ok(payload)
    }
}

/// The store that a document names. [`Kind::decode`] must have accepted `image`.
pub fn store_of(image: &[u8]) -> StoreId {
    StoreId(u32_at(image, 20))
}

/// The document at the start of `bytes`, by the length that its header gives.
pub fn within(bytes: &[u8]) -> &[u8] {
    let len = |head| (HEAD_BYTES + u32_at(head, 12) as usize).next_multiple_of(BLOCK_BYTES);
    let end = bytes.get(..HEAD_BYTES).map(len);
    end.and_then(|end| bytes.get(..end)).unwrap_or(bytes)
}

/// A copy of `image` with the length that its header gives, and zeros for all but the payload.
pub fn with_padding(image: &[u8]) -> Vec<u8> {
    let mut padded = image.to_vec();
    if image.len() >= HEAD_BYTES {
        padded.truncate(HEAD_BYTES + u32_at(image, 12) as usize);
        padded.resize(padded.len().next_multiple_of(BLOCK_BYTES), 0);
    }
    padded
}

/// Atomically replaces `dir/name`: writes and syncs `dir/temp`, renames it, then syncs the
/// directory. A crash leaves either the old or the new document.
///
/// The temporary file must not exist. [`remove_leftover`] removes one left by a crash.
///
/// # Errors
/// If the disk is full, the old document remains current. After any other error, either may be.
pub async fn replace(
    disk: &Disk,
    dir: &str,
    name: &str,
    temp: &str,
    image: &[u8],
) -> Result<(), Fault> {
    let (path, temp) = (join(dir, name), join(dir, temp));
    assert!(
        image.len().is_multiple_of(BLOCK_BYTES),
        "a document of whole blocks"
    );
    if let Err(fault) = write_new(disk, &temp, image).await {
        // Best effort: do not let a partial file waste space on a full disk.
        let _ = disk.remove(&temp).await;
        return Err(fault);
    }
    if let Err(fault) = disk.rename(&temp, &path).await.io_context("rename", &path) {
        let _ = disk.remove(&temp).await;
        return Err(fault);
    }
    // The rename has happened, so never return `NoSpace`, which implies the old document is
    // current.
    let synced = disk.sync_dir_waiting(dir).await;
    synced.map_err(|error| Fault::fatal_io(dir, "sync the directory", &error))
}

/// Creates and syncs the file at `path`, but not its directory.
pub(crate) async fn write_new(disk: &Disk, path: &str, image: &[u8]) -> Result<(), Fault> {
    let opened = disk.open(path, OpenMode::CREATE).await;
    let file = opened.io_context("create", path)?;
    let mut buf = DirectBuf::zeroed(image.len());
    buf.as_mut().copy_from_slice(image);
    file.write(0, buf).await.io_context("write", path)?;
    file.sync().await.io_context("sync", path)
}

/// Reads the whole file at `path`. Returns `None` if it does not exist.
pub async fn read(disk: &Disk, path: &str) -> Result<Option<bytes::Bytes>, Fault> {
    let opened = none_if_missing(disk.open(path, OpenMode::READ).await);
    let Some(file) = opened.io_context("open", path)? else {
        return Ok(None);
    };
    let len = file.len().await.io_context("get the file size", path)?;
    if len > DOCUMENT_BYTES_MAX as u64 {
        return Err(Fault::corrupt(path, len, "file size mismatch"));
    }
    let image = file.read(0, len as usize).await.io_context("read", path)?;
    Ok(Some(image))
}

/// Removes the temporary file of an interrupted [`replace`], if there is one.
pub async fn remove_leftover(disk: &Disk, dir: &str, temp: &str) -> Result<(), Fault> {
    let path = join(dir, temp);
    let removed = none_if_missing(disk.remove(&path).await);
    removed.io_context("remove", &path).map(drop)
}
