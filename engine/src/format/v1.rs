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
use super::sector::SECTOR_BYTES;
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

    /// Whether the next frame is invalid although all its sectors were written, which no torn write
    /// leaves. A sector that was not written has zeros, unless the file `may_be_recycled`: then it
    /// has any bytes, and only the sector of the frame's header is known to be new.
    pub fn is_next_damaged(&self, may_be_recycled: bool) -> bool {
        let starts = [self.at, self.at.next_multiple_of(BLOCK_BYTES)];
        let Some(at) = starts.into_iter().find(|at| self.is_next_head(*at)) else {
            return false;
        };
        let end = (at + HEAD_BYTES + u32_at(self.file, at + 16) as usize).min(self.file.len());
        let sectors = at / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES);
        let has_data = |from: usize| {
            let rest = &self.file[from..];
            let mut rest = rest.iter().take(SECTOR_BYTES - from % SECTOR_BYTES);
            rest.any(|byte| *byte != 0)
        };
        // Zeros from any byte on count as the end of a write.
        has_data(end - 1)
            && match may_be_recycled {
                true => sectors.len() == 1,
                false => sectors.into_iter().all(|it| has_data(it * SECTOR_BYTES)),
            }
    }

    /// Whether the header of the next frame is at `at`, with at most one of three fields damaged.
    fn is_next_head(&self, at: usize) -> bool {
        self.file.get(at..at + HEAD_BYTES).is_some_and(|head| {
            let fields = [
                u64_at(head, SEGMENT_AT) == self.number,
                u64_at(head, 24) == self.lsn,
                u32_at(head, 20) == self.chain,
            ];
            fields.into_iter().filter(|is_right| *is_right).count() >= 2
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether an invalid frame of three sectors counts as damaged once `lost` holds `bytes`.
    fn is_damaged(lost: Option<usize>, bytes: u8, may_be_recycled: bool) -> bool {
        let mut file = vec![0; BLOCK_BYTES];
        file[..3 * SECTOR_BYTES].fill(1);
        let len = (3 * SECTOR_BYTES - HEAD_BYTES) as u32;
        file[16..20].copy_from_slice(&len.to_le_bytes());
        let (number, lsn, chain) = (u64_at(&file, SEGMENT_AT), u64_at(&file, 24), 0);
        if let Some(sector) = lost {
            file[sector * SECTOR_BYTES..][..SECTOR_BYTES].fill(bytes);
        }
        let frames = Frames {
            file: &file,
            number,
            seed: 0,
            lsn,
            chain,
            at: 0,
        };
        frames.is_next_damaged(may_be_recycled)
    }

    #[test]
    fn a_frame_that_lacks_any_sector_is_torn_and_not_damaged() {
        assert!(is_damaged(None, 0, false));
        for sector in 0..3 {
            assert!(!is_damaged(Some(sector), 0, false));
            assert!(!is_damaged(Some(sector), 7, true));
        }
    }
}
