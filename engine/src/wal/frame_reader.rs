//! Reads durable frames back, from any lane and on any core. Neighbours share one read.

use std::sync::Arc;

use bytes::Bytes;

use super::error::{IoContext, corrupt};
use super::extents::{EXTENT_BYTES, Extents};
use super::{FrameLocation, WalError, names};
use crate::env::{Disk, DiskFile, OpenMode};
use crate::format::frame::{self, HEAD_BYTES};
use crate::format::sector::{self, DATA_BYTES};

type Payloads = Result<Vec<Bytes>, WalError>;

#[derive(Clone)]
pub struct FrameReader {
    disk: Disk,
    dir: &'static str,
    extents: Option<Arc<Extents>>,
}

impl FrameReader {
    /// For the lanes under `dir`.
    pub fn new(disk: Disk, dir: &'static str) -> Self {
        Self {
            disk,
            dir,
            extents: None,
        }
    }

    /// Shares its reads with the other shards.
    #[must_use]
    pub fn sharing(self, extents: Arc<Extents>) -> Self {
        Self {
            extents: Some(extents),
            ..self
        }
    }

    /// # Errors
    /// `Corrupt` or `Io`, also if a frame has been released.
    pub async fn read(&self, places: Vec<FrameLocation>) -> Payloads {
        // Boxed, since most reads of a log never come here.
        Box::pin(read(self, places)).await
    }
}

async fn read(
    FrameReader { disk, dir, extents }: &FrameReader,
    places: Vec<FrameLocation>,
) -> Payloads {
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
            let is_near = |it: &FrameLocation| extent_of(it) == extent_of(first);
            let (mut run, later) = rest.split_at(rest.partition_point(is_near));
            if let Some(extents) = extents.as_ref().filter(|_| is_sparse(run)) {
                let sectors = extents
                    .read(&file, (first.lane, first.segment, extent_of(first)))
                    .await;
                let base = sector::data_before(extent_of(first) * EXTENT_BYTES);
                while let Some(found) = run.first().and_then(|it| payload(&sectors, base, it)) {
                    payloads.push(found);
                    run = &run[1..];
                }
            }
            if !run.is_empty() {
                payloads.extend(read_run(&file, &path, run).await?);
            }
            rest = later;
        }
    }
    Ok(payloads)
}

/// Whether other shards' frames are much of what lies between these.
fn is_sparse(run: &[FrameLocation]) -> bool {
    let last = &run[run.len() - 1];
    let own: usize = run.iter().map(len).sum();
    start(last) + len(last) - start(&run[0]) > own + own / 2 + EXTENT_BYTES / 16
}

async fn read_run(file: &DiskFile, path: &str, run: &[FrameLocation]) -> Payloads {
    let (base, last) = (
        start(&run[0]) / DATA_BYTES * DATA_BYTES,
        &run[run.len() - 1],
    );
    let span = sector::offset_of(start(last) + len(last) - base);
    let sectors = file.read(sector::offset_of(base) as u64, span).await;
    let sectors = sectors.io_context("read", path)?;
    let sound = |it| match payload(&sectors, base, it) {
        Some(payload) => Ok(payload),
        None => corrupt(
            path,
            sector::offset_of(start(it)) as u64,
            "the frame is damaged",
        ),
    };
    run.iter().map(sound).collect()
}

/// `sectors` begin at `base`. Like [`start`], that leaves out their stamps.
fn payload(sectors: &[u8], base: usize, it: &FrameLocation) -> Option<Bytes> {
    let bytes = Bytes::from(sector::copy_out(sectors, start(it) - base, len(it)));
    frame::parse(&bytes, it.segment, it.seed).filter(|frame| frame.len == it.len as usize)?;
    Some(bytes.slice(HEAD_BYTES..))
}

fn start(frame: &FrameLocation) -> usize {
    sector::data_before(frame.offset as usize) - HEAD_BYTES
}

fn len(frame: &FrameLocation) -> usize {
    HEAD_BYTES + frame.len as usize
}

fn extent_of(frame: &FrameLocation) -> usize {
    sector::offset_of(start(frame)) / EXTENT_BYTES
}
