//! A shard's keys and files, and what follows from their size. Reads and most background work see
//! only this, which has no way to the Raft group or to the head.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use futures::lock::Mutex;

use crate::env::Disk;
use crate::env::signal::Notify;
use crate::error::{Class, Error};
use crate::mvcc::pages::{PageError, Pages};
use crate::node::cores::context::full_disk;
use crate::node::cores::message::NodeEvent;
use crate::node::resources::index_memory::IndexSize;
use crate::node::resources::space::Sizes;
use crate::node::resources::space::shortage::SpaceShortage;
use crate::node::shard::store::Store;
use crate::node::shard::{CoreContext, Limits, ShardId, ShardLane, ShardShare, StagingLimits};

/// Maximum staged bytes per shard that the disk reserve accounts for.
const SEALED_SOON_BYTES: u64 = 64 << 20;

/// Disk usage of an empty node: superblock, manifest and index files.
const EMPTY_BYTES: u64 = 16 << 10;

pub struct ShardData {
    pub id: ShardId,
    pub(crate) context: Rc<CoreContext>,
    pub store: RefCell<Store>,
    pub(crate) disk: Disk,
    pub(crate) lane: ShardLane,
    pub(crate) memory: ShardShare,
    pub(super) staging: StagingLimits,
    /// Held while pages are written that the index does not name yet.
    pub(super) sealing: Mutex<()>,
    /// Generation of the last checkpoint that was started. A retired page file outlasts it.
    pub(super) begun: Cell<u64>,
    /// Shortage of space for pages.
    pub(super) shortage: SpaceShortage,
    /// Wakes the task that seals.
    wanted: Notify,
    has_backpressure: Cell<bool>,
    /// As last published.
    sizes: Cell<Sizes>,
    index_size: Cell<IndexSize>,
    failed: RefCell<Option<Error>>,
}

impl ShardData {
    pub(crate) fn new(
        id: ShardId,
        context: &Rc<CoreContext>,
        store: Store,
        disk: Disk,
        lane: ShardLane,
        limits: &Limits,
    ) -> Self {
        let memory = ShardShare::new(context.memory.clone(), context.shards);
        Self {
            id,
            context: context.clone(),
            store: RefCell::new(store),
            disk,
            lane,
            staging: StagingLimits::new(limits, memory.clone()),
            memory,
            sealing: Mutex::default(),
            begun: Cell::new(0),
            shortage: SpaceShortage::default(),
            wanted: Notify::default(),
            has_backpressure: Cell::new(false),
            sizes: Cell::default(),
            index_size: Cell::default(),
            failed: RefCell::default(),
        }
    }

    /// A handle to the pages that may be held across a wait.
    pub fn pages(&self) -> Pages {
        self.store.borrow().pages.clone()
    }

    /// Whether writes must wait for sealing or for log space.
    pub(crate) fn has_backpressure(&self) -> bool {
        self.has_backpressure.get()
    }

    pub(super) fn is_seal_due(&self) -> bool {
        self.staging.is_seal_due(&self.store.borrow().index)
    }

    /// The shard's fatal disk error, if any.
    pub(super) fn failed(&self) -> Option<Error> {
        self.failed.borrow().clone()
    }

    /// Wakes the task that seals.
    pub(super) fn wake(&self) {
        self.wanted.notify();
    }

    pub(super) async fn woken(&self) {
        self.wanted.notified().await;
    }

    /// Wakes the background task if enough is staged to seal. Called after staging.
    pub(super) fn note_staged(&self) {
        if self.is_seal_due() {
            self.wake();
        }
        self.account();
        self.context.relief.relieve();
    }

    /// Retries what ran out of space. Also wakes a shard under backpressure: its staged data may
    /// have settled, and nothing else signals that.
    pub(crate) fn retry_upkeep(&self) {
        if self.shortage.is_noticed() || self.has_backpressure() {
            self.wake();
        }
        if self.has_backpressure() || self.context.space.is_full() {
            self.account();
        }
    }

    /// Publishes this shard's used and live bytes.
    pub(super) fn account(&self) {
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
        let before = self.sizes.replace(size);
        self.context.space.publish(self.context.core, before, size);
        let size = IndexSize {
            bytes: store.index.memory_bytes(),
            spare_bytes: store.index.spare_bytes(),
        };
        if self
            .context
            .index_memory
            .publish(self.index_size.replace(size), size)
        {
            self.context.mailbox.report(NodeEvent::MemoryFull);
        }
    }

    /// Stops the node after a fatal disk error.
    pub(super) fn fail(&self, error: &PageError) {
        let error = Error::from(error.clone());
        *self.failed.borrow_mut() = Some(error.clone());
        self.context.stop(&error);
    }

    /// A full disk is recoverable. Any other error stops the node.
    pub(super) fn page_error(&self, error: &PageError) -> Error {
        if error.class() == Class::Fatal {
            self.fail(error);
            return Error::from(error.clone());
        }
        Error::NoSpace
    }

    /// Whether staged data must be sealed before more is accepted. False on a full disk, where
    /// waiting would not help.
    pub(super) fn is_over_staging_limit(&self) -> bool {
        self.staging.are_exceeded(&self.store.borrow().index) && !self.context.space.is_full()
    }

    /// Updates the backpressure state. Called whenever the staged size changes.
    fn update_backpressure(&self) {
        let space = &self.context.space;
        // Puts would use up a reserve that cannot be put back, before the disk counts as full.
        let is_short = (self.lane.is_short() || space.is_free_overstated()) && !space.is_full();
        // The reserve must hold all that is staged, and the log cannot grow while it is released.
        let is_stuck =
            (self.shortage.is_noticed() || space.is_reserve_released()) && !space.is_full();
        let behind = self.is_over_staging_limit() || is_short || is_stuck;
        if self.has_backpressure.replace(behind) != behind {
            if behind && is_short {
                self.context.ask_checkpoint();
            }
            // The background task admits the parked writes.
            self.wake();
        }
    }

    /// Records whether the disk has space for pages. A shortage loses no data: staged values stay
    /// in memory and in the log.
    pub(super) fn record_space_check(&self, has_room: bool) {
        // Ignore shortages while the reserve is released for a checkpoint's exclusive use, except
        // during replay, when no checkpoint runs.
        let context = &self.context;
        if !has_room && context.space.is_reserve_released() && context.status.is_ready() {
            return;
        }
        if full_disk::record_space_check(context, &self.shortage, has_room, "pages") {
            self.account();
        }
    }
}
