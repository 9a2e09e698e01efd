//! Reads a frame back from a running lane.

use bytes::Bytes;

use super::Lane;
use crate::env::{Disk, DiskFile, OpenMode};
use crate::format::frame::{self, HEAD_BYTES};
use crate::format::sector::{self, SECTOR_BYTES};
use crate::wal::batch::{FrameSource, head_offset};
use crate::wal::error::{IoContext, corrupt};
use crate::wal::{FrameLocation, WalError, names};

impl<D: Disk> Lane<D> {
    /// Reads the payload at `place`, which need not be durable yet. Disk reads verify the checksum.
    ///
    /// # Errors
    /// `Released`, `NoSuchFrame`, `Corrupt`, `Io`, or the error that stopped the lane before the
    /// frame was durable.
    pub async fn read(&self, place: FrameLocation) -> Result<Bytes, WalError> {
        let look = || match self.0.state.borrow().locate(place) {
            Ok(FrameSource::InFlight) => self.0.state.borrow().failed.clone().map(Err),
            found => Some(found),
        };
        let (seed, file) = match self.0.progress.until(look).await? {
            FrameSource::Memory(payload) => return Ok(payload),
            FrameSource::Disk { seed, file } => (seed, file),
            FrameSource::InFlight => return Err(WalError::Misuse("read before it was written")),
        };
        let path = names::segment(&self.0.dir, place.segment);
        let result = self.read_from(&path, file, place, seed).await;
        // If the segment was released during the read, it may have been renamed or overwritten.
        match self.0.state.borrow().locate(place) {
            Err(error @ WalError::Released(_)) => Err(error),
            _ => result,
        }
    }

    async fn read_from(
        &self,
        path: &str,
        file: Option<D::File>,
        place: FrameLocation,
        seed: u32,
    ) -> Result<Bytes, WalError> {
        let file = match file {
            Some(file) => file,
            None => {
                let opened = self.0.disk.open(path, OpenMode::READ).await;
                let file = opened.io_context("open", path)?;
                let mut state = self.0.state.borrow_mut();
                let mut segments = state.segments.iter_mut();
                if let Some(segment) = segments.find(|known| known.number == place.segment) {
                    segment.file = Some(file.clone());
                }
                file
            }
        };
        let Some(start) = head_offset(place) else {
            return Err(place.missing());
        };
        let len = place.len as usize;
        let in_sector = start as usize % SECTOR_BYTES;
        let span = sector::offset_of(in_sector + HEAD_BYTES + len);
        let read = file.read(start - in_sector as u64, span).await;
        let bytes = read.io_context("read", path)?;
        let bytes = Bytes::from(sector::copy_out(&bytes, in_sector, HEAD_BYTES + len));
        match frame::parse(&bytes, place.segment, seed) {
            Some(frame) if frame.len == len => Ok(bytes.slice(HEAD_BYTES..HEAD_BYTES + len)),
            _ => corrupt(path, start, "the frame is damaged"),
        }
    }
}
