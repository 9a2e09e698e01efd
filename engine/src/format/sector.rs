//! Per-sector stamps in a log segment. Sector writes are atomic, so the stamp shows whether a
//! sector has been written since the file was last recycled. Recovery uses this to distinguish a
//! torn write, which leaves stale sectors, from later corruption, which does not.
//!
//! | offset in a sector | bytes | field |
//! |---|---|---|
//! | 0 | 504 | data; frames go on over the stamps |
//! | 504 | 4 | number of the segment, its low half; 0 where none was ever written |
//! | 508 | 4 | CRC32C of those four bytes and the sector's offset in the file, u64 |
//!
//! Logical offsets start at a sector boundary and count only data bytes, skipping the stamps.

use super::checksum::crc;
use super::raw::{put, u32_at};
use crate::env::DirectBuf;

/// The unit that a disk writes atomically.
pub const SECTOR_BYTES: usize = 512;

/// Data bytes per sector.
pub const DATA_BYTES: usize = 504;

/// Data bytes per block.
pub const BLOCK_DATA_BYTES: usize = crate::limits::BLOCK_BYTES / SECTOR_BYTES * DATA_BYTES;

const _: () = assert!(crate::limits::BLOCK_BYTES.is_multiple_of(SECTOR_BYTES));

/// When a sector was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// As part of the current segment.
    Now,
    /// Before the file was recycled, or never.
    Before,
    /// The stamp is invalid.
    Damaged,
}

/// Converts a logical offset to a file offset.
pub const fn offset_of(data: usize) -> usize {
    data / DATA_BYTES * SECTOR_BYTES + data % DATA_BYTES
}

/// Converts a file offset to a logical offset: the inverse of [`offset_of`].
pub const fn data_before(offset: usize) -> usize {
    let within = offset % SECTOR_BYTES;
    let within = if within < DATA_BYTES {
        within
    } else {
        DATA_BYTES
    };
    offset / SECTOR_BYTES * DATA_BYTES + within
}

/// On-disk size of `data` data bytes, rounded up to whole blocks.
pub const fn blocks_for(data: usize) -> usize {
    data.div_ceil(BLOCK_DATA_BYTES) * crate::limits::BLOCK_BYTES
}

/// Appends `bytes` to `sectors`, with room for the stamps.
pub fn append(sectors: &mut DirectBuf, mut bytes: &[u8]) {
    while let Some((piece, rest)) =
        bytes.split_at_checked(DATA_BYTES - sectors.len() % SECTOR_BYTES)
    {
        sectors.extend(piece);
        sectors.extend(&[0; SECTOR_BYTES - DATA_BYTES]);
        bytes = rest;
    }
    sectors.extend(bytes);
}

/// Copies `len` data bytes from logical offset `at`, or fewer if `sectors` ends first.
pub fn copy_out(sectors: &[u8], at: usize, len: usize) -> Vec<u8> {
    let mut out = Vec::with_capacity(len);
    let mut at = at;
    while out.len() < len {
        let room = DATA_BYTES - at % DATA_BYTES;
        let start = offset_of(at);
        let end = start + room.min(len - out.len());
        let Some(piece) = sectors.get(start..end) else {
            break;
        };
        out.extend_from_slice(piece);
        at += piece.len();
    }
    out
}

/// Stamps every sector in `sectors`, which will be written at `offset` of `segment`.
pub fn stamp(sectors: &mut [u8], segment: u64, offset: u64) {
    let (sectors, _) = sectors.as_chunks_mut::<SECTOR_BYTES>();
    for (sector, at) in sectors.iter_mut().zip((offset..).step_by(SECTOR_BYTES)) {
        put(sector, DATA_BYTES, encode_stamp(segment as u32, at));
    }
}

/// When the sector at `offset` of segment `segment` was written.
pub fn written(sector: &[u8], segment: u64, offset: u64) -> Written {
    let number = u32_at(sector, DATA_BYTES);
    let check = u32_at(sector, DATA_BYTES + 4);
    if (number, check) == (0, 0) {
        return Written::Before;
    }
    let is_whole = sector.get(DATA_BYTES..SECTOR_BYTES) == Some(&encode_stamp(number, offset)[..]);
    // Serial number arithmetic, because the 32-bit number may wrap around.
    match (segment as u32).wrapping_sub(number) {
        0 if is_whole => Written::Now,
        1..=0x7fff_ffff if is_whole => Written::Before,
        _ => Written::Damaged,
    }
}

fn encode_stamp(number: u32, offset: u64) -> [u8; 8] {
    let named = (u128::from(offset) << 32 | u128::from(number)).to_le_bytes();
    (u64::from(crc(0, &named[..12])) << 32 | u64::from(number)).to_le_bytes()
}

#[cfg(test)]
mod tests;
