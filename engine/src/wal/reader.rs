//! Parses the frames of a segment as it is read, and distinguishes a torn tail from corruption.
//! Used by recovery; does no I/O.
//!
//! Offsets are logical ([`crate::format::sector`]) and start after the segment's header block.

use crate::format::frame::{self, Frame, HEAD_BYTES};
use crate::format::sector::{self, BLOCK_DATA_BYTES, DATA_BYTES, SECTOR_BYTES, Written};
use crate::format::segment::HEADER_BYTES;

/// A segment's data, with the number and seed needed to validate its frames.
pub(super) struct Segment {
    /// From `base` on, and without the end that was never written.
    data: Vec<u8>,
    base: usize,
    /// When each sector was written.
    written: Vec<Written>,
    number: u64,
    seed: u32,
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
    pub(super) fn new(number: u64, seed: u32) -> Self {
        Self {
            data: Vec::new(),
            base: 0,
            written: Vec::new(),
            number,
            seed,
        }
    }

    /// The offset in the file of the next sector to push.
    pub(super) fn end(&self) -> u64 {
        (HEADER_BYTES + self.written.len() * SECTOR_BYTES) as u64
    }

    /// Adds the next sectors, and drops what lies before `cursor`.
    pub(super) fn push(&mut self, part: &[u8], cursor: &Cursor) {
        self.data
            .drain(..(cursor.at - self.base).min(self.data.len()));
        self.base = cursor.at;
        let (first, sectors) = (self.written.len(), part.as_chunks::<SECTOR_BYTES>().0);
        for sector in sectors {
            self.written
                .push(sector::written(sector, self.number, self.end()));
        }
        // With the part before, in which a frame may begin.
        let near = &self.written[first.saturating_sub(sectors.len())..];
        if first == 0 || near.iter().any(|it| *it != Written::Before) {
            self.data.resize(first * DATA_BYTES - self.base, 0);
            for sector in sectors {
                self.data.extend_from_slice(&sector[..DATA_BYTES]);
            }
        }
    }

    fn from(&self, at: usize) -> &[u8] {
        self.data.get(at - self.base..).unwrap_or_default()
    }

    fn len(&self) -> usize {
        self.written.len() * DATA_BYTES
    }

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
        let frame = frame::parse(self.from(at), self.number, self.seed)?;
        (frame.lsn == cursor.lsn && frame.chain == cursor.chain).then_some((at, frame))
    }

    /// Moves `cursor` to the next valid frame below the LSN `limit`, past any damage. Returns
    /// whether there is one.
    pub(super) fn skip_damage(&self, cursor: &mut Cursor, limit: u64) -> bool {
        let offsets = (cursor.at..self.base + self.data.len()).step_by(frame::ALIGN);
        let found = offsets
            .filter(|at| frame::start(*at) == *at)
            .find_map(|at| {
                let Frame { lsn, chain, .. } = frame::parse(self.from(at), self.number, self.seed)?;
                (cursor.lsn..limit)
                    .contains(&lsn)
                    .then_some(Cursor { lsn, chain, at })
            });
        found.map(|found| *cursor = found).is_some()
    }

    /// The payload of the frame at `at`.
    pub(super) fn payload(&self, at: usize, frame: &Frame) -> &[u8] {
        &self.from(at)[HEAD_BYTES..][..frame.len]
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
        let head = frame::parse_head(self.from(at), self.number, self.seed);
        let head = head.filter(|head| head.lsn == cursor.lsn && head.chain == cursor.chain);
        let end = at + frame::size(head.map_or(0, |head| head.len));
        let end = end.next_multiple_of(BLOCK_DATA_BYTES).min(self.len());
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
        let head = self.from(at).iter().take(HEAD_BYTES);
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
        let mut blocks = (fresh..self.len()).step_by(BLOCK_DATA_BYTES);
        blocks.any(|at| {
            self.was_written(at)
                && frame::parse(self.from(at), self.number, self.seed)
                    .is_some_and(|frame| frame.durable >= cursor.lsn)
        })
    }
}

/// The next frame's offset if it continues the same write, and if it starts a new one.
fn starts(cursor: &Cursor) -> (usize, usize) {
    let fresh = cursor.at.next_multiple_of(BLOCK_DATA_BYTES);
    (frame::start(cursor.at), fresh)
}
