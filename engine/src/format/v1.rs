//! Decodes what format 1 stored differently: WAL frames, and the node state in the manifest. Used
//! by `node/startup/upgrade`. Segment headers differ only in their version.
//!
//! Sectors have no stamps. A frame starts at the next multiple of 16 after the previous one or, if
//! it begins a write, at the next block. Its header is that of [`super::frame`] without the head
//! CRC: bytes 59 to 64 are zero, and `crc` covers them.
//!
//! The node state is the compaction revision, the alarms and the lease table, with no users or
//! roles between the last two.

use super::checksum::crc;
use super::frame::{Frame, FrameHead, HEAD_BYTES, SEGMENT_AT};
use super::raw::{u16_at, u32_at, u64_at};
use super::segment::{HEADER_BYTES, Header};
use crate::ids::GroupId;
use crate::limits::BLOCK_BYTES;

/// The version in a segment's header.
pub const VERSION: u32 = 1;

const ALIGN: usize = 16;
const ALARM_BYTES: usize = 16;

/// Iterates over a segment's frames and their payloads, as far as they form a chain.
#[derive(Debug)]
pub struct Frames<'a> {
    file: &'a [u8],
    number: u64,
    seed: u32,
    /// LSN of the next frame.
    pub lsn: u64,
    /// CRC of the previous frame.
    pub chain: u32,
    /// Offset of the end of the previous frame.
    pub at: usize,
}

impl<'a> Frames<'a> {
    /// `file` is the whole segment, including its header.
    pub fn new(file: &'a [u8], header: &Header, seed: u32) -> Self {
        Self {
            file,
            number: header.number,
            seed,
            lsn: header.first_lsn,
            chain: header.chain,
            at: HEADER_BYTES,
        }
    }

    /// Whether a later write records that the next frame was durable.
    pub fn next_was_durable(&self) -> bool {
        let mut writes = self.later_blocks().filter_map(|at| self.parse(at));
        writes.any(|(frame, _)| frame.durable >= self.lsn)
    }

    /// Whether a frame header of this segment follows the chain, as after a torn write.
    pub fn has_remains(&self) -> bool {
        let mut starts = std::iter::once(self.at).chain(self.later_blocks());
        starts.any(|at| self.head(at).is_some())
    }

    fn later_blocks(&self) -> impl Iterator<Item = usize> {
        (self.at.next_multiple_of(BLOCK_BYTES)..self.file.len()).step_by(BLOCK_BYTES)
    }

    fn head(&self, at: usize) -> Option<&'a [u8]> {
        let head = self.file.get(at..at + HEAD_BYTES)?;
        (u64_at(head, SEGMENT_AT) == self.number).then_some(head)
    }

    fn parse(&self, at: usize) -> Option<(Frame, &'a [u8])> {
        let head = self.head(at)?;
        let frame = Frame {
            head: FrameHead {
                group: GroupId(u16_at(head, 56)),
                kind: head[58],
                term: u64_at(head, 32),
                index: u64_at(head, 40),
            },
            lsn: u64_at(head, 24),
            durable: u64_at(head, 0),
            chain: u32_at(head, 20),
            crc: u32_at(head, 12),
            len: u32_at(head, 16) as usize,
        };
        let payload = self.file[at + HEAD_BYTES..].get(..frame.len)?;
        let is_marked = crc(crc(0, &head[..8]), &head[12..16]) == u32_at(head, 8);
        let is_whole = crc(crc(self.seed, &head[16..]), payload) == frame.crc;
        (is_marked && is_whole).then_some((frame, payload))
    }
}

impl<'a> Iterator for Frames<'a> {
    type Item = (Frame, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let starts = [self.at, self.at.next_multiple_of(BLOCK_BYTES)];
        let (at, frame, payload) = starts.into_iter().find_map(|at| {
            let (frame, payload) = self.parse(at)?;
            (frame.lsn == self.lsn && frame.chain == self.chain).then_some((at, frame, payload))
        })?;
        self.lsn += 1;
        self.chain = frame.crc;
        self.at = at + (HEAD_BYTES + frame.len).next_multiple_of(ALIGN);
        Some((frame, payload))
    }
}

/// Converts a node state to the current format by inserting the encoded `accounts`. Returns `None`
/// if it is cut short.
pub fn node_state(state: &[u8], accounts: &[u8]) -> Option<Vec<u8>> {
    let alarms = usize::try_from(u64_at(state.get(..16)?, 8)).ok()?;
    let end = alarms.checked_mul(ALARM_BYTES)?.checked_add(16)?;
    let (before, leases) = state.split_at_checked(end)?;
    let len = (accounts.len() as u64).to_le_bytes();
    Some([before, &len, accounts, leases].concat())
}
