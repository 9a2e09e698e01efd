//! Full-disk handling, called by the tasks in `node`. The node rejects puts and raises NOSPACE.
//! Deletes, revokes and compactions continue in the remaining log space. Checkpoints, which free
//! log and page files, use the disk reserve.

use std::sync::Arc;

use crate::env::{Disk, Env};
use crate::error::Error;
use crate::node::core::Core;
use crate::node::message::DefragmentShard;
use crate::node::options::WAL_DIR;
use crate::node::order::Order;
use crate::node::upkeep::reserve;
use crate::node::upkeep::state::Found;
use crate::wal::Lane;

/// Delay between checkpoints on a full disk, as a multiple of the last one's duration.
const BACKOFF_FACTOR: u64 = 4;

/// Delay after a failed checkpoint.
const FAILURE_BACKOFF_NS: u64 = 5_000_000_000;

impl<E: Env> Core<E> {
    /// Periodic per-core check. Retries work that ran out of space and reports whether the log can
    /// grow.
    pub(crate) fn poll_disk_space(&self) {
        let (order, space) = (&self.context.order, &self.space);
        if let Some(lane) = &self.lane {
            if lane.is_stalled() {
                let (disk, total) = (self.disk.clone(), self.limits.reserve_total_bytes());
                E::spawn(resume_log(lane.clone(), disk, order.clone(), total));
            }
            let is_starved = lane.is_starved();
            let what = "a segment of the log";
            self.context
                .record_space_check(&space.log_lack, !is_starved, what);
            // A released reserve is meant for a checkpoint. But a member that started on a full
            // disk makes none before it has caught up, and for that its log has to grow.
            let is_catching_up = !order.is_ready() && !self.context.is_alone();
            if is_starved && (is_catching_up || !order.is_reserve_released()) {
                lane.retry_space();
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

    /// Whether a checkpoint should be made to free space: whatever it can on a full disk, otherwise
    /// a large amount of retired page files, unless another member is copying the last one.
    pub(crate) fn may_free(&self) -> bool {
        let (order, now) = (&self.context.order, self.context.clock.now_ns());
        let doomed = order.unwritten().1 as u64;
        let is_due = if order.is_full() {
            doomed > 0 || self.space.tried.get() != Some(self.found())
        } else {
            self.space.tried.set(None);
            let state = self.checkpoints.try_lock();
            let is_free = state.is_some_and(|state| state.held_until_ns <= now);
            is_free && doomed > self.context.slack_bytes()
        };
        is_due && now >= self.space.rests_until_ns.get()
    }

    fn found(&self) -> Found {
        let order = &self.context.order;
        (order.settled(), order.compacted(), order.bytes())
    }

    /// Records a checkpoint's outcome and sets the delay before the next attempt.
    pub(crate) fn note_tried(&self, began_ns: u64, made: &Result<(), Error>) {
        let now = self.context.clock.now_ns();
        let rest = match made {
            Ok(()) => BACKOFF_FACTOR * now.saturating_sub(began_ns),
            Err(_) => FAILURE_BACKOFF_NS,
        };
        self.space.rests_until_ns.set(now + rest);
        self.space.tried.set(made.is_ok().then(|| self.found()));
    }

    /// Releases the disk reserve. The caller must hold the checkpoint lock.
    pub(crate) async fn release_reserve(&self) -> Result<(), Error> {
        self.context.order.set_reserve_released(true);
        self.context
            .order
            .set_reserve_shortfall(self.limits.reserve_total_bytes());
        Ok(self.space.reserve.spend().await?)
    }

    /// Refills the disk reserve as far as space allows. The caller must hold the checkpoint lock.
    pub(crate) async fn refill_reserve(&self) {
        let order = &self.context.order;
        let unwritten = order.unwritten().0.max(0) as u64;
        // Keep a minimum, because staged data may be written between two checks.
        let checkpoint = (unwritten + unwritten / 4).max(self.limits.reserve_checkpoint_bytes);
        let wanted = checkpoint + self.limits.reserve_bytes;
        self.space
            .reserve
            .note_stalls(order.log_stalls(), self.limits.reserve_bytes / 2);
        let missing = match self.space.reserve.hold(wanted).await {
            Ok(held) => wanted.saturating_sub(held),
            Err(fault) => {
                if !self.space.is_faulty.replace(true) {
                    tracing::warn!(%fault, "no space can be kept back for a full disk");
                }
                // The disk may still have space, so do not reject writes.
                order.set_reserve_released(false);
                return order.set_reserve_shortfall(wanted);
            }
        };
        self.space.is_faulty.set(false);
        order.set_reserve_shortfall(missing);
        order.set_reserve_released(false);
        let what = "the space kept back for checkpoints";
        let lack = &self.space.reserve_lack;
        self.context.record_space_check(lack, missing == 0, what);
    }

    /// Rewrites fragmented pages and frees the space. On a full disk it uses the reserve, one shard
    /// at a time, and repeats while that frees space. Core 0 only.
    ///
    /// # Errors
    /// The disk has too little space or has failed.
    pub(crate) async fn do_defragment(&self) -> Result<(), Error> {
        loop {
            let before = self.context.order.bytes().0;
            let rewritten = match self.context.order.is_full() {
                true => self.rewrite_in_reserve().await,
                false => self.rewrite_all().await,
            };
            self.checkpoint_now().await?;
            match rewritten {
                Err(Error::NoSpace) if self.context.order.bytes().0 < before => {}
                rewritten => return rewritten,
            }
        }
    }

    async fn rewrite_all(&self) -> Result<(), Error> {
        self.ask_all(|| DefragmentShard).await.map(drop)
    }

    async fn rewrite_in_reserve(&self) -> Result<(), Error> {
        let _only = self.checkpoints.lock().await;
        self.release_reserve().await?;
        let mut all = Ok(());
        for shard in self.all_shards() {
            all = all.and(self.ask(shard, DefragmentShard).await);
        }
        all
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
