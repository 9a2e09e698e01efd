//! A WAL frame: a 64-byte header followed by the payload.
//!
//! | offset | bytes | field |
//! |---|---|---|
//! | 0 | 8 | durable: every frame up to this lsn was durable when this one was written |
//! | 8 | 4 | mark: CRC32C of durable and crc |
//! | 12 | 4 | crc: CRC32C of bytes 16 to the payload's end, continued from the segment's seed |
//! | 16 | 4 | length of the payload |
//! | 20 | 4 | chain: crc of the frame before |
//! | 24 | 8 | lsn, dense, from 1 |
//! | 32 | 8 | term |
//! | 40 | 8 | index |
//! | 48 | 8 | number of the segment |
//! | 56 | 2 | group |
//! | 58 | 1 | kind |
//! | 59 | 1 | zero |
//! | 60 | 4 | head crc: CRC32C of bytes 12 to 60, continued from the segment's seed |
//! | 64 | n | payload |
//!
//! Numbers are little-endian, and offsets are logical (see [`super::sector`]). Frames start at
//! multiples of 8. A header never crosses a sector boundary ([`start`]), so it is written
//! atomically. `crc` does not cover `durable`, which is known only at write time, after `crc` has
//! been chained into the next frame. The seed comes from the segment header, so stale frames in a
//! recycled file fail their checksums. The header has its own CRC, so a frame's length is known
//! even if its payload is corrupt.

use super::checksum::{crc, seed_for};
use super::raw::{put, u16_at, u32_at, u64_at};
use super::sector::{self, DATA_BYTES};
use crate::env::DirectBuf;
use crate::ids::GroupId;
use crate::limits::BLOCK_BYTES;

/// Size of a frame header.
pub const HEAD_BYTES: usize = 64;

/// Frames start at multiples of this many bytes.
pub const ALIGN: usize = 8;

/// Kind of the last frame of a clean shutdown, written once all earlier frames are durable. It
/// belongs to no group. Groups number their kinds from 1.
pub const CLOSING: u8 = 0;

/// Offset of the segment number within a frame header.
pub const SEGMENT_AT: usize = 48;

const CRC_FROM: usize = 16;
const HEAD_CRC_FROM: usize = 12;
const HEAD_CRC_AT: usize = 60;

const _: () = assert!(HEAD_BYTES.is_multiple_of(ALIGN));
const _: () = assert!(SEGMENT_AT + 8 <= HEAD_BYTES);
const _: () = assert!(DATA_BYTES.is_multiple_of(ALIGN));
const _: () = assert!(crate::limits::BATCH_BYTES_MAX < u32::MAX as usize);

/// The header fields that the frame's group supplies. The lane treats them as opaque.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FrameHead {
    pub group: GroupId,
    /// Defined by the group.
    pub kind: u8,
    pub term: u64,
    pub index: u64,
}

/// A frame's position in its lane.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FramePosition {
    /// Log sequence number within the lane.
    pub lsn: u64,
    /// CRC of the previous frame.
    pub chain: u32,
    pub segment: u64,
    pub seed: u32,
}

/// A parsed frame header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame {
    pub head: FrameHead,
    pub lsn: u64,
    /// All frames up to this LSN were durable when this frame was written.
    pub durable: u64,
    pub chain: u32,
    pub crc: u32,
    /// Payload length in bytes.
    pub len: usize,
}

/// Size of a frame with `payload` bytes of payload, including header and padding.
pub const fn size(payload: usize) -> usize {
    (HEAD_BYTES + payload).next_multiple_of(ALIGN)
}

/// The first offset at or after `at` where a frame can start. `at` must be a multiple of [`ALIGN`].
pub const fn start(at: usize) -> usize {
    if at % DATA_BYTES > DATA_BYTES - HEAD_BYTES {
        at.next_multiple_of(DATA_BYTES)
    } else {
        at
    }
}

/// Encodes the header for the concatenated slices of `payload`, with `durable` set to 0.
pub fn encode_head(head: FrameHead, link: FramePosition, payload: &[&[u8]]) -> [u8; HEAD_BYTES] {
    let mut out = [0; HEAD_BYTES];
    let len: usize = payload.iter().map(|piece| piece.len()).sum();
    put(&mut out, 16, (len as u32).to_le_bytes());
    put(&mut out, 20, link.chain.to_le_bytes());
    put(&mut out, 24, link.lsn.to_le_bytes());
    put(&mut out, 32, head.term.to_le_bytes());
    put(&mut out, 40, head.index.to_le_bytes());
    put(&mut out, SEGMENT_AT, link.segment.to_le_bytes());
    put(&mut out, 56, head.group.0.to_le_bytes());
    put(&mut out, 58, [head.kind, 0]);
    let mut sum = crc(link.seed, &out[CRC_FROM..HEAD_CRC_AT]);
    for piece in payload {
        sum = crc(sum, piece);
    }
    put(&mut out, 12, sum.to_le_bytes());
    let head_sum = crc(link.seed, &out[HEAD_CRC_FROM..HEAD_CRC_AT]);
    put(&mut out, HEAD_CRC_AT, head_sum.to_le_bytes());
    mark(&mut out, 0);
    out
}

/// Pads `sectors` to the logical offset `at`, and appends an encoded header and its payload.
pub fn append(sectors: &mut DirectBuf, at: usize, head: &[u8; HEAD_BYTES], payload: &[&[u8]]) {
    sectors.grow(sector::offset_of(at));
    sector::append(sectors, head);
    payload
        .iter()
        .for_each(|piece| sector::append(sectors, piece));
}

/// Readies the `blocks` of one write, which go to `offset` in `segment`. `durable` is as in
/// [`mark`].
pub fn finish_write(blocks: &mut DirectBuf, durable: u64, segment: u64, offset: u64) {
    blocks.grow(blocks.len().next_multiple_of(BLOCK_BYTES));
    mark(blocks, durable);
    sector::stamp(blocks, segment, offset);
}

/// The frame CRC in an encoded header, which becomes the next frame's `chain`.
pub fn crc_of(head: &[u8; HEAD_BYTES]) -> u32 {
    u32_at(head, 12)
}

/// Sets the `durable` field and its checksum in the frame at the start of `out`.
pub fn mark(out: &mut [u8], durable: u64) {
    put(out, 0, durable.to_le_bytes());
    let sum = crc(crc(0, &out[..8]), &out[12..16]);
    put(out, 8, sum.to_le_bytes());
}

/// Parses the header at the start of `bytes`, if it is valid for this segment. The payload may be
/// corrupt or missing.
pub fn parse_head(bytes: &[u8], segment: u64, seed: u32) -> Option<Frame> {
    if bytes.len() < HEAD_BYTES || u64_at(bytes, SEGMENT_AT) != segment {
        return None;
    }
    let frame = Frame {
        head: FrameHead {
            group: GroupId(u16_at(bytes, 56)),
            kind: bytes[58],
            term: u64_at(bytes, 32),
            index: u64_at(bytes, 40),
        },
        lsn: u64_at(bytes, 24),
        durable: u64_at(bytes, 0),
        chain: u32_at(bytes, 20),
        crc: u32_at(bytes, 12),
        len: u32_at(bytes, 16) as usize,
    };
    let whole = crc(seed, &bytes[HEAD_CRC_FROM..HEAD_CRC_AT]) == u32_at(bytes, HEAD_CRC_AT);
    (whole && frame.lsn > 0).then_some(frame)
}

/// Parses the frame at the start of `bytes`, if it is complete and valid for this segment. Trailing
/// bytes are ignored. The caller checks `lsn` and `chain`.
pub fn parse(bytes: &[u8], segment: u64, seed: u32) -> Option<Frame> {
    let frame = parse_head(bytes, segment, seed)?;
    let payload = bytes.get(HEAD_BYTES..HEAD_BYTES.checked_add(frame.len)?)?;
    let marked = crc(crc(0, &bytes[..8]), &bytes[12..16]) == u32_at(bytes, 8);
    let head_sum = crc(seed, &bytes[CRC_FROM..HEAD_CRC_AT]);
    (marked && crc(head_sum, payload) == frame.crc).then_some(frame)
}

/// The segment's seed, from the header of a write's first frame at the start of `bytes`. Its mark
/// shows that it is one. Whether the rest of the header is sound shows in [`parse`].
pub fn seed_of(bytes: &[u8], segment: u64) -> Option<u32> {
    let head = bytes.get(..HEAD_BYTES)?;
    let is_marked = crc(crc(0, &head[..8]), &head[12..16]) == u32_at(head, 8);
    (is_marked && segment_named(head) == segment)
        .then(|| seed_for(u32_at(head, HEAD_CRC_AT), &head[HEAD_CRC_FROM..HEAD_CRC_AT]))
}

/// Reads the segment number from the header at the start of `bytes`, without validation.
pub fn segment_named(bytes: &[u8]) -> u64 {
    u64_at(bytes, SEGMENT_AT)
}

#[cfg(test)]
mod tests;
