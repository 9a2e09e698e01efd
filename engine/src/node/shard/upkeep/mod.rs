//! Background work on one shard: sealing staged versions into pages, sweeping after a
//! compaction, rewriting page files full of garbage. All in bounded steps between other work.

pub(crate) mod checkpoint;
mod dump;
mod garbage;
pub(crate) mod reclaim;
mod repair;
pub(crate) mod sealing;
pub(crate) mod state;
pub(crate) mod verify;
pub(crate) mod warm;

use std::rc::Rc;

use crate::env::Env;
use crate::error::{Class, Error};
use crate::mvcc::pages::PageError;
use crate::node::message::NodeEvent;
use crate::node::shard::Shard;
use crate::node::shared::index_memory::IndexSize;
use crate::node::space::Sizes;
use crate::node::task::yield_now;

/// Maximum staged bytes per shard that the disk reserve accounts for.
const SEALED_SOON_BYTES: u64 = 64 << 20;

/// Disk usage of an empty node: superblock, manifest and index files.
const EMPTY_BYTES: u64 = 16 << 10;

impl<E: Env> Shard<E> {
    /// Wakes the background task if enough is staged to seal. Called after staging.
    pub(crate) fn note_staged(&self) {
        if self.staging.is_seal_due(&self.store.borrow().index) {
            self.upkeep.wake();
        }
        self.account();
        self.context.pressure.relieve();
    }

    /// Gives back what this shard holds beyond its share.
    pub(crate) fn free_memory(&self) {
        self.store.borrow().pages.shrink_cache();
        self.group().inspect(|group| group.shrink_cache());
        if self.staging.is_seal_due(&self.store.borrow().index) || self.upkeep.entries_wait.get() {
            self.upkeep.wake();
        }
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
        self.update_backpressure();
        // Count staged values and the index as pending writes, and never report zero.
        let extra_bytes = if self.id.0 == 0 { EMPTY_BYTES } else { 0 };
        let index_bytes = index.stored_bytes + extra_bytes;
        let used = pages.allocated_bytes + index.staged_bytes + index_bytes;
        let size = Sizes {
            used: used.max(index.record_bytes + index_bytes),
            live: index.quota_bytes + extra_bytes,
            unwritten: index.staged_bytes.min(SEALED_SOON_BYTES) + index_bytes,
            obsolete: pages.retired_bytes,
            garbage: pages.garbage_bytes,
        };
        let before = self.upkeep.sizes.replace(size);
        self.context.space.publish(self.context.core, before, size);
        let size = IndexSize {
            bytes: store.index.memory_bytes(),
            spare_bytes: store.index.spare_bytes(),
        };
        if self
            .context
            .index_memory
            .publish(self.upkeep.index_size.replace(size), size)
        {
            self.context.mailbox.report(NodeEvent::MemoryFull);
        }
    }

    /// Background task that seals on demand. Returns if the disk fails.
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
        let shortage = &self.upkeep.shortage;
        // Writes wait until a shortage ends or counts as a full disk, however little is staged.
        if self.staging.is_seal_due(&self.store.borrow().index) || shortage.is_undecided() {
            worked |= match self.seal_some(self.context.order.settled()).await {
                Err(error) if error.class() != Class::Fatal => {
                    self.record_space_check(false);
                    false
                }
                Ok(false) if shortage.is_undecided() => {
                    self.record_space_check(true);
                    false
                }
                sealed => sealed?,
            };
        }
        yield_now::<E>().await;
        Ok(worked)
    }
}
