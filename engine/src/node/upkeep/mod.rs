//! Background work on one shard: sealing staged versions into pages, sweeping after a
//! compaction, rewriting page files full of garbage. All in bounded steps between other work.

pub(crate) mod checkpoint;
pub mod dump;
pub mod reserve;
pub(crate) mod sealing;
pub(crate) mod shortage;
pub(crate) mod space;
pub(crate) mod state;

use std::rc::Rc;

use futures::channel::oneshot;

use crate::env::Env;
use crate::error::{Class, Error};
use crate::format::fault::Fault;
use crate::limits::{STEP_KEYS, WRITE_BYTES};
use crate::mvcc::pages::{PageError, Pages, SealRecord};
use crate::mvcc::{PageSlot, Value};
use crate::node::core::context::Sizes;
use crate::node::counts;
use crate::node::shard::Shard;
use crate::node::task::yield_now;

/// Maximum staged bytes per shard that the disk reserve accounts for.
const SEALED_SOON_BYTES: u64 = 64 << 20;

/// Disk usage of an empty node: superblock, manifest and index files.
const EMPTY_BYTES: i64 = 16 << 10;

impl<E: Env> Shard<E> {
    /// Wakes the background task if enough is staged to seal. Called after staging.
    pub(crate) fn note_staged(&self) {
        let staged = self.store.borrow().index.stats().staged_bytes;
        if staged > self.upkeep.seal_bytes.get() {
            self.upkeep.wake();
        }
        self.account();
    }

    /// Publishes this shard's used and live bytes.
    pub(crate) fn account(&self) {
        let store = self.store.borrow();
        let pages = store.pages.stats();
        let index = store.index.stats();
        self.update_backpressure(index.staged_bytes);
        // Count staged values and the index as pending writes, and never report zero.
        let empty_bytes = (EMPTY_BYTES / i64::from(self.context.shards)).max(1);
        let staged = (index.staged_bytes + index.stored_bytes) as i64 + empty_bytes;
        let sealed_soon = index.staged_bytes.min(SEALED_SOON_BYTES);
        let size = Sizes {
            used: pages.allocated_bytes as i64 + staged,
            live: (pages.live_bytes as i64).min(pages.allocated_bytes as i64) + staged,
            unwritten: (sealed_soon + index.stored_bytes) as i64 + empty_bytes,
            doomed: pages.retired as i64,
        };
        self.context.account(self.id, size);
    }

    /// Background task that seals, sweeps and rewrites on demand. Returns if the disk fails.
    pub async fn maintain(self: Rc<Self>) {
        loop {
            let worked = match self.work().await {
                Ok(worked) => worked,
                Err(error) => return self.fail(&error),
            };
            self.apply_waiting(worked);
            self.admit_parked();
            if !worked {
                self.upkeep.wanted.notified().await;
            }
        }
    }

    /// Stops the node after a fatal disk error.
    pub(crate) fn fail(&self, error: &PageError) {
        let error = Error::from(error.clone());
        *self.upkeep.failed.borrow_mut() = Some(error.clone());
        self.context.stop(&error);
    }

    /// Runs one step of pending work. Returns whether it made progress.
    async fn work(&self) -> Result<bool, PageError> {
        let mut worked = false;
        self.recheck_free_space().await?;
        if self.store.borrow().index.stats().staged_bytes > self.upkeep.seal_bytes.get() {
            worked |= match self.seal_some(self.context.order.settled()).await {
                Err(error) if error.class() != Class::Fatal => {
                    self.record_space_check(false);
                    false
                }
                sealed => sealed?,
            };
        }
        if self.upkeep.sweep_wanted.get() && self.upkeep.dumps.borrow().is_empty() {
            self.sweep_step();
            worked = true;
        } else if self.upkeep.rewrite_wanted.get() {
            worked |= match self.rewrite_step().await {
                Err(error) if error.class() != Class::Fatal => {
                    self.rewrite_ended(&Err(Error::NoSpace));
                    false
                }
                rewritten => rewritten.map(|()| true)?,
            };
        }
        yield_now::<E>().await;
        Ok(worked)
    }

    /// Starts removing the history below `revision`. With `wait`, returns only once the sweep has
    /// finished.
    ///
    /// # Errors
    /// The node stopped.
    pub(crate) async fn compact(&self, revision: i64, wait: bool) -> Result<(), Error> {
        self.store.borrow_mut().index.compact_begin(revision);
        self.upkeep.sweep_wanted.set(true);
        self.upkeep.wake();
        if !wait {
            return Ok(());
        }
        let (sender, receiver) = oneshot::channel();
        self.upkeep.compact_waiters.borrow_mut().push(sender);
        receiver.await.map_err(|_| Error::Stopped)
    }

    fn sweep_step(&self) {
        let mut dropped: Vec<PageSlot> = Vec::new();
        let done = {
            let mut store = self.store.borrow_mut();
            let before = store.index.stats().versions;
            let done = store.index.compact_step(STEP_KEYS, &mut dropped);
            let gone = before.saturating_sub(store.index.stats().versions);
            counts::add(&self.context.counts.compacted, gone);
            dropped.iter().for_each(|slot| store.pages.dead(slot));
            done
        };
        if done {
            self.upkeep.sweep_wanted.set(false);
            self.upkeep.rewrite_wanted.set(true);
            for waiter in self.upkeep.compact_waiters.borrow_mut().drain(..) {
                let _ = waiter.send(());
            }
        }
        self.account();
    }

    /// Rewrites fragmented page files now. The next checkpoint frees the space.
    ///
    /// # Errors
    /// The disk has no space for the rewrite, or the node stopped.
    pub(crate) async fn defragment(&self) -> Result<(), Error> {
        let (sender, receiver) = oneshot::channel();
        self.upkeep.defragment_waiters.borrow_mut().push(sender);
        self.upkeep.rewrite_wanted.set(true);
        self.upkeep.wake();
        receiver.await.map_err(|_| Error::Stopped)?
    }

    /// Rewrites one page file, if any has enough garbage.
    async fn rewrite_step(&self) -> Result<(), PageError> {
        let force = !self.upkeep.defragment_waiters.borrow().is_empty();
        let pages = self.store.borrow().pages.clone();
        if force {
            pages.rotate_garbage().await;
        }
        let Some(work) = pages.garbage(force) else {
            self.rewrite_ended(&Ok(()));
            return Ok(());
        };
        let is_damaged = work.live > 0 && {
            self.check_rewrite_room(work.live).await?;
            self.rewrite_file(&pages, work.file).await?
        };
        if !(is_damaged && pages.keep_damaged(work.file)) {
            pages.retire(work.file, self.upkeep.begun.get());
        }
        self.account();
        Ok(())
    }

    /// A rewrite must leave space for the checkpoint that deletes the old file. The reserve covers
    /// that, except while it is released.
    async fn check_rewrite_room(&self, live: u64) -> Result<(), PageError> {
        let order = &self.context.order;
        let beside = match order.is_reserve_released() {
            true => order.unwritten().0.max(0) as u64 + WRITE_BYTES as u64,
            false => 0,
        };
        self.check_free_space(live + beside).await
    }

    /// Reseals a file's live records. Returns true if a page is damaged; such pages stay in place
    /// so that readers get an error.
    async fn rewrite_file(&self, pages: &Pages<E::Disk>, file: u32) -> Result<bool, PageError> {
        let mut is_damaged = false;
        let mut block = Some(0);
        while let Some(from) = block {
            block = match pages.records(file, from).await {
                Ok(chunk) => {
                    self.rewrite(chunk.records).await?;
                    chunk.next
                }
                Err(PageError::Fault(error @ Fault::Corrupt { .. })) => {
                    is_damaged = true;
                    tracing::error!(%error, "a page is damaged and is not rewritten");
                    pages.next_valid_page(file, from).await?
                }
                Err(error) => return Err(error),
            };
            yield_now::<E>().await;
        }
        Ok(is_damaged)
    }

    fn rewrite_ended(&self, how: &Result<(), Error>) {
        self.upkeep.rewrite_wanted.set(false);
        for waiter in self.upkeep.defragment_waiters.borrow_mut().drain(..) {
            let _ = waiter.send(how.clone());
        }
    }

    async fn rewrite(&self, records: Vec<(PageSlot, SealRecord)>) -> Result<(), PageError> {
        let _only = self.upkeep.sealing.lock().await;
        let mut live = records;
        live.retain(|(slot, record)| self.names(slot, record));
        if live.is_empty() {
            return Ok(());
        }
        let pages = self.store.borrow().pages.clone();
        let slots = pages
            .seal(live.iter().map(|(_, record)| record.clone()).collect())
            .await?;
        let mut store = self.store.borrow_mut();
        for ((_, record), slot) in live.iter().zip(slots) {
            let sealed = Value::Sealed(slot);
            match store.index.relocate(&record.key, record.revision, sealed) {
                Some(Value::Sealed(former)) => pages.dead(&former),
                Some(_) => {}
                None => pages.dead(&slot),
            }
        }
        Ok(())
    }

    fn names(&self, slot: &PageSlot, record: &SealRecord) -> bool {
        let store = self.store.borrow();
        let version = store.index.version_of(&record.key, record.revision);
        version.is_some_and(|version| version.value == Value::Sealed(*slot))
    }
}
