//! Seals a shard's staged values into pages, yielding between pages. Called by the `maintain` task
//! and by checkpoints.

use std::cell::RefCell;
use std::ops::ControlFlow;

use crate::env::{Disk, Env};
use crate::error::Class;
use crate::format::page::{Record, is_full, record_bytes};
use crate::limits::STEP_KEYS;
use crate::mvcc::pages::{PageError, Source};
use crate::mvcc::{Key, PageSlot, Unsealed, Value, Version};
use crate::node::context::full_disk;
use crate::node::counts::Sample;
use crate::node::shard::Shard;
use crate::node::space::check_room_for_pages;
use crate::node::store::Store;
use crate::node::task::yield_now;

/// Record bytes sealed per step. Each step ends with an fsync of the page file, which delays log
/// writes on many disks.
const SEAL_STEP_BYTES: usize = 4 << 20;

/// The staged versions of a shard, as records for pages.
struct Staged<'a, D: Disk> {
    store: &'a RefCell<Store<D>>,
    /// The highest revision to seal.
    upto: i64,
    /// Versions consumed so far, in record order.
    taken: Vec<Unsealed>,
    /// Remaining byte budget.
    left: usize,
}

impl<D: Disk> Source for Staged<'_, D> {
    fn page(&mut self, make: &mut dyn FnMut(&[Record<'_>])) {
        if self.left == 0 {
            return;
        }
        let store = self.store.borrow();
        let after = self.taken.last().copied();
        let (mut records, mut bytes) = (Vec::new(), 0);
        store
            .index
            .unsealed(after, self.upto, |place, key, version| {
                let more = record_bytes(key.len(), version.value_len());
                if is_full(bytes, more) {
                    return ControlFlow::Break(());
                }
                bytes += more;
                records.push((key, version));
                self.taken.push(place);
                ControlFlow::Continue(())
            });
        self.left = self.left.saturating_sub(bytes);
        if !records.is_empty() {
            make(&Vec::from_iter(
                records.iter().map(|(key, it)| record(key, it)),
            ));
        }
    }
}

fn record<'a>(key: &'a Key, version: &'a Version) -> Record<'a> {
    let value: &[u8] = match &version.value {
        Value::Staged(value) => value,
        Value::Deleted | Value::Sealed(_) => &[],
    };
    Record {
        key,
        main: version.revision.main,
        sub: version.revision.sub,
        create_revision: version.create_revision,
        version: version.version,
        lease: version.lease,
        value,
    }
}

impl<E: Env> Shard<E> {
    /// Seals everything staged through `upto`.
    ///
    /// # Errors
    /// The disk is full or failed.
    pub(crate) async fn seal_all(&self, upto: i64) -> Result<(), PageError> {
        while self.seal_some(upto).await? {
            yield_now::<E>().await;
        }
        Ok(())
    }

    /// Seals a step's worth of what is staged through `upto`. Returns whether there was any.
    pub(crate) async fn seal_some(&self, upto: i64) -> Result<bool, PageError> {
        let _only = self.upkeep.sealing.lock().await;
        self.store.borrow_mut().index.prune_staged();
        let pages = self.store.borrow().pages.clone();
        let bytes = self.store.borrow().index.stats().staged_bytes;
        check_room_for_pages(&self.disk, bytes.min(SEAL_STEP_BYTES as u64)).await?;
        let mut staged = Staged {
            store: &self.store,
            upto,
            taken: Vec::new(),
            left: SEAL_STEP_BYTES.min(self.staging.memory.queue_bytes() as usize),
        };
        let began_ns = self.context.clock.now_ns();
        let slots = pages
            .seal_from(&mut staged, async || yield_now::<E>().await)
            .await?;
        let took_ns = self.context.clock.now_ns().saturating_sub(began_ns);
        let taken = staged.taken;
        if taken.is_empty() {
            return Ok(false);
        }
        self.context.counts.sample(Sample::Seal, took_ns);
        self.record_space_check(true);
        for (places, slots) in taken.chunks(STEP_KEYS).zip(slots.chunks(STEP_KEYS)) {
            self.relocate(places, slots);
            yield_now::<E>().await;
        }
        self.account();
        Ok(true)
    }

    /// Records whether the disk has space for pages. A shortage loses no data: staged values stay
    /// in memory and in the log.
    pub(crate) fn record_space_check(&self, has_room: bool) {
        // Ignore shortages while the reserve is released for a checkpoint's exclusive use, except
        // during replay, when no checkpoint runs.
        let context = &self.context;
        if !has_room && context.space.is_reserve_released() && context.status.is_ready() {
            return;
        }
        if full_disk::record_space_check(context, &self.upkeep.shortage, has_room, "pages") {
            self.account();
        }
    }

    /// Rechecks the free space for pages after the disk was full.
    pub(crate) async fn recheck_free_space(&self) -> Result<(), PageError> {
        if !self.upkeep.shortage.is_full() || self.context.space.is_reserve_released() {
            return Ok(());
        }
        let usual = self.staging.usual_seal_bytes.min(SEAL_STEP_BYTES as u64);
        match check_room_for_pages(&self.disk, usual).await {
            Ok(()) => self.record_space_check(true),
            Err(error) if error.class() == Class::Fatal => return Err(error.into()),
            Err(_) => {}
        }
        Ok(())
    }

    /// Points newly sealed versions at their page slots.
    fn relocate(&self, places: &[Unsealed], slots: &[PageSlot]) {
        let mut store = self.store.borrow_mut();
        for (place, slot) in places.iter().zip(slots) {
            if !store.index.mark_sealed(*place, *slot) {
                store.pages.dead(slot);
            }
        }
        store.index.prune_staged();
    }
}
