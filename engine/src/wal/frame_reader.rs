//! Reads durable frames back, from any lane and on any core. Neighbours share one read.

use bytes::Bytes;

use super::error::{IoContext, corrupt};
use super::{FrameLocation, WalError, names};
use crate::env::{Disk, DiskFile, OpenMode};
use crate::format::frame::{self, HEAD_BYTES};
use crate::format::sector::{self, DATA_BYTES};
use crate::limits::WAL_FILL_BYTES;

type Payloads = Result<Vec<Bytes>, WalError>;

#[derive(Clone)]
pub struct FrameReader {
    disk: Disk,
    dir: &'static str,
}

impl FrameReader {
    /// For the lanes under `dir`.
    pub fn new(disk: Disk, dir: &'static str) -> Self {
        Self { disk, dir }
    }

    /// # Errors
    /// `Corrupt` or `Io`, also if a frame has been released.
    pub async fn read(&self, places: Vec<FrameLocation>) -> Payloads {
        // Boxed, since most reads of a log never come here.
        Box::pin(read(&self.disk, self.dir, places)).await
    }
}

async fn read(disk: &Disk, dir: &str, places: Vec<FrameLocation>) -> Payloads {
    let mut payloads = Vec::with_capacity(places.len());
    for mut rest in places.chunk_by(|a, b| (a.lane, a.segment) == (b.lane, b.segment)) {
        assert!(
            rest.is_sorted(),
            "a log is read in the order in which it was written"
        );
        let path = names::segment(&names::lane_dir(dir, rest[0].lane), rest[0].segment);
        let opened = disk.open(&path, OpenMode::READ).await;
        let file = opened.io_context("open", &path)?;
        while let Some(first) = rest.first() {
            let is_near = |it: &FrameLocation| it.offset - first.offset < WAL_FILL_BYTES as u32;
            let (run, later) = rest.split_at(rest.partition_point(is_near));
            payloads.extend(read_run(&file, &path, run).await?);
            rest = later;
        }
    }
    Ok(payloads)
}

async fn read_run(file: &DiskFile, path: &str, run: &[FrameLocation]) -> Payloads {
    // These offsets leave out the sectors' stamps.
    let start = |it: &FrameLocation| sector::data_before(it.offset as usize) - HEAD_BYTES;
    let len = |it: &FrameLocation| HEAD_BYTES + it.len as usize;
    let (base, last) = (
        start(&run[0]) / DATA_BYTES * DATA_BYTES,
        &run[run.len() - 1],
    );
    let span = sector::offset_of(start(last) + len(last) - base);
    let sectors = file.read(sector::offset_of(base) as u64, span).await;
    let sectors = sectors.io_context("read", path)?;
    let payload = |it: &FrameLocation| {
        let bytes = Bytes::from(sector::copy_out(&sectors, start(it) - base, len(it)));
        match frame::parse(&bytes, it.segment, it.seed) {
            Some(frame) if frame.len == it.len as usize => Ok(bytes.slice(HEAD_BYTES..)),
            _ => corrupt(
                path,
                sector::offset_of(start(it)) as u64,
                "the frame is damaged",
            ),
        }
    };
    run.iter().map(payload).collect()
}
