//! The public handle of a lane: append, wait for durability, release. Used by `group` and by
//! node startup. The owner must spawn [`Lane::run`].

use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;

use self::own_bypass::OwnBypass;
use self::stall::Stalls;
use super::batch::{Segment, State};
use super::error::IoContext;
use super::{
    Done, FrameHead, FrameLocation, Identity, LaneOptions, LaneTail, Lsn, Room, WalError, names,
    segment_files,
};
use crate::env::signal::Signal;
use crate::env::{Disk, OpenMode};
use crate::ids::LaneId;
use crate::limits::BLOCK_BYTES;

mod own_bypass;
pub(super) mod pace;
pub(super) mod stall;

/// A lane's counters and gauges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LaneStats {
    /// Direct writes of frames.
    pub writes: u64,
    /// Rounds made durable: one sync, or one set of durable writes, each.
    pub rounds: u64,
    pub frames: u64,
    /// Bytes of frame writes, including padding. Excludes segment headers and zero-filling.
    pub bytes: u64,
    /// Segments that were filled with zeros.
    pub filled: u64,
    pub recycled: u64,
    pub removed: u64,
    /// Segments that hold unreleased frames.
    pub segments: usize,
    /// Files ready for the next segments.
    pub ready: usize,
    pub queued_bytes: usize,
    /// Whether the last attempt to prepare a segment found no space.
    pub starved: bool,
}

/// The events that [`Lane::observe`] reports, for measuring latency.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// A round's writes are being submitted.
    RoundBegins,
    /// The writes are submitted, or done if a sync follows them. The last of these in a round
    /// begins its wait for durability.
    Written,
    /// The round is durable.
    RoundEnds { bytes: u64, frames: u64 },
}

/// Called at each stage.
pub type Observer = Rc<dyn Fn(Stage)>;

/// A lane. Clones share it.
pub struct Lane(pub(super) Rc<Inner>);

impl Clone for Lane {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

pub(super) struct Inner {
    pub(super) disk: Disk,
    /// The lane's own directory.
    pub(super) dir: String,
    pub(super) state: RefCell<State>,
    /// Wakes the writer.
    pub(super) work: Signal,
    /// Wakes the task that prepares, recycles and removes segments.
    pub(super) upkeep: Signal,
    /// Notified when frames become durable, the lane fails or space becomes available.
    pub(super) progress: Signal,
    pub(super) observer: RefCell<Option<Observer>>,
    pub(super) counts: Cell<LaneStats>,
    /// Returns the disk space, in bytes, that creating a spare segment must leave free.
    pub(super) left_free: RefCell<Rc<dyn Fn() -> u64>>,
    pub(super) stalls: Stalls,
    /// Whether the filling of spare segments pauses for frames.
    pub(super) is_paced: Cell<bool>,
    pub(super) room: RefCell<Arc<Room>>,
    /// Whether other cores use the lane.
    has_bypass: Cell<bool>,
}

impl Lane {
    /// Starts a new era of a lane under `dir`, in a new segment. `after` is the tail from
    /// [`super::recover`], or `None` for a new lane. Recovered frames are durable only once this
    /// returns, and must not be served to clients earlier.
    ///
    /// # Errors
    /// `Misuse` for invalid options or era, `Exists` if the lane has segments but `after` is
    /// `None`, `NoSpace`, `Io`.
    pub async fn create(
        disk: Disk,
        dir: String,
        lane: LaneId,
        era: u64,
        identity: Identity,
        after: Option<LaneTail>,
        options: LaneOptions,
    ) -> Result<Self, WalError> {
        let dir = names::lane_dir(&dir, lane);
        check(&options, era, lane, after.as_ref())?;
        disk.make_dir(&dir)
            .await
            .io_context("create the directory", &dir)?;
        for above in names::with_parents(&dir) {
            disk.sync_dir(above)
                .await
                .io_context("sync the directory", above)?;
        }
        let tail = after
            .as_ref()
            .map_or((0, 0), |tail| (tail.last_lsn.0, tail.chain));
        let mut state = State::new(identity, lane, era, options, tail);
        let next = after.as_ref().map_or(1, |tail| tail.next_segment);
        for old in after.iter().flat_map(|tail| &tail.segments) {
            let (segment, used) = reopen(&disk, &dir, old).await?;
            state.adopt(segment, used);
        }
        let mut counts = LaneStats::default();
        let mut ready =
            segment_files::take_over(&disk, &dir, next, after.is_some(), options).await?;
        if ready.is_empty() {
            let file = segment_files::fill(&disk, &dir, next, options, 0, async || ()).await?;
            ready.push_back((next, file));
            counts.filled += 1;
        }
        let Some((number, file)) = ready.pop_front() else {
            return Err(WalError::Misuse("the log has no segment to begin with"));
        };
        state.ready = ready;
        state.begin(number, Some(file));
        let lane = Self(Rc::new(Inner {
            disk,
            dir,
            state: RefCell::new(state),
            work: Signal::default(),
            upkeep: Signal::default(),
            progress: Signal::default(),
            observer: RefCell::new(None),
            counts: Cell::new(counts),
            left_free: RefCell::new(Rc::new(|| 0)),
            stalls: Stalls::default(),
            is_paced: Cell::new(false),
            room: RefCell::default(),
            has_bypass: Cell::new(false),
        }));
        lane.write_queued_header().await?;
        Ok(lane)
    }

    /// Queues a frame, copying the slices of `payload` once. `done` is called when the frame is
    /// durable or has failed, but never from within this call.
    ///
    /// # Errors
    /// `NoSpace` and `Busy` change nothing and can be retried. Otherwise `TooLarge`, `Stopped`, or
    /// the error of an earlier failed write or sync.
    pub fn append(
        &self,
        head: FrameHead,
        payload: &[&[u8]],
        done: Option<Done>,
    ) -> Result<(Lsn, FrameLocation), WalError> {
        self.bypass().close();
        let mut state = self.0.state.borrow_mut();
        let segment = state.segments.back().map(|segment| segment.number);
        let result = state.append(head, payload, done);
        let switched = state.segments.back().map(|segment| segment.number) != segment;
        drop(state);
        match &result {
            Ok(_) => {
                self.publish_room();
                self.0.work.notify();
                if switched {
                    self.0.upkeep.notify();
                }
            }
            Err(WalError::NoSpace) => self.retry_space(),
            Err(_) => {}
        }
        result
    }

    /// Goes on in a spare segment, so that all earlier ones can be released. Returns the LSN of its
    /// first frame, or `None` if there is no spare.
    pub fn begin_segment(&self) -> Option<Lsn> {
        self.bypass().close();
        let mut state = self.0.state.borrow_mut();
        let is_running = !state.stopping && state.failed.is_none();
        let (number, file) = state.ready.pop_front_if(|_| is_running)?;
        state.begin(number, Some(file));
        drop(state);
        self.publish_room();
        self.0.work.notify();
        self.0.upkeep.notify();
        Some(self.next())
    }

    /// The LSN at which the oldest segment begins.
    pub fn first(&self) -> Lsn {
        Lsn(self.current().segments.front().map_or(0, |it| it.first_lsn))
    }

    /// Checks whether a payload of `len` bytes could be appended now.
    ///
    /// # Errors
    /// See [`Lane::append`].
    pub fn has_room(&self, len: usize) -> Result<(), WalError> {
        let room = self.0.state.borrow().has_room(len);
        if room == Err(WalError::NoSpace) {
            self.retry_space();
        }
        room
    }

    /// Waits until a payload of `len` bytes can be appended. On a full disk, this requires a call
    /// to [`Lane::release`] or [`Lane::retry_space`].
    ///
    /// # Errors
    /// As for [`Lane::append`], except `Busy` and `NoSpace`.
    pub async fn wait_for_space(&self, len: usize) -> Result<(), WalError> {
        let look = || match self.0.state.borrow().has_room(len) {
            Err(WalError::Busy | WalError::NoSpace) => None,
            other => Some(other),
        };
        self.0.progress.until(look).await
    }

    /// Waits until appending a payload of `len` bytes would no longer fail with `Busy`.
    ///
    /// # Errors
    /// As for [`Lane::append`], except `Busy`.
    async fn while_busy(&self, len: usize) -> Result<(), WalError> {
        let look = || match self.has_room(len) {
            Err(WalError::Busy) => self.is_stuck().then_some(Err(WalError::NoSpace)),
            room => Some(room),
        };
        self.0.progress.until(look).await
    }

    /// Waits until everything appended so far is durable.
    ///
    /// # Errors
    /// The error that stopped the lane first, or `NoSpace` if frames are waiting for disk space.
    pub async fn flush(&self) -> Result<(), WalError> {
        self.bypass().close();
        let target = self.0.state.borrow().next_lsn - 1;
        self.0
            .progress
            .until(|| {
                let state = self.0.state.borrow();
                match &state.failed {
                    _ if state.durable >= target => Some(Ok(())),
                    Some(error) => Some(Err(error.clone())),
                    None if state.is_stranded() || self.is_stuck() => Some(Err(WalError::NoSpace)),
                    None => None,
                }
            })
            .await
    }

    /// Appends `frames` and waits until they and all earlier ones are durable.
    ///
    /// # Errors
    /// The lane has failed or is out of space. This does not wait for space.
    pub async fn append_durably(&self, frames: &[(FrameHead, Bytes)]) -> Result<(), WalError> {
        for (head, payload) in frames {
            self.while_busy(payload.len()).await?;
            self.append(*head, &[payload], None)?;
        }
        self.flush().await
    }

    /// Releases the frames below `below`. [`Lane::run`] recycles fully released segments.
    pub fn release(&self, below: Lsn) {
        let mut state = self.0.state.borrow_mut();
        state.released = state.released.max(below.0);
        drop(state);
        self.retry_space();
    }

    /// Waits until all released segments are removed or recycled, or the lane cannot go on.
    pub async fn wait_released(&self) {
        let look = || {
            let state = self.0.state.borrow();
            let is_done = !state.retiring && state.releasable().is_none() || self.is_stuck();
            (is_done || state.stopping || state.failed.is_some()).then_some(())
        };
        self.0.progress.until(look).await;
    }

    /// Signals that disk space may have been freed, so that [`Lane::run`] retries preparing a
    /// segment if it needs one. The lane remains starved until that succeeds.
    ///
    /// [`Lane::leave_free`] limits the space that it may use.
    pub fn retry_space(&self) {
        self.0.state.borrow_mut().retry = true;
        self.0.upkeep.notify();
    }

    /// Rejects further appends. [`Lane::run`] returns once the queued frames and a closing frame
    /// are durable.
    pub fn stop(&self) {
        self.bypass().close();
        self.0.state.borrow_mut().stopping = true;
        self.0.work.notify();
        self.0.progress.notify();
    }

    /// Resolves when [`Lane::run`] has returned.
    pub async fn ended(&self) {
        let look = || self.0.state.borrow().failed.is_some().then_some(());
        self.0.progress.until(look).await;
    }

    /// The LSN up to which all frames are durable.
    pub fn durable(&self) -> Lsn {
        Lsn(self.current().durable)
    }

    /// The LSN that the next frame will get.
    pub fn next(&self) -> Lsn {
        Lsn(self.current().next_lsn)
    }

    /// Disk space that the frames from `lsn` on take, or a little more.
    pub fn bytes_since(&self, lsn: Lsn) -> u64 {
        self.current().bytes_since(lsn.0)
    }

    /// Where the last `bytes` of the lane's disk space begin, or a little earlier.
    pub fn start_of_last(&self, bytes: u64) -> Lsn {
        Lsn(self.current().start_of_last(bytes))
    }

    /// Disk space taken by unreleased segments, counting each at its full size.
    pub fn held_bytes(&self) -> u64 {
        let state = self.0.state.borrow();
        state.segments.iter().map(|segment| segment.bytes).sum()
    }

    pub fn segment_bytes(&self) -> u64 {
        self.0.state.borrow().options.segment_bytes
    }

    pub fn stats(&self) -> LaneStats {
        let state = self.current();
        LaneStats {
            segments: state.segments.len(),
            ready: state.ready.len(),
            queued_bytes: state.queued_bytes,
            starved: state.starved,
            ..self.0.counts.get()
        }
    }

    /// If the lane is starved, tries to create a segment even from reserved space, and waits for
    /// the attempt. Checkpoints need this: they release segments only after logging each group's
    /// new start, which itself takes space.
    pub async fn make_room(&self) {
        self.0.state.borrow_mut().is_urgent = true;
        self.retry_space();
        let look = || {
            let state = self.0.state.borrow();
            let is_tried = !state.is_urgent || !state.starved || self.is_stuck();
            (is_tried || state.stopping || state.failed.is_some()).then_some(())
        };
        self.0.progress.until(look).await;
        self.0.state.borrow_mut().is_urgent = false;
    }

    /// Reserves disk space: a spare segment is created only if `bytes()` would remain free. A
    /// segment that queued frames are waiting for ignores the reserve.
    pub fn leave_free(&self, bytes: impl Fn() -> u64 + 'static) {
        *self.0.left_free.borrow_mut() = Rc::new(bytes);
    }

    /// While `is_deferred`, no spare segment is begun.
    pub fn defer_spares(&self, is_deferred: bool) {
        let mut state = self.0.state.borrow_mut();
        if std::mem::replace(&mut state.defers_spares, is_deferred) && !is_deferred {
            self.0.upkeep.notify();
        }
    }

    /// Calls `observer` at the start and end of each round, for measuring latency.
    pub fn observe(&self, observer: Observer) {
        *self.0.observer.borrow_mut() = Some(observer);
    }

    /// Gives frames priority over the filling of spare segments from now on.
    pub fn pace_fills(&self) {
        self.0.is_paced.set(true);
    }

    pub fn bypass(&self) -> OwnBypass<'_> {
        OwnBypass { lane: self }
    }

    /// The state, with the frames that have taken the bypass.
    pub(super) fn current(&self) -> Ref<'_, State> {
        self.bypass().follow(false);
        self.0.state.borrow()
    }

    pub(super) fn count(&self, change: impl FnOnce(&mut LaneStats)) {
        let mut counts = self.0.counts.get();
        change(&mut counts);
        self.0.counts.set(counts);
    }
}

/// Syncs a recovered segment and returns it with its used bytes. If the process was killed without
/// a power failure, the recovered frames may still be only in a volatile cache.
async fn reopen(
    disk: &Disk,
    dir: &str,
    old: &super::TailSegment,
) -> Result<(Segment, u64), WalError> {
    let path = names::segment(dir, old.number);
    let opened = disk.open(&path, OpenMode::WRITE).await;
    let file = opened.io_context("open", &path)?;
    file.sync().await.io_context("sync", &path)?;
    let segment = Segment {
        number: old.number,
        first_lsn: old.first_lsn,
        seed: old.seed,
        bytes: old.bytes,
        file: None,
        begun: true,
    };
    Ok((segment, old.used))
}

fn check(
    options: &LaneOptions,
    era: u64,
    lane: LaneId,
    after: Option<&LaneTail>,
) -> Result<(), WalError> {
    let (bytes, block) = (options.segment_bytes, BLOCK_BYTES as u64);
    let broken = [
        (
            !bytes.is_multiple_of(block) || bytes < 2 * block,
            "a log segment must be two or more blocks of 4096 bytes",
        ),
        (
            bytes > u64::from(u32::MAX),
            "a log segment must be smaller than 4 GiB",
        ),
        (
            options.spare_segments == 0,
            "a log lane needs at least one spare segment",
        ),
        (
            options.keep_segments == 0,
            "a log lane needs at least one segment",
        ),
        (
            era <= after.map_or(0, |tail| tail.era),
            "a reopened log must have a later era",
        ),
        (
            after.is_some_and(|tail| tail.lane != lane),
            "a log lane cannot follow another lane's tail",
        ),
    ];
    match broken.iter().find(|(is_broken, _)| *is_broken) {
        Some((_, rule)) => Err(WalError::Misuse(rule)),
        None => Ok(()),
    }
}

#[cfg(test)]
pub(super) mod tests;
