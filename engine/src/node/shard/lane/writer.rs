//! The WAL lane that a core writes: running it, answering its shards, releasing what checkpoints
//! cover, and keeping it writable.

use std::cell::Cell;
use std::num::NonZeroU64;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::select;

use crate::env::Disk;
use crate::env::task::{sleep, spawn};
use crate::format::manifest::LogEnd;
use crate::ids::LaneId;
use crate::node::cores::context::CoreContext;
use crate::node::cores::context::full_disk::record_space_check;
use crate::node::cores::context::remote::Remote;
use crate::node::cores::message::{Target, Urgency};
use crate::node::options::Limits;
use crate::node::resources::space::log::{LogSpace, Stage};
use crate::node::resources::space::shortage::SpaceShortage;
use crate::node::shard::lane::remote_appends::RemoteAppends;
use crate::wal::{self, FrameHead, Lane, Lsn, WalError};

/// This many segments never count toward the checkpoint threshold by their size on disk.
const SEGMENTS_SPARED: u64 = 3;

/// Timeout for closing the log at shutdown.
pub(crate) const CLOSE_MAX: Duration = Duration::from_secs(2);

/// How far a lane has come.
#[derive(Clone, Debug)]
pub struct LaneSurvey {
    /// The last durable frame.
    pub end: LogEnd,
    /// The LSN that the next frame will get.
    pub next: Lsn,
    pub retention: Retention,
}

/// Which of the entries that a checkpoint covers stay in the log, for lagging members.
#[derive(Clone, Copy, Debug)]
pub enum Retention {
    Everything,
    /// Those from this frame on, but none from before the process started.
    Since(Lsn),
    Nothing,
}

pub(crate) struct LaneWriter {
    context: Rc<CoreContext>,
    pub lane: Lane,
    pub remote_appends: RemoteAppends,
    space: LogSpace,
    /// Disk space that is retained after a checkpoint, for lagging members.
    kept_bytes: u64,
    /// The last durable frame at the last poll, if later ones were waiting.
    awaited: Cell<Option<Lsn>>,
    /// What is logged from here on counts toward the next checkpoint.
    released: Cell<Lsn>,
    /// The excess that the last checkpoint could not release, so it is no reason for another.
    excess_left: Cell<u64>,
    /// The first frame that this process has logged.
    first: Lsn,
    /// The segments before this frame include a damaged one, so none of them is retained.
    abandoned: Cell<Lsn>,
    /// Shortage of space for a segment.
    shortage: SpaceShortage,
}

impl LaneWriter {
    pub fn new(context: &Rc<CoreContext>, lane: Lane, disk: Disk, limits: &Limits) -> Self {
        Self {
            context: context.clone(),
            remote_appends: RemoteAppends::new(context.clone(), lane.clone()),
            released: Cell::new(lane.next()),
            excess_left: Cell::new(0),
            first: lane.next(),
            abandoned: Cell::default(),
            space: LogSpace {
                lane: lane.clone(),
                disk,
                space: context.space.clone(),
                reserve_total_bytes: limits.reserve_total_bytes(),
            },
            kept_bytes: limits.kept_log_bytes,
            awaited: Cell::new(None),
            lane,
            shortage: SpaceShortage::default(),
        }
    }

    /// Spawns the lane's writer. If that fails, the node stops.
    pub fn run(&self) {
        let (lane, context) = (self.lane.clone(), self.context.clone());
        lane.pace_fills();
        self.space.begin(self.stage());
        spawn(async move {
            match lane.run().await {
                Ok(()) | Err(WalError::Stopped) => {}
                Err(error) => context.stop(&error.into()),
            }
        });
    }

    /// Marks the end of the log. Gives up after a timeout if the disk hangs.
    pub async fn close(&self) {
        self.lane.stop();
        select(pin!(self.lane.ended()), pin!(sleep(CLOSE_MAX))).await;
    }

    /// The writer of `lane`, from any core.
    pub fn remote(context: &CoreContext, lane: LaneId) -> Remote<'_, Self> {
        let core = context.layout.writer(lane);
        Remote::new(&context.mailbox, core, Target::LaneWriter)
    }

    /// Adds the lane's durable end to the witness's draft.
    pub fn note_end(&self) {
        if self.context.witness.note_lane(self.lane.end()) {
            self.context.drafted(Urgency::Usual);
        }
    }

    pub fn survey(&self) -> LaneSurvey {
        LaneSurvey {
            end: self.lane.end(),
            next: self.lane.next(),
            retention: self.retention(),
        }
    }

    fn retention(&self) -> Retention {
        if self.context.is_alone() || self.context.space.is_short() {
            return Retention::Nothing;
        }
        let kept_from = self
            .lane
            .start_of_last(self.kept_bytes)
            .max(self.abandoned.get());
        // A recovered entry holds all segments of earlier runs, however empty, and each start adds
        // one. A quiet member would never log enough to release them.
        if kept_from >= self.first || self.excess_bytes() > 0 {
            Retention::Since(kept_from)
        } else {
            Retention::Everything
        }
    }

    /// Reads the lane back, at about `rate` bytes per second.
    pub async fn verify(&self, rate: NonZeroU64) -> Result<(), WalError> {
        let pause = async |bytes: usize| {
            self.context.pace(false).await;
            sleep(Duration::from_nanos(bytes as u64 * 1_000_000_000 / rate)).await;
        };
        wal::verify(&self.lane, pause).await
    }

    /// Has the next checkpoints release all present segments. Returns false if the lane has no
    /// spare one to go on in.
    pub fn abandon_segments(&self) -> bool {
        let first_kept = self.lane.begin_segment();
        first_kept.map(|lsn| self.abandoned.set(lsn)).is_some()
    }

    pub fn has_abandoned_segments(&self) -> bool {
        self.lane.first() < self.abandoned.get()
    }

    /// Writes a group's vote and purge point again. Returns when they and all frames before them
    /// are durable. It does not wait for space, because freeing any depends on it.
    pub async fn restate(&self, frames: &[(FrameHead, Bytes)]) -> Result<(), WalError> {
        self.space.append_for_checkpoint(frames).await
    }

    /// Ends a checkpoint: releases the frames below `needed`, if any, and returns once their files
    /// are gone. What stays does not count toward the next checkpoint, which would leave it too.
    pub async fn release(&self, needed: Option<Lsn>) {
        // A lone member retains only what the checkpoint does not cover.
        let uncovered = needed.filter(|_| self.context.is_alone());
        self.released.set(uncovered.unwrap_or(self.lane.next()));
        if let Some(needed) = needed {
            self.lane.release(needed);
            self.lane.wait_released().await;
        }
        self.excess_left.set(self.excess_bytes());
        self.publish_size();
    }

    /// Disk space that the lane takes beyond a few segments and the log retained for other members.
    fn excess_bytes(&self) -> u64 {
        let kept = match self.context.is_alone() {
            true => 0,
            // Doubled, since as much again may be left from before a restart.
            false => 2 * self.kept_bytes,
        };
        let spared = SEGMENTS_SPARED * self.lane.segment_bytes() + kept;
        self.lane.held_bytes().saturating_sub(spared)
    }

    /// Publishes the bytes logged since the last checkpoint, or the log's disk usage if that is
    /// much larger. Each start opens a new segment, so a restart loop would otherwise fill the disk
    /// with nearly empty segments.
    fn publish_size(&self) {
        let excess = self.excess_bytes().saturating_sub(self.excess_left.get());
        let bytes = self.lane.bytes_since(self.released.get()).max(excess);
        self.context.space.set_log_bytes(self.context.core, bytes);
    }

    fn stage(&self) -> Stage {
        match (self.context.status.is_ready(), self.context.is_alone()) {
            (true, _) => Stage::Serving,
            (false, true) => Stage::Electing,
            (false, false) => Stage::CatchingUp,
        }
    }

    /// Publishes the log's size and retries what ran out of space. To be called periodically.
    /// Returns whether the disk has space, but has completed no write since the last call.
    pub fn poll(&self) -> bool {
        self.publish_size();
        self.note_end();
        let (lane, is_starved) = (&self.lane, self.lane.is_starved());
        record_space_check(
            &self.context,
            &self.shortage,
            !is_starved,
            "a segment of the log",
        );
        self.space.poll(self.stage());
        let awaited = Some(lane.durable()).filter(|durable| durable.0 + 1 < lane.next().0);
        self.awaited.replace(awaited) == awaited && awaited.is_some() && !is_starved
    }

    /// Whether the write that was outstanding at the last poll still is.
    pub fn is_unchanged(&self) -> bool {
        self.awaited.get() == Some(self.lane.durable())
    }
}
