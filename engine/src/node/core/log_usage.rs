//! A core's share of the log: how much it holds, releasing it, and keeping it writable.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use crate::env::{Disk, Env};
use crate::error::Error;
use crate::limits::BLOCK_BYTES;
use crate::node::core::Core;
use crate::node::core::context::CoreContext;
use crate::node::message::{Reply, Responder};
use crate::node::options::WAL_DIR;
use crate::node::order::Order;
use crate::node::upkeep::reserve;
use crate::wal::{self, Lane};

/// How often a core publishes the size of its log and checks the disk space.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Segments per lane whose disk usage does not count toward the checkpoint threshold, however empty
/// they are.
const SEGMENTS_SPARED: u64 = 3;

impl<E: Env> Core<E> {
    /// Releases this core's log below the oldest position its shards need, and responds once the
    /// files are gone. The response is false if a shard's position is unknown: entries from an
    /// earlier era are needed until the next checkpoint.
    pub(crate) fn release_log(self: &Rc<Self>, responder: Responder) {
        let all_known = self.release_known();
        let core = self.clone();
        E::spawn(async move {
            if let Some(lane) = &core.lane {
                lane.let_go().await;
            }
            core.context.respond(responder, Ok(all_known.erase()));
        });
    }

    fn release_known(&self) -> bool {
        let Some(lane) = &self.lane else { return true };
        let mut needed = lane.next();
        for shard in self.owned() {
            match shard.needed.get() {
                Some(lsn) => needed = needed.min(lsn),
                None => return false,
            }
        }
        lane.release(needed);
        // Log retained for other members does not count toward the next checkpoint.
        self.released.set(match self.context.is_alone() {
            true => needed,
            false => lane.next(),
        });
        self.note_log();
        true
    }

    /// Publishes the bytes logged since the last checkpoint, or the log's disk usage if that is
    /// much larger. Each start opens a new segment, so a restart loop would otherwise fill the disk
    /// with nearly empty segments.
    pub(crate) fn note_log(&self) {
        let Some(lane) = &self.lane else { return };
        let excess = self.context.excess_log_bytes(lane);
        let bytes = lane.bytes_since(self.released.get()).max(excess);
        self.context
            .order
            .set_log_bytes(self.context.core, bytes as i64);
    }

    /// Per-core task that periodically publishes the log size and checks disk space.
    pub async fn watch_log(self: Rc<Self>) {
        loop {
            E::sleep(POLL_INTERVAL).await;
            if self.context.stopped().is_some() {
                return;
            }
            self.note_log();
            self.poll_disk_space();
        }
    }

    /// Periodic per-core check. Retries work that ran out of space and reports whether the log can
    /// grow.
    fn poll_disk_space(&self) {
        let order = &self.context.order;
        if let Some(lane) = &self.lane {
            if lane.is_stalled() {
                let (disk, total) = (self.disk.clone(), self.limits.reserve_total_bytes());
                E::spawn(resume_log(lane.clone(), disk, order.clone(), total));
            }
            let is_starved = lane.is_starved();
            let what = "a segment of the log";
            self.context
                .record_space_check(&self.log_lack, !is_starved, what);
            // A released reserve is meant for a checkpoint. But a member that started on a full
            // disk makes none before it has caught up, and for that its log has to grow.
            let is_catching_up = !order.is_ready() && !self.context.is_alone();
            if is_starved && (is_catching_up || !order.is_reserve_released()) {
                lane.retry_space();
            }
            // A sole member needs only to log its election, and may use the reserve for that.
            if is_starved
                && !order.is_ready()
                && self.context.is_alone()
                && lane.left_bytes() < BLOCK_BYTES as u64
            {
                let lane = lane.clone();
                E::spawn(async move { lane.make_room().await });
            }
        }
        for shard in self.owned() {
            // Also wake a shard under backpressure: its staged data may have settled, and nothing
            // else signals that.
            let upkeep = &shard.upkeep;
            if upkeep.lack.is_noticed() || upkeep.has_backpressure() {
                upkeep.wake();
            }
            if shard.upkeep.has_backpressure() || order.is_full() {
                shard.account();
            }
        }
        // Raise the alarm again if it was disarmed too early.
        if order.is_full() && !order.no_space() {
            self.context.raise_no_space();
        }
    }
}

impl CoreContext {
    /// Disk space that `lane` takes beyond a few segments and the log retained for other members.
    pub(crate) fn excess_log_bytes<D: Disk>(&self, lane: &Lane<D>) -> u64 {
        let kept = match self.is_alone() {
            true => 0,
            // Doubled to allow for as much again from an earlier run.
            false => 2 * self.kept_log_bytes,
        };
        let spared = SEGMENTS_SPARED * lane.segment_bytes() + kept;
        lane.held_bytes().saturating_sub(spared)
    }
}

/// Runs a lane until it is stopped or fails; a failed log stops the node.
pub async fn run_lane<E: Env>(lane: Lane<E::Disk>, context: Rc<CoreContext>) {
    match lane.run().await {
        Ok(()) | Err(wal::WalError::Stopped) => {}
        Err(error) => context.stop(&Error::Storage(error.to_string())),
    }
}

/// Gives the reserve of `total` bytes to a log whose write found no space, and retries the write.
/// It cannot wait for the checkpoint lock, whose holder may be waiting for this log.
async fn resume_log<D: Disk>(lane: Lane<D>, disk: D, order: Arc<Order>, total: u64) {
    if disk.same_filesystem(WAL_DIR, "").await.unwrap_or(false) {
        // Core 0 must leave room if it refills the file meanwhile, and must look at it afterwards.
        order.note_log_stall();
        order.set_reserve_shortfall(total);
        if let Err(fault) = reserve::spend(&disk).await {
            tracing::warn!(%fault, "cannot release the disk reserve");
        }
        // Asking for the free space makes the file system release the file's blocks.
        let _ = disk.free_bytes("").await;
        order.note_log_stall();
    }
    lane.retry_stalled();
}
