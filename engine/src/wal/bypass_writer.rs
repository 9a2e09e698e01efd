//! One core's writes through the bypass of a lane that another core owns.

use std::cell::{Cell, OnceCell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use super::bypass::FailedWrite;
use super::error::IoContext;
use super::{
    FrameHead, FrameLocation, LaneOptions, Lsn, Observer, Room, Stage, names, segment_files,
};
use crate::env::signal::Signal;
use crate::env::{DirectBuf, Disk, DiskFile};
use crate::format::frame::{self, HEAD_BYTES};
use crate::format::sector::blocks_for;
use crate::ids::LaneId;

/// A payload's checksum is computed under the lock of the bypass, so longer ones do not take it.
const PAYLOAD_BYTES_MAX: usize = 32 << 10;

pub struct BypassWriter {
    disk: Disk,
    dir: String,
    lane: LaneId,
    options: LaneOptions,
    room: Arc<Room>,
    /// The segment that this core last tried to open, and its file.
    segment: Cell<Option<u64>>,
    file: RefCell<Option<DiskFile>>,
    /// The lane has gone on to this segment.
    wanted: Cell<Option<u64>>,
    is_writing: Cell<bool>,
    written: Signal,
    observer: OnceCell<Observer>,
}

/// How a write through the bypass has ended.
#[derive(Debug)]
pub enum Bypassed {
    Durable,
    /// It is durable, and the lane waits for `OwnBypass::resume`.
    Awaited,
    /// The lane waits for `OwnBypass::take_over`.
    Failed(FailedWrite),
}

impl BypassWriter {
    /// For the lane under `dir` that reports to `room`.
    pub fn new(disk: Disk, dir: &str, lane: LaneId, options: LaneOptions, room: Arc<Room>) -> Self {
        Self {
            disk,
            dir: names::lane_dir(dir, lane),
            lane,
            options,
            room,
            segment: Cell::default(),
            file: RefCell::default(),
            wanted: Cell::default(),
            is_writing: Cell::default(),
            written: Signal::default(),
            observer: OnceCell::new(),
        }
    }

    /// As [`Lane::observe`](super::Lane::observe).
    pub fn observe(&self, observer: Observer) {
        self.observer.get_or_init(|| observer);
    }

    /// Places a frame, if the lane is idle. Nothing else is written until the future has run to its
    /// end, so it needs a task of its own.
    pub fn append(
        self: &Rc<Self>,
        head: FrameHead,
        payload: &[&[u8]],
    ) -> Option<(Lsn, FrameLocation, impl Future<Output = Bypassed> + use<>)> {
        let payload_len = payload.iter().map(|piece| piece.len()).sum();
        let size = frame::size(payload_len);
        let len = blocks_for(size);
        let (file, at, encoded) = self.room.bypass.begin_write(|end| {
            if self.segment.get() != Some(end.next.segment) {
                self.wanted.set(Some(end.next.segment));
                return None;
            }
            let fits = payload_len <= PAYLOAD_BYTES_MAX
                && end.offset + len as u64 <= self.options.segment_bytes;
            let file = self.file.borrow().clone().filter(|_| fits)?;
            let (at, encoded) = (*end, frame::encode_head(head, end.next, payload));
            end.next.lsn += 1;
            end.next.chain = frame::crc_of(&encoded);
            end.offset += len as u64;
            Some((file, at, encoded))
        })?;
        let mut buf = DirectBuf::empty(len);
        frame::append(&mut buf, 0, &encoded, payload);
        frame::finish_write(&mut buf, at.next.lsn - 1, at.next.segment, at.offset);
        let location = FrameLocation {
            lane: self.lane,
            segment: at.next.segment,
            seed: at.next.seed,
            offset: (at.offset + HEAD_BYTES as u64) as u32,
            len: payload_len as u32,
        };
        self.is_writing.set(true);
        let write = self.clone().write(file, at.next.segment, at.offset, buf);
        Some((Lsn(at.next.lsn), location, write))
    }

    async fn write(
        self: Rc<Self>,
        file: DiskFile,
        segment: u64,
        offset: u64,
        buf: DirectBuf,
    ) -> Bypassed {
        let observed = |stage| self.observer.get().map(|observer| observer(stage));
        observed(Stage::RoundBegins);
        observed(Stage::Written);
        let ((mut result, buf), mut act) = (file.write_keeping(offset, buf).await, "write");
        if result.is_ok() && !self.options.durable_writes {
            observed(Stage::Written);
            (result, act) = (file.sync().await, "sync");
        }
        self.is_writing.set(false);
        self.written.notify();
        if result.is_err()
            && let Err(error) = result.io_context(act, &names::segment(&self.dir, segment))
        {
            let blocks = buf.as_ref().to_vec();
            return Bypassed::Failed(FailedWrite {
                segment,
                offset,
                blocks,
                error,
            });
        }
        let bytes = buf.as_ref().len() as u64;
        observed(Stage::RoundEnds { bytes, frames: 1 });
        match self.room.bypass.end_write() {
            true => Bypassed::Awaited,
            false => Bypassed::Durable,
        }
    }

    /// Opens the segment that an append has lacked, if any. If that fails, this core does without
    /// the bypass until the next segment.
    pub fn open_wanted(self: &Rc<Self>) -> Option<impl Future<Output = ()> + use<>> {
        let (number, this) = (self.wanted.take()?, self.clone());
        self.segment.set(Some(number));
        self.file.take();
        Some(async move {
            let path = names::segment(&this.dir, number);
            let file = this
                .disk
                .open(&path, segment_files::mode(this.options))
                .await;
            if this.segment.get() == Some(number) {
                this.file.replace(file.ok());
            }
        })
    }

    /// Closes a segment that the lane has left, whose removal would otherwise free no space.
    pub fn close_former(&self) {
        if self.segment.get() != Some(self.room.bypass.segment()) {
            self.segment.take();
            self.file.take();
        }
    }

    /// Waits until this core has no write in flight.
    pub async fn idle(&self) {
        let is_idle = || (!self.is_writing.get()).then_some(());
        self.written.until(is_idle).await;
    }
}
