//! The first block of a WAL segment: two copies of a header with the segment's owner and its
//! position in the lane.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | magic `STOAWAL\0` |
//! | 8 | 4 | format version, 2 |
//! | 12 | 4 | crc: CRC32C of bytes 16 to 80, continued from that of bytes 0 to 12 |
//! | 16 | 8 | cluster id |
//! | 24 | 8 | member id |
//! | 32 | 8 | number of the segment in its lane, from 1 |
//! | 40 | 8 | era: one opening of the node, from 1 |
//! | 48 | 8 | lsn of its first frame |
//! | 56 | 8 | bytes of the file |
//! | 64 | 4 | chain: crc of the frame before its first |
//! | 68 | 2 | lane |
//! | 70 | 2 | zero |
//! | 72 | 4 | the store, or zero |
//! | 76 | 4 | zero |
//! | 80 | | zeros to 2048, where the second copy starts; zeros to 4096 |
//!
//! Numbers are little-endian. `crc` seeds the frames' checksums. The sectors after the first block
//! are stamped ([`super::sector`]). A header is written only once all earlier frames are durable,
//! and none of the segment's frames is written until the header is durable. So a valid header
//! proves that all earlier frames were durable, and only the last segment can have a torn tail. The
//! second copy tolerates one corrupt sector. A segment with a torn header has no frames.

use super::checksum::crc;
use super::identity::Identity;
use super::raw::{bytes_at, put, u16_at, u32_at, u64_at};
use crate::ids::{LaneId, StoreId};
use crate::limits::BLOCK_BYTES;

/// File offset of a segment's first frame.
pub const HEADER_BYTES: usize = BLOCK_BYTES;

pub const VERSION: u32 = 2;

const MAGIC: [u8; 8] = *b"STOAWAL\0";
const USED_BYTES: usize = 80;
const COPIES_AT: [usize; 2] = [0, 2048];

const _: () = assert!(COPIES_AT[0] + USED_BYTES <= 512);
const _: () = assert!(COPIES_AT[1].is_multiple_of(512));
const _: () = assert!(COPIES_AT[1] + USED_BYTES <= HEADER_BYTES);

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Header {
    pub identity: Identity,
    pub lane: LaneId,
    /// The segment's number in the lane, starting at 1.
    pub number: u64,
    /// The era in which the segment was started. The first era is 1.
    pub era: u64,
    pub first_lsn: u64,
    /// CRC of the last frame before this segment.
    pub chain: u32,
    /// File size.
    pub bytes: u64,
}

/// The result of parsing a segment's first block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Found {
    /// A valid header and the CRC seed for the segment's frames.
    Header(Header, u32),
    /// A header of a later format version.
    Newer(u32),
    /// A header of an earlier format version.
    Older(u32),
    Nothing,
}

impl Header {
    /// Writes both copies into a zeroed block; returns the seed of the segment's frames.
    pub fn write(&self, block: &mut [u8]) -> u32 {
        let (first, second) = block.split_at_mut(COPIES_AT[1]);
        put(first, 0, MAGIC);
        put(first, 8, VERSION.to_le_bytes());
        put(first, 16, self.identity.cluster.0.to_le_bytes());
        put(first, 24, self.identity.member.0.to_le_bytes());
        put(first, 32, self.number.to_le_bytes());
        put(first, 40, self.era.to_le_bytes());
        put(first, 48, self.first_lsn.to_le_bytes());
        put(first, 56, self.bytes.to_le_bytes());
        put(first, 64, self.chain.to_le_bytes());
        put(first, 68, self.lane.0.to_le_bytes());
        put(first, 72, self.identity.store.0.to_le_bytes());
        let seed = checksum(first);
        put(first, 12, seed.to_le_bytes());
        second[..USED_BYTES].copy_from_slice(&first[..USED_BYTES]);
        seed
    }

    pub fn parse(block: &[u8]) -> Found {
        Self::parse_version(block, VERSION)
    }

    /// Parses a header of format version `expected`. Its layout is the same in all versions.
    pub fn parse_version(block: &[u8], expected: u32) -> Found {
        let mut found = Found::Nothing;
        for at in COPIES_AT {
            let Some(copy) = block.get(at..at + USED_BYTES) else {
                continue;
            };
            if bytes_at(copy, 0) != MAGIC {
                continue;
            }
            let version = u32_at(copy, 8);
            let seed = u32_at(copy, 12);
            if version == expected && checksum(copy) == seed {
                return Found::Header(Self::decode(copy), seed);
            }
            if version > expected {
                found = Found::Newer(version);
            } else if version < expected && checksum(copy) == seed {
                found = Found::Older(version);
            }
        }
        found
    }

    fn decode(copy: &[u8]) -> Self {
        Self {
            identity: Identity::new(u64_at(copy, 16), u64_at(copy, 24))
                .with_store(StoreId(u32_at(copy, 72))),
            lane: LaneId(u16_at(copy, 68)),
            number: u64_at(copy, 32),
            era: u64_at(copy, 40),
            first_lsn: u64_at(copy, 48),
            chain: u32_at(copy, 64),
            bytes: u64_at(copy, 56),
        }
    }
}

fn checksum(copy: &[u8]) -> u32 {
    crc(crc(0, &copy[..12]), &copy[16..USED_BYTES])
}

#[cfg(test)]
mod tests;
