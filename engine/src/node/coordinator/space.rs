//! Freeing space on a full disk. The node rejects puts and raises NOSPACE. Deletes, revokes and
//! compactions continue in the remaining log space. Checkpoints, which free log and page files, use
//! the disk reserve.

use std::cell::Cell;

use super::Coordinator;
use crate::env::{Disk, Env};
use crate::error::Error;
use crate::node::message::DefragmentShard;
use crate::node::space::reserve::Reserve;
use crate::node::space::shortage::SpaceShortage;

/// Delay between checkpoints on a full disk, as a multiple of the last one's duration.
const BACKOFF_FACTOR: u64 = 4;

/// Delay after a failed checkpoint.
const FAILURE_BACKOFF_NS: u64 = 5_000_000_000;

/// Settled revision, compaction revision, and used and live bytes. A change means that another
/// checkpoint might free space.
type Found = (i64, i64, u64, u64);

/// The reserve, and the pace of the attempts to free space.
pub(super) struct Space<D: Disk> {
    pub(super) reserve: Reserve<D>,
    /// Shortage of space for the reserve.
    pub(super) reserve_shortage: SpaceShortage,
    /// The state after the last checkpoint on a full disk.
    tried: Cell<Option<Found>>,
    pub(super) backoff_until_ns: Cell<u64>,
    /// A leadership transfer caused by a full disk is in progress.
    pub(super) is_yielding: Cell<bool>,
    /// No further such transfer starts before this time.
    pub(super) keeps_lead_until_ns: Cell<u64>,
}

impl<D: Disk> Space<D> {
    pub fn new(reserve: Reserve<D>) -> Self {
        Self {
            reserve,
            reserve_shortage: SpaceShortage::default(),
            tried: Cell::new(None),
            backoff_until_ns: Cell::new(0),
            is_yielding: Cell::new(false),
            keeps_lead_until_ns: Cell::new(0),
        }
    }
}

impl<E: Env> Coordinator<E> {
    /// Whether a checkpoint should be made to free space: whatever it can on a full disk, otherwise
    /// a large amount of retired page files, unless another member is copying the last one.
    pub(crate) fn may_free(&self) -> bool {
        let (space, now) = (&self.context.space, self.context.clock.now_ns());
        let obsolete = space.obsolete_bytes();
        let is_due = if space.is_full() {
            obsolete > 0 || self.space.tried.get() != Some(self.found())
        } else {
            self.space.tried.set(None);
            let state = self.checkpoints.try_lock();
            let is_free = state.is_some_and(|state| state.held_until_ns <= now);
            is_free && obsolete > space.slack_bytes()
        };
        is_due && now >= self.space.backoff_until_ns.get()
    }

    fn found(&self) -> Found {
        let (order, space) = (&self.context.order, &self.context.space);
        let (used, live) = (space.used_bytes(), space.live_bytes());
        (order.settled(), order.compacted(), used, live)
    }

    /// Records a checkpoint's outcome and sets the delay before the next attempt.
    pub(crate) fn note_tried(&self, began_ns: u64, made: &Result<(), Error>) {
        let now = self.context.clock.now_ns();
        let backoff_ns = match made {
            Ok(()) => BACKOFF_FACTOR * now.saturating_sub(began_ns),
            Err(_) => FAILURE_BACKOFF_NS,
        };
        self.space.backoff_until_ns.set(now + backoff_ns);
        self.space.tried.set(made.is_ok().then(|| self.found()));
    }

    /// Releases the disk reserve. The caller must hold the checkpoint lock.
    pub(crate) async fn release_reserve(&self) -> Result<(), Error> {
        Ok(self.space.reserve.release(&self.limits).await?)
    }

    /// Refills the disk reserve as far as space allows. The caller must hold the checkpoint lock.
    pub(crate) async fn refill_reserve(&self) {
        if let Some(is_complete) = self.space.reserve.refill(&self.limits).await {
            let what = "the checkpoint reserve";
            let shortage = &self.space.reserve_shortage;
            self.context.record_space_check(shortage, is_complete, what);
        }
    }

    /// Rewrites fragmented pages and frees the space. On a full disk it uses the reserve, one shard
    /// at a time, and repeats while that frees space.
    ///
    /// # Errors
    /// The disk has too little space or has failed.
    pub(crate) async fn do_defragment(&self) -> Result<(), Error> {
        loop {
            let before = self.context.space.used_bytes();
            let rewritten = match self.context.space.is_full() {
                true => self.rewrite_in_reserve().await,
                false => self.rewrite_all().await,
            };
            self.checkpoint_now().await?;
            match rewritten {
                Err(Error::NoSpace) if self.context.space.used_bytes() < before => {}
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
