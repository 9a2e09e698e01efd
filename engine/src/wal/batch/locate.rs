//! Locates a frame in the write queue or on disk, and measures the log after a given LSN.

use super::{Chunk, State, Work};
use crate::env::DiskFile;
use crate::format::frame::{self, HEAD_BYTES};
use crate::format::sector;
use crate::format::segment::HEADER_BYTES;
use crate::wal::{FrameLocation, WalError};

/// Where a frame can currently be read from.
pub(in crate::wal) enum FrameSource<F> {
    Memory(bytes::Bytes),
    Disk { seed: u32, file: Option<F> },
    InFlight,
}

/// The file offset of the frame header for a payload location; `None` if the location is invalid.
pub(in crate::wal) fn head_offset(place: FrameLocation) -> Option<u64> {
    let offset = (place.offset as usize).checked_sub(HEADER_BYTES)?;
    let head = sector::data_before(offset).checked_sub(HEAD_BYTES)?;
    Some((HEADER_BYTES + sector::offset_of(head)) as u64)
}

impl<F: DiskFile> Chunk<F> {
    pub(super) fn fits(&self, size: usize) -> bool {
        frame::start(self.used) + size <= sector::data_before(self.buf.as_ref().len())
    }

    /// Whether the chunk contains the frame at segment offset `offset`.
    fn holds(&self, offset: u64) -> bool {
        let end = self.offset + sector::offset_of(self.used) as u64;
        (self.offset..end).contains(&offset)
    }
}

impl<F: DiskFile> State<F> {
    pub(in crate::wal) fn locate(&self, place: FrameLocation) -> Result<FrameSource<F>, WalError> {
        let found = self
            .segments
            .iter()
            .find(|segment| segment.number == place.segment);
        let missing = place.missing();
        let Some(segment) = found else {
            let oldest = self.segments.front().map(|segment| segment.number);
            return Err(match oldest {
                Some(oldest) if place.segment >= oldest => missing,
                _ => WalError::Released(place.segment),
            });
        };
        let Some(at) = head_offset(place) else {
            return Err(missing);
        };
        if (place.segment, at) < self.durable_end {
            return Ok(FrameSource::Disk {
                seed: segment.seed,
                file: segment.file.clone(),
            });
        }
        for work in &self.queue {
            if let Work::Frames(chunk) = work
                && chunk.segment == place.segment
                && chunk.holds(at)
            {
                let from = sector::data_before((at - chunk.offset) as usize) + HEAD_BYTES;
                let len = place.len as usize;
                if from + len > chunk.used {
                    return Err(missing);
                }
                let payload = sector::copy_out(chunk.buf.as_ref(), from, len);
                return Ok(FrameSource::Memory(payload.into()));
            }
        }
        let appended = self
            .segments
            .back()
            .map_or((0, 0), |last| (last.number, self.cursor));
        match (place.segment, at) < appended {
            true => Ok(FrameSource::InFlight),
            false => Err(missing),
        }
    }

    /// Lane bytes from `lsn` to the end, to within 64 KiB.
    pub(in crate::wal) fn bytes_since(&self, lsn: u64) -> u64 {
        if lsn >= self.next_lsn {
            return 0;
        }
        let after = self.marks.partition_point(|mark| mark.0 <= lsn);
        let start = after
            .checked_sub(1)
            .or((!self.marks.is_empty()).then_some(0));
        start.map_or(0, |mark| self.position - self.marks[mark].1)
    }
}
