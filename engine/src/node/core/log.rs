//! A core's lane of the log: running it, releasing what checkpoints cover, and keeping it writable.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use futures::future::select;

use crate::env::Env;
use crate::limits::BLOCK_BYTES;
use crate::node::context::CoreContext;
use crate::node::message::{Reply, Responder};
use crate::node::shard::upkeep::checkpoint::excess_log_bytes;
use crate::node::shards::Shards;
use crate::node::space::reserve;
use crate::node::space::shortage::SpaceShortage;
use crate::wal::{Lane, Lsn, WalError};

/// How often a core publishes the size of its log and checks the disk space.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Timeout for closing the log at shutdown.
const CLOSE_MAX: Duration = Duration::from_secs(2);

/// The log of a core that owns shards.
pub(super) struct Log<E: Env> {
    context: Rc<CoreContext>,
    shards: Rc<Shards<E>>,
    pub lane: Lane<E::Disk>,
    disk: E::Disk,
    reserve_total_bytes: u64,
    /// What is logged from here on counts toward the next checkpoint.
    released: Cell<Lsn>,
    /// Shortage of space for a segment.
    shortage: SpaceShortage,
}

impl<E: Env> Log<E> {
    pub fn new(
        shards: &Rc<Shards<E>>,
        lane: Lane<E::Disk>,
        disk: E::Disk,
        reserve_total_bytes: u64,
    ) -> Self {
        Self {
            context: shards.context.clone(),
            shards: shards.clone(),
            released: Cell::new(lane.next()),
            lane,
            disk,
            reserve_total_bytes,
            shortage: SpaceShortage::default(),
        }
    }

    /// Spawns the lane's writer. If that fails, the node stops.
    pub fn run(&self) {
        let (lane, context) = (self.lane.clone(), self.context.clone());
        let space = context.space.clone();
        lane.leave_free(move || space.reserve_shortfall());
        E::spawn(async move {
            match lane.run().await {
                Ok(()) | Err(WalError::Stopped) => {}
                Err(error) => context.stop(&error.into()),
            }
        });
    }

    /// Marks the end of the log. Gives up after a timeout if the disk hangs.
    pub async fn close(&self) {
        self.lane.stop();
        select(pin!(self.lane.ended()), pin!(E::sleep(CLOSE_MAX))).await;
    }

    /// Releases the log below the oldest position that the shards need, and responds once the files
    /// are gone. The response is false if a shard's position is unknown: entries from an earlier
    /// era are needed until the next checkpoint.
    pub fn release(&self, responder: Responder) {
        let all_known = self.release_known();
        let (lane, context) = (self.lane.clone(), self.context.clone());
        E::spawn(async move {
            lane.wait_released().await;
            context.respond(responder, Ok(all_known.erase()));
        });
    }

    fn release_known(&self) -> bool {
        let mut needed = self.lane.next();
        for shard in self.shards.owned() {
            match shard.needed.get() {
                Some(lsn) => needed = needed.min(lsn),
                None => return false,
            }
        }
        self.lane.release(needed);
        // Log retained for other members does not count toward the next checkpoint.
        self.released.set(match self.context.is_alone() {
            true => needed,
            false => self.lane.next(),
        });
        self.publish_size();
        true
    }

    /// Publishes the bytes logged since the last checkpoint, or the log's disk usage if that is
    /// much larger. Each start opens a new segment, so a restart loop would otherwise fill the disk
    /// with nearly empty segments.
    fn publish_size(&self) {
        let excess = excess_log_bytes(&self.context, &self.lane);
        let bytes = self.lane.bytes_since(self.released.get()).max(excess);
        self.context.space.set_log_bytes(self.context.core, bytes);
    }

    /// Task that periodically publishes the log's size and retries work that ran out of space.
    pub async fn poll(self: Rc<Self>) {
        let context = &self.context;
        loop {
            E::sleep(POLL_INTERVAL).await;
            if context.stopped().is_some() {
                return;
            }
            self.publish_size();
            self.retry_lane();
            self.retry_shards();
            // Raise the alarm again if it was disarmed too early.
            if context.space.is_full() && !context.alarms.no_space() {
                context.raise_no_space();
            }
        }
    }

    fn retry_lane(&self) {
        let (context, lane) = (&self.context, &self.lane);
        if lane.is_stalled() {
            let (disk, space) = (self.disk.clone(), context.space.clone());
            E::spawn(reserve::give_to_log(
                lane.clone(),
                disk,
                space,
                self.reserve_total_bytes,
            ));
        }
        let is_starved = lane.is_starved();
        context.record_space_check(&self.shortage, !is_starved, "a segment of the log");
        if !is_starved {
            return;
        }
        let (is_ready, is_alone) = (context.status.is_ready(), context.is_alone());
        // A released reserve is meant for a checkpoint. But a member that started on a full disk
        // makes none before it has caught up, and for that its log has to grow.
        if !is_ready && !is_alone || !context.space.is_reserve_released() {
            lane.retry_space();
        }
        // A sole member needs only to log its election, and may use the reserve for that.
        if !is_ready && is_alone && lane.left_bytes() < BLOCK_BYTES as u64 {
            let lane = lane.clone();
            E::spawn(async move { lane.make_room().await });
        }
    }

    fn retry_shards(&self) {
        for shard in self.shards.owned() {
            // Also wake a shard under backpressure: its staged data may have settled, and nothing
            // else signals that.
            let upkeep = &shard.upkeep;
            if upkeep.shortage.is_noticed() || upkeep.has_backpressure() {
                upkeep.wake();
            }
            if upkeep.has_backpressure() || self.context.space.is_full() {
                shard.account();
            }
        }
    }
}
