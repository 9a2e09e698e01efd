//! A lane's synchronous state: assigns each frame its location and collects frames in aligned
//! buffers. Used by the lane (append, read), by `writer` (the next round) and by `segments`.

use std::collections::VecDeque;

use super::bypass::End;
use super::{Done, FailedWrite, FrameHead, FrameLocation, LaneOptions, Lsn, WalError};
use crate::env::{DirectBuf, DiskFile};
use crate::format::frame::{self, CLOSING, FramePosition, HEAD_BYTES};
use crate::format::identity::Identity;
use crate::format::sector::{self, blocks_for};
use crate::format::segment::{HEADER_BYTES, Header};
use crate::ids::LaneId;
use crate::limits::{BLOCK_BYTES, WAL_BUFFER_BYTES, WAL_ROUND_BYTES, WAL_ROUND_WRITES};

/// The most samples that a segment gets in [`State::marks`].
const SEGMENT_MARKS: u64 = 512;

/// A segment whose header is written or queued.
pub(super) struct Segment {
    pub(super) number: u64,
    pub(super) first_lsn: u64,
    pub(super) seed: u32,
    pub(super) bytes: u64,
    /// `None` until the file is prepared or, for an earlier era's segment, first read.
    pub(super) file: Option<DiskFile>,
    /// Its header is durable.
    pub(super) begun: bool,
}

/// The frames of one write, which starts at a new block.
pub(super) struct Chunk {
    segment: u64,
    offset: u64,
    buf: DirectBuf,
    /// What `buf` may grow to.
    capacity: usize,
    /// Data bytes used, excluding sector stamps.
    used: usize,
    /// Total size of the frames.
    bytes: usize,
    last_lsn: u64,
    frames: u64,
    dones: Vec<Done>,
}

enum Work {
    Begin(u64, DirectBuf),
    Frames(Chunk),
}

/// What the writer does next.
pub(super) enum Round {
    /// Writes a header and makes it durable.
    Begin {
        number: u64,
        file: DiskFile,
        block: DirectBuf,
    },
    /// Issues the writes concurrently and makes them durable.
    Frames {
        file: DiskFile,
        writes: Vec<(u64, DirectBuf)>,
        end: RoundEnd,
    },
    /// The lane has failed, or is stopping and can write nothing more.
    Stop,
}

/// The end position and totals of a round, recorded once it is durable.
#[derive(Clone, Copy)]
pub(super) struct RoundEnd {
    pub(super) segment: u64,
    pub(super) last_lsn: u64,
    pub(super) offset: u64,
    pub(super) bytes: u64,
    pub(super) frames: u64,
}

/// What the lane knows of its bypass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Passing {
    Closed,
    /// The end of the lane may have moved.
    Open,
    /// Closed, while another core still writes the frame after the last durable one.
    Awaited,
}

pub(super) struct State {
    pub(super) identity: Identity,
    pub(super) lane: LaneId,
    pub(super) era: u64,
    pub(super) options: LaneOptions,
    /// Oldest first; frames go to the last.
    pub(super) segments: VecDeque<Segment>,
    /// Files prepared for the following segment numbers.
    pub(super) ready: VecDeque<(u64, DiskFile)>,
    queue: VecDeque<Work>,
    /// Where the next write in the last segment starts.
    cursor: u64,
    pub(super) next_lsn: u64,
    pub(super) chain: u32,
    pub(super) durable: u64,
    /// The log itself records that every frame up to this one was durable.
    marked: u64,
    /// Whether the closing frame of a clean shutdown has been attempted.
    closing: bool,
    pub(super) queued_bytes: usize,
    /// Callbacks of the round that is being written.
    flying: Vec<Done>,
    pub(super) failed: Option<WalError>,
    pub(super) stopping: bool,
    pub(super) released: u64,
    /// A released segment is being renamed or removed.
    pub(super) retiring: bool,
    /// The disk is full: no segment can be prepared.
    pub(super) starved: bool,
    /// Space may have been freed, so preparing a segment should be retried.
    pub(super) retry: bool,
    /// The next attempt may use the reserved free space.
    pub(super) is_urgent: bool,
    /// Only a segment that frames are waiting for is created.
    pub(super) defers_spares: bool,
    /// Periodic samples of (LSN, `position` before it).
    pub(super) marks: VecDeque<(u64, u64)>,
    /// The disk space of all frames so far. A write takes whole blocks, however small its frames.
    position: u64,
    buffer_bytes: usize,
    pub(super) passing: Passing,
}

impl Chunk {
    fn fits(&self, size: usize) -> bool {
        frame::start(self.used) + size <= sector::data_before(self.capacity)
    }
}

impl State {
    pub(super) fn new(
        identity: Identity,
        lane: LaneId,
        era: u64,
        options: LaneOptions,
        tail: (u64, u32),
    ) -> Self {
        Self {
            identity,
            lane,
            era,
            options,
            segments: VecDeque::new(),
            ready: VecDeque::new(),
            queue: VecDeque::new(),
            cursor: 0,
            next_lsn: tail.0 + 1,
            chain: tail.1,
            durable: tail.0,
            marked: tail.0,
            closing: false,
            queued_bytes: 0,
            flying: Vec::new(),
            failed: None,
            stopping: false,
            released: 0,
            retiring: false,
            starved: false,
            retry: false,
            is_urgent: false,
            defers_spares: false,
            marks: VecDeque::new(),
            position: 0,
            buffer_bytes: WAL_BUFFER_BYTES,
            passing: Passing::Closed,
        }
    }

    /// Adds a segment from an earlier era. Segments must be added oldest first.
    pub(super) fn adopt(&mut self, segment: Segment, used: u64) {
        self.marks.push_back((segment.first_lsn, self.position));
        self.position += used;
        self.segments.push_back(segment);
    }

    /// Starts segment `number` by queueing its header.
    pub(super) fn begin(&mut self, number: u64, file: Option<DiskFile>) {
        let header = Header {
            identity: self.identity,
            lane: self.lane,
            number,
            era: self.era,
            first_lsn: self.next_lsn,
            chain: self.chain,
            bytes: self.options.segment_bytes,
        };
        let mut block = DirectBuf::zeroed(HEADER_BYTES);
        let seed = header.write(block.as_mut());
        self.queue.push_back(Work::Begin(number, block));
        self.segments.push_back(Segment {
            number,
            first_lsn: self.next_lsn,
            seed,
            bytes: self.options.segment_bytes,
            file,
            begun: false,
        });
        self.cursor = HEADER_BYTES as u64;
    }

    /// Free bytes in the current segment and the prepared ones.
    pub(super) fn left_bytes(&self) -> u64 {
        let last = self.segments.back().map_or(0, |last| last.bytes);
        let ready = self.ready.len() as u64 * self.options.segment_bytes;
        last.saturating_sub(self.cursor) + ready
    }

    pub(super) fn payload_max(&self) -> u64 {
        let bytes = self.options.segment_bytes as usize - HEADER_BYTES;
        (sector::data_before(bytes) - HEAD_BYTES) as u64
    }

    /// Whether a payload of `len` bytes could be queued now.
    pub(super) fn has_room(&self, len: usize) -> Result<(), WalError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        if self.stopping {
            return Err(WalError::Stopped);
        }
        if len as u64 > self.payload_max() {
            return Err(WalError::TooLarge {
                len: len as u64,
                max: self.payload_max(),
            });
        }
        let size = frame::size(len);
        if self.queued_bytes > 0 && self.queued_bytes + size > self.options.queue_bytes {
            return Err(WalError::Busy);
        }
        self.check_segment_space(size)
    }

    /// Checks that a segment is available for a frame of `size` bytes.
    fn check_segment_space(&self, size: usize) -> Result<(), WalError> {
        let Some(last) = self.segments.back() else {
            return Err(WalError::Misuse("the log has no segment"));
        };
        let need = blocks_for(size) as u64;
        if self.fits_chunk(size) || self.cursor + need <= last.bytes || !self.ready.is_empty() {
            return Ok(());
        }
        // Frames may be queued for at most one segment whose file is not prepared yet.
        match last.file {
            _ if self.starved => Err(WalError::NoSpace),
            None => Err(WalError::Busy),
            Some(_) => Ok(()),
        }
    }

    /// Whether frames are queued for a segment that cannot be created because the disk is full.
    pub(super) fn is_stranded(&self) -> bool {
        self.starved && self.awaits_segment()
    }

    /// Whether frames are queued for a segment that does not exist yet.
    pub(super) fn awaits_segment(&self) -> bool {
        self.segments.back().is_some_and(|last| last.file.is_none())
    }

    /// Whether the last queued item is a chunk with space for a frame of `size` bytes.
    fn fits_chunk(&self, size: usize) -> bool {
        matches!(self.queue.back(), Some(Work::Frames(chunk)) if chunk.fits(size))
    }

    /// The latest sampled LSN that `bytes` of disk space follow, or 0 if the lane is shorter.
    pub(super) fn start_of_last(&self, bytes: u64) -> u64 {
        let far = self
            .marks
            .partition_point(|mark| self.position - mark.1 >= bytes);
        far.checked_sub(1).map_or(0, |mark| self.marks[mark].0)
    }

    /// Disk space from the last sample at or before `lsn` to the end.
    pub(super) fn bytes_since(&self, lsn: u64) -> u64 {
        if lsn >= self.next_lsn {
            return 0;
        }
        let after = self.marks.partition_point(|mark| mark.0 <= lsn);
        let start = after
            .checked_sub(1)
            .or((!self.marks.is_empty()).then_some(0));
        start.map_or(0, |mark| self.position - self.marks[mark].1)
    }

    /// Queues a frame. On error, the state is unchanged.
    pub(super) fn append(
        &mut self,
        head: FrameHead,
        payload: &[&[u8]],
        done: Option<Done>,
    ) -> Result<(Lsn, FrameLocation), WalError> {
        self.has_room(payload.iter().map(|piece| piece.len()).sum())?;
        self.put(head, payload, done)
    }

    /// Queues a frame. The caller has checked that a segment is available.
    fn put(
        &mut self,
        head: FrameHead,
        payload: &[&[u8]],
        done: Option<Done>,
    ) -> Result<(Lsn, FrameLocation), WalError> {
        assert!(self.passing != Passing::Open, "the end has one owner");
        let len: usize = payload.iter().map(|piece| piece.len()).sum();
        let size = frame::size(len);
        self.make_room(size)?;
        let (Some(Work::Frames(chunk)), Some(segment)) =
            (self.queue.back_mut(), self.segments.back())
        else {
            return Err(WalError::Misuse("no space was reserved for the frame"));
        };
        let lsn = self.next_lsn;
        let link = FramePosition {
            lsn,
            chain: self.chain,
            segment: segment.number,
            seed: segment.seed,
        };
        let at = frame::start(chunk.used);
        let encoded = frame::encode_head(head, link, payload);
        self.chain = frame::crc_of(&encoded);
        frame::append(&mut chunk.buf, at, &encoded, payload);
        chunk.used = at + size;
        chunk.last_lsn = lsn;
        chunk.frames += 1;
        chunk.dones.extend(done);
        let offset = chunk.offset + sector::offset_of(at + HEAD_BYTES) as u64;
        let cursor = chunk.offset + blocks_for(chunk.used) as u64;
        self.next_lsn += 1;
        chunk.bytes += size;
        self.queued_bytes += size;
        let (segment, offset, len) = (segment.number, offset as u32, len as u32);
        self.move_cursor(lsn, cursor);
        Ok((
            Lsn(lsn),
            FrameLocation {
                lane: self.lane,
                seed: link.seed,
                segment,
                offset,
                len,
            },
        ))
    }

    /// Moves past the blocks of the frames from `lsn` on.
    fn move_cursor(&mut self, lsn: u64, cursor: u64) {
        let spacing = self.options.segment_bytes / SEGMENT_MARKS;
        let last = self.marks.back();
        if last.is_none_or(|mark| self.position >= mark.1 + spacing) {
            self.marks.push_back((lsn, self.position));
        }
        self.position += cursor - self.cursor;
        self.cursor = cursor;
    }

    /// Gives up the end for the bypass, unless there is work or trouble. Call it between rounds.
    pub(super) fn lend_end(&mut self) -> Option<End> {
        let is_idle = self.queue.is_empty() && !self.stopping && !self.starved;
        let segment = self.segments.back().filter(|_| is_idle)?;
        assert_eq!(self.durable + 1, self.next_lsn, "all frames are durable");
        self.passing = Passing::Open;
        let next = FramePosition {
            lsn: self.next_lsn,
            chain: self.chain,
            segment: segment.number,
            seed: segment.seed,
        };
        Some(End {
            next,
            offset: self.cursor,
        })
    }

    /// Moves past the frames of the bypass, and returns their number and their bytes on the disk.
    pub(super) fn follow(&mut self, end: End, is_writing: bool) -> (u64, u64) {
        let passed = (end.next.lsn - self.next_lsn, end.offset - self.cursor);
        self.move_cursor(self.next_lsn, end.offset);
        self.next_lsn = end.next.lsn;
        self.chain = end.next.chain;
        self.durable = self.next_lsn - 1 - u64::from(is_writing);
        passed
    }

    /// Queues a write that failed in the bypass, ahead of all others.
    pub(super) fn repeat(&mut self, write: FailedWrite, done: Done) {
        let mut buf = DirectBuf::zeroed(write.blocks.len());
        buf.as_mut().copy_from_slice(&write.blocks);
        self.queue.push_front(Work::Frames(Chunk {
            segment: write.segment,
            offset: write.offset,
            buf,
            // No frame joins it, since some of its sectors may be on the disk.
            capacity: 0,
            used: 0,
            bytes: 0,
            last_lsn: self.durable + 1,
            frames: 0,
            dones: vec![done],
        }));
        if !write.error.is_no_space() {
            self.failed = Some(write.error);
        }
    }

    /// Ensures that the last queued item is a chunk with space for `size` bytes. The caller has
    /// checked [`State::has_room`].
    fn make_room(&mut self, size: usize) -> Result<(), WalError> {
        if self.fits_chunk(size) {
            return Ok(());
        }
        let need = blocks_for(size);
        let Some(last) = self.segments.back() else {
            return Err(WalError::Misuse("the log has no segment"));
        };
        if self.cursor + need as u64 > last.bytes {
            let number = last.number + 1;
            let file = self.ready.pop_front().map(|(_, file)| file);
            self.begin(number, file);
        }
        let left = (self.options.segment_bytes - self.cursor) as usize;
        let bytes = need.max(self.buffer_bytes).min(left);
        self.queue.push_back(Work::Frames(Chunk {
            segment: self.segments.back().map_or(0, |segment| segment.number),
            offset: self.cursor,
            buf: DirectBuf::empty(bytes),
            capacity: bytes,
            used: 0,
            bytes: 0,
            last_lsn: 0,
            frames: 0,
            dones: Vec::new(),
        }));
        Ok(())
    }

    /// Takes the next round, or returns `None` if nothing can be written yet.
    pub(super) fn take(&mut self) -> Option<Round> {
        if self.failed.is_some() {
            return Some(Round::Stop);
        }
        if self.passing != Passing::Closed {
            return None;
        }
        if self.queue.is_empty() && self.stopping && !self.close() {
            return Some(Round::Stop);
        }
        let number = match self.queue.front() {
            Some(Work::Begin(number, _)) => *number,
            Some(Work::Frames(chunk)) => chunk.segment,
            None => return None,
        };
        let found = self
            .segments
            .iter()
            .rev()
            .find(|segment| segment.number == number);
        let Some(file) = found.and_then(|segment| segment.file.clone()) else {
            // The file is not prepared yet. On a full disk, shutdown must not wait for it.
            return (self.stopping && self.starved).then_some(Round::Stop);
        };
        if let Some(Work::Begin(number, block)) = self
            .queue
            .pop_front_if(|work| matches!(work, Work::Begin(..)))
        {
            return Some(Round::Begin {
                number,
                file,
                block,
            });
        }
        Some(self.take_frames(number, file))
    }

    /// Queues the closing frame, which records that all earlier frames are durable, so that their
    /// corruption is not mistaken for a torn write. Returns `false` if unneeded or out of space.
    fn close(&mut self) -> bool {
        if self.closing || self.marked >= self.durable {
            return false;
        }
        self.closing = true;
        let head = FrameHead {
            kind: CLOSING,
            ..FrameHead::default()
        };
        let placed = self.check_segment_space(frame::size(0));
        placed.is_ok() && self.put(head, &[], None).is_ok()
    }

    fn take_frames(&mut self, number: u64, file: DiskFile) -> Round {
        let mut end = RoundEnd {
            segment: number,
            last_lsn: 0,
            offset: 0,
            bytes: 0,
            frames: 0,
        };
        let mut writes = Vec::new();
        let in_segment =
            |work: &mut Work| matches!(work, Work::Frames(chunk) if chunk.segment == number);
        while writes.len() < WAL_ROUND_WRITES
            && end.bytes < WAL_ROUND_BYTES as u64
            && let Some(Work::Frames(mut chunk)) = self.queue.pop_front_if(in_segment)
        {
            frame::finish_write(&mut chunk.buf, self.durable, number, chunk.offset);
            let len = chunk.buf.len();
            self.marked = self.durable;
            writes.push((chunk.offset, chunk.buf));
            self.flying.append(&mut chunk.dones);
            self.queued_bytes -= chunk.bytes;
            end.last_lsn = chunk.last_lsn;
            end.offset = chunk.offset + len as u64;
            end.bytes += len as u64;
            end.frames += chunk.frames;
        }
        // Adapt the next buffer's size to the current volume per round.
        let wanted = (end.bytes as usize * 2).next_power_of_two();
        self.buffer_bytes = wanted.clamp(4 * BLOCK_BYTES, WAL_BUFFER_BYTES);
        Round::Frames { file, writes, end }
    }

    /// Records that the header of segment `number` is durable.
    pub(super) fn begun(&mut self, number: u64) {
        if let Some(segment) = self
            .segments
            .iter_mut()
            .find(|segment| segment.number == number)
        {
            segment.begun = true;
            // A header is written only once all earlier frames are durable.
            self.marked = self.marked.max(segment.first_lsn - 1);
        }
    }

    /// Records that a round is durable. Returns the callbacks to run.
    pub(super) fn complete(&mut self, end: RoundEnd) -> Vec<Done> {
        self.durable = end.last_lsn;
        std::mem::take(&mut self.flying)
    }

    /// Fails the lane and discards its queue. Returns the callbacks to run.
    pub(super) fn fail(&mut self, error: &WalError) -> Vec<Done> {
        self.failed.get_or_insert_with(|| error.clone());
        self.queued_bytes = 0;
        let mut dones = std::mem::take(&mut self.flying);
        for work in self.queue.drain(..) {
            if let Work::Frames(mut chunk) = work {
                dones.append(&mut chunk.dones);
            }
        }
        dones
    }

    /// The number of the next file to prepare, if one is needed. If a recyclable file is `at_hand`,
    /// it is also accepted while the lane has fewer than `keep_segments` files.
    pub(super) fn wanted(&self, at_hand: bool) -> Option<u64> {
        let last = self.segments.back()?;
        if last.file.is_none() {
            return Some(last.number);
        }
        let next = self.ready.back().map_or(last.number, |ready| ready.0) + 1;
        let files = self.segments.len() + self.ready.len();
        let keep = at_hand && files < self.options.keep_segments;
        (keep || self.ready.len() < self.options.spare_segments).then_some(next)
    }

    /// Registers the prepared file for segment `number`.
    pub(super) fn prepared(&mut self, number: u64, file: DiskFile) {
        self.starved = false;
        match self.segments.back_mut() {
            Some(last) if last.number == number => last.file = Some(file),
            _ => self.ready.push_back((number, file)),
        }
    }
}
