//! Freeing space on a full disk. The node rejects puts and raises NOSPACE. Deletes, revokes and
//! compactions continue in the remaining log space. Checkpoints, which free log and page files, use
//! the disk reserve.

use std::cell::Cell;

use super::Coordinator;
use crate::env::{Disk, Env};
use crate::error::Error;
use crate::node::message::DefragmentShard;
use crate::node::upkeep::reserve::Reserve;
use crate::node::upkeep::shortage::SpaceShortage;

/// Delay between checkpoints on a full disk, as a multiple of the last one's duration.
const BACKOFF_FACTOR: u64 = 4;

/// Delay after a failed checkpoint.
const FAILURE_BACKOFF_NS: u64 = 5_000_000_000;

/// Settled revision, compaction revision, and used and live bytes. A change means that another
/// checkpoint might free space.
type Found = (i64, i64, (i64, i64));

/// The node's disk space state.
pub(super) struct Space<D: Disk> {
    pub(super) reserve: Reserve<D>,
    /// Shortage of space for the reserve.
    pub(super) reserve_lack: SpaceShortage,
    /// The last attempt to allocate the reserve hit a disk error.
    pub(super) is_faulty: Cell<bool>,
    /// The state after the last checkpoint on a full disk.
    tried: Cell<Option<Found>>,
    pub(super) rests_until_ns: Cell<u64>,
    /// A leadership transfer caused by a full disk is in progress.
    pub(super) is_yielding: Cell<bool>,
    /// No further such transfer starts before this time.
    pub(super) keeps_lead_until_ns: Cell<u64>,
}

impl<D: Disk> Space<D> {
    pub fn new(disk: D) -> Self {
        Self {
            reserve: Reserve::new(disk),
            reserve_lack: SpaceShortage::default(),
            is_faulty: Cell::new(false),
            tried: Cell::new(None),
            rests_until_ns: Cell::new(0),
            is_yielding: Cell::new(false),
            keeps_lead_until_ns: Cell::new(0),
        }
    }
}

impl<E: Env> Coordinator<E> {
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
    /// at a time, and repeats while that frees space.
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
        self.shards.ask_all(|| DefragmentShard).await.map(drop)
    }

    async fn rewrite_in_reserve(&self) -> Result<(), Error> {
        let _only = self.checkpoints.lock().await;
        self.release_reserve().await?;
        let mut all = Ok(());
        for shard in self.shards.all() {
            all = all.and(self.shards.ask(shard, DefragmentShard).await);
        }
        all
    }
}
