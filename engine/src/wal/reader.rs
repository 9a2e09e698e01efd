//! Parses the frames of a segment held in memory, and distinguishes a torn tail from corruption.
//! Used by recovery; does no I/O.
//!
//! Offsets are logical ([`crate::format::sector`]) and start after the segment's header block.

use bytes::Bytes;

use crate::format::frame::{self, Frame, HEAD_BYTES};
use crate::format::sector::{self, BLOCK_DATA_BYTES, DATA_BYTES, SECTOR_BYTES, Written};
use crate::format::segment::HEADER_BYTES;

/// A segment's data, with the number and seed needed to validate its frames.
pub(super) struct Segment {
    pub(super) data: Vec<u8>,
    /// When each sector was written.
    pub(super) written: Vec<Written>,
    pub(super) number: u64,
    pub(super) seed: u32,
}

/// The next expected frame: its LSN, its predecessor's CRC and its earliest offset.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor {
    pub(super) lsn: u64,
    pub(super) chain: u32,
    pub(super) at: usize,
}

/// Why the next expected frame was not found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Missing {
    /// Some of its sectors are stale: the write was torn or never started.
    NotWritten,
    /// All its sectors were written, but the contents are invalid.
    Damaged,
}

impl Cursor {
    pub(super) fn new(lsn: u64, chain: u32) -> Self {
        Self { lsn, chain, at: 0 }
    }
}

/// Converts a logical offset to an offset in the segment file.
pub(super) fn offset_of(at: usize) -> u64 {
    (HEADER_BYTES + sector::offset_of(at)) as u64
}

impl Segment {
    /// Returns the next frame and its offset, or `None` at the end of the valid frames. A frame
    /// either directly follows its predecessor or starts a new write at the next block.
    pub(super) fn next(&self, cursor: &mut Cursor) -> Option<(usize, Frame)> {
        let (follows, fresh) = starts(cursor);
        let found = self
            .frame_at(follows, cursor)
            .or_else(|| self.frame_at(fresh, cursor))?;
        let (at, frame) = found;
        *cursor = Cursor {
            lsn: frame.lsn + 1,
            chain: frame.crc,
            at: at + frame::size(frame.len),
        };
        Some(found)
    }

    fn frame_at(&self, at: usize, cursor: &Cursor) -> Option<(usize, Frame)> {
        let frame = frame::parse(self.data.get(at..)?, self.number, self.seed)?;
        (frame.lsn == cursor.lsn && frame.chain == cursor.chain).then_some((at, frame))
    }

    /// A copy of the payload of the frame at `at`. A slice would keep the whole segment in memory
    /// for as long as the log retains the entry.
    pub(super) fn payload(&self, at: usize, frame: &Frame) -> Bytes {
        Bytes::copy_from_slice(&self.data[at + HEAD_BYTES..][..frame.len])
    }

    /// Returns where the next expected frame should be, and why it is missing.
    ///
    /// A write consists of whole blocks with every sector stamped. So the last valid frame is
    /// followed by either a frame or zeros to the end of the block, and the next block starts with
    /// a frame unless it was not written.
    pub(super) fn missing(&self, cursor: &Cursor) -> (usize, Missing) {
        let (follows, fresh) = starts(cursor);
        if follows < fresh && self.was_written(follows) && !self.is_blank(follows) {
            return (follows, self.classify(follows, cursor));
        }
        let torn = follows < fresh && !self.was_written(follows);
        let at = if torn { follows } else { fresh };
        match self.was_written(at) {
            true => (at, self.classify(at, cursor)),
            false => (at, Missing::NotWritten),
        }
    }

    /// Classifies the invalid frame at `at` by its sectors' stamps. The header, if valid, gives the
    /// frame's length; the write extends to the end of the block.
    fn classify(&self, at: usize, cursor: &Cursor) -> Missing {
        let head = frame::parse_head(&self.data[at..], self.number, self.seed);
        let head = head.filter(|head| head.lsn == cursor.lsn && head.chain == cursor.chain);
        let end = at + frame::size(head.map_or(0, |head| head.len));
        let end = end.next_multiple_of(BLOCK_DATA_BYTES).min(self.data.len());
        let mut sectors = self.written[at / DATA_BYTES..end / DATA_BYTES].iter();
        match sectors.any(|written| *written == Written::Before) {
            true => Missing::NotWritten,
            false => Missing::Damaged,
        }
    }

    /// Whether the sector at `at` has a current or damaged stamp. `false` past the end.
    fn was_written(&self, at: usize) -> bool {
        let written = self.written.get(at / DATA_BYTES);
        written.is_some_and(|written| *written != Written::Before)
    }

    /// Whether the header at `at` is all zeros, which no frame's is.
    fn is_blank(&self, at: usize) -> bool {
        let head = self.data[at..].iter().take(HEAD_BYTES);
        head.copied().all(|byte| byte == 0)
    }

    /// File bytes from `at` to the end of the last sector with a current stamp.
    pub(super) fn bytes_after(&self, at: usize) -> u64 {
        let first = at / DATA_BYTES;
        let behind = self.written.get(first..).unwrap_or_default();
        let last = behind.iter().rposition(|written| *written == Written::Now);
        last.map_or(0, |last| {
            let end = (first + last + 1) * SECTOR_BYTES;
            (end - sector::offset_of(at)) as u64
        })
    }

    /// Whether a frame after the cursor records that the missing one was durable.
    pub(super) fn was_durable(&self, cursor: &Cursor) -> bool {
        let (_, fresh) = starts(cursor);
        let mut blocks = (fresh..self.data.len()).step_by(BLOCK_DATA_BYTES);
        blocks.any(|at| {
            self.was_written(at)
                && frame::parse(&self.data[at..], self.number, self.seed)
                    .is_some_and(|frame| frame.durable >= cursor.lsn)
        })
    }
}

/// The next frame's offset if it continues the same write, and if it starts a new one.
fn starts(cursor: &Cursor) -> (usize, usize) {
    let fresh = cursor.at.next_multiple_of(BLOCK_DATA_BYTES);
    (frame::start(cursor.at), fresh)
}
