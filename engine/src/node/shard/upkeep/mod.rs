//! Background work on one shard: sealing staged versions into pages, sweeping after a
//! compaction, rewriting page files full of garbage. All in bounded steps between other work.

pub(crate) mod checkpoint;
mod dump;
mod garbage;
mod repair;
pub(crate) mod sealing;
pub(crate) mod state;
pub(crate) mod verify;

use std::rc::Rc;

use futures::channel::oneshot;

use crate::env::Env;
use crate::error::{Class, Error};
use crate::limits::STEP_KEYS;
use crate::mvcc::PageSlot;
use crate::mvcc::pages::PageError;
use crate::node::counts::{self, Sample};
use crate::node::shard::Shard;
use crate::node::space::Sizes;
use crate::node::task::yield_now;

/// Maximum staged bytes per shard that the disk reserve accounts for.
const SEALED_SOON_BYTES: u64 = 64 << 20;

/// Disk usage of an empty node: superblock, manifest and index files.
const EMPTY_BYTES: u64 = 16 << 10;

impl<E: Env> Shard<E> {
    /// Wakes the background task if enough is staged to seal. Called after staging.
    pub(crate) fn note_staged(&self) {
        let staged = self.store.borrow().index.stats().staged_bytes;
        if staged > self.upkeep.seal_bytes.get() {
            self.upkeep.wake();
        }
        self.account();
    }

    /// Retries what ran out of space. Also wakes a shard under backpressure: its staged data may
    /// have settled, and nothing else signals that.
    pub(crate) fn retry_upkeep(&self) {
        let upkeep = &self.upkeep;
        if upkeep.shortage.is_noticed() || upkeep.has_backpressure() {
            upkeep.wake();
        }
        if upkeep.has_backpressure() || self.context.space.is_full() {
            self.account();
        }
    }

    /// Publishes this shard's used and live bytes.
    pub(crate) fn account(&self) {
        let store = self.store.borrow();
        let pages = store.pages.stats();
        let index = store.index.stats();
        self.update_backpressure(index.staged_bytes);
        // Count staged values and the index as pending writes, and never report zero.
        let extra_bytes = if self.id.0 == 0 { EMPTY_BYTES } else { 0 };
        let index_bytes = index.stored_bytes + extra_bytes;
        let used = pages.allocated_bytes + index.staged_bytes + index_bytes;
        let size = Sizes {
            used: used.max(index.record_bytes + index_bytes),
            live: index.quota_bytes + extra_bytes,
            unwritten: index.staged_bytes.min(SEALED_SOON_BYTES) + index_bytes,
            obsolete: pages.retired_bytes,
        };
        let before = self.upkeep.sizes.replace(size);
        self.context.space.publish(self.context.core, before, size);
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
        let (counts, clock) = (&self.context.counts, &*self.context.clock);
        let step_ns = clock.now_ns();
        let sweep_ns = self.upkeep.sweep_began_ns.get().unwrap_or(step_ns);
        let mut dropped: Vec<PageSlot> = Vec::new();
        let done = {
            let mut store = self.store.borrow_mut();
            let before = store.index.stats().versions;
            let done = store.index.compact_step(STEP_KEYS, &mut dropped);
            counts.time(Sample::IndexSweepStep, clock, step_ns);
            let gone = before.saturating_sub(store.index.stats().versions);
            counts::add(&counts.compacted, gone);
            dropped.iter().for_each(|slot| store.pages.dead(slot));
            done
        };
        counts.time(Sample::SweepStep, clock, step_ns);
        self.upkeep.sweep_began_ns.set((!done).then_some(sweep_ns));
        if done {
            counts.time(Sample::Sweep, clock, sweep_ns);
            self.upkeep.sweep_wanted.set(false);
            self.upkeep.rewrite_wanted.set(true);
            for waiter in self.upkeep.compact_waiters.borrow_mut().drain(..) {
                let _ = waiter.send(());
            }
        }
        self.account();
    }
}
