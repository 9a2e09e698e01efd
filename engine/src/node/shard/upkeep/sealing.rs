//! Seals a shard's staged values into pages, yielding between pages. Called by the `maintain` task
//! and by checkpoints.

use std::cell::RefCell;
use std::ops::ControlFlow;

use crate::env::task::yield_now;
use crate::env::turn::{hurry, pace};
use crate::error::Class;
use crate::format::page::{Record, is_full, record_bytes};
use crate::limits::STEP_KEYS;
use crate::mvcc::pages::{PageError, Source};
use crate::mvcc::{Key, PageSlot, Unsealed, Value, Version};
use crate::node::cores::context::counts::Sample;
use crate::node::resources::space::check_room_for_pages;
use crate::node::shard::data::ShardData;
use crate::node::shard::store::Store;

/// Record bytes sealed per step. Each step ends with an fsync of the page file, which delays log
/// writes on many disks.
const SEAL_STEP_BYTES: usize = 4 << 20;

/// The staged versions of a shard, as records for pages.
struct Staged<'a> {
    store: &'a RefCell<Store>,
    /// The highest revision to seal.
    upto: i64,
    /// Versions consumed so far, in record order.
    taken: Vec<Unsealed>,
    /// Remaining byte budget.
    left: usize,
    /// Records in the previous page. The next has about as many.
    last_records: usize,
}

impl Source for Staged<'_> {
    fn page(&mut self, make: &mut dyn FnMut(&[Record<'_>])) {
        if self.left == 0 {
            return;
        }
        let store = self.store.borrow();
        let after = self.taken.last().copied();
        let (mut records, mut bytes) = (Vec::with_capacity(self.last_records), 0);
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
        self.last_records = records.len();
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

/// Runs one step of pending work. Returns whether it made progress.
pub(crate) async fn step(shard: &ShardData) -> Result<bool, PageError> {
    let mut worked = false;
    recheck_free_space(shard).await?;
    let shortage = &shard.shortage;
    // Writes wait until a shortage ends or counts as a full disk, however little is staged.
    if shard.is_seal_due() || shortage.is_undecided() {
        worked |= match seal_some(shard, shard.context.order.settled()).await {
            Err(error) if error.class() != Class::Fatal => {
                shard.record_space_check(false);
                false
            }
            Ok(false) if shortage.is_undecided() => {
                shard.record_space_check(true);
                false
            }
            sealed => sealed?,
        };
    }
    yield_now().await;
    Ok(worked)
}

/// Seals everything staged through `upto`.
///
/// # Errors
/// The disk is full or failed.
pub(crate) async fn seal_all(shard: &ShardData, upto: i64) -> Result<(), PageError> {
    while seal_some(shard, upto).await? {
        pace().await;
    }
    Ok(())
}

/// Seals a step's worth of what is staged through `upto`. Returns whether there was any.
async fn seal_some(shard: &ShardData, upto: i64) -> Result<bool, PageError> {
    if shard.has_backpressure() || shard.staging.is_seal_late(&shard.store.borrow().index) {
        hurry();
    }
    let _only = shard.sealing.lock().await;
    shard.store.borrow_mut().index.prune_staged();
    let pages = shard.pages();
    let bytes = shard.store.borrow().index.stats().staged_bytes;
    let bytes = bytes.min(SEAL_STEP_BYTES as u64);
    check_room_for_pages(&shard.disk, bytes).await?;
    super::cache::make_room(shard, bytes as usize).await;
    let mut staged = Staged {
        store: &shard.store,
        upto,
        taken: Vec::new(),
        last_records: 0,
        left: SEAL_STEP_BYTES.min(shard.memory.queue_bytes() as usize),
    };
    let began_ns = shard.context.clock.now_ns();
    let slots = pages.seal_from(&mut staged).await?;
    let took_ns = shard.context.clock.now_ns().saturating_sub(began_ns);
    let taken = staged.taken;
    if taken.is_empty() {
        return Ok(false);
    }
    shard.context.counts.sample(Sample::Seal, took_ns);
    shard.record_space_check(true);
    for (places, slots) in taken.chunks(STEP_KEYS).zip(slots.chunks(STEP_KEYS)) {
        relocate(shard, places, slots);
        pace().await;
    }
    shard.account();
    Ok(true)
}

/// Rechecks the free space for pages after the disk was full.
async fn recheck_free_space(shard: &ShardData) -> Result<(), PageError> {
    if !shard.shortage.is_full() || shard.context.space.is_reserve_released() {
        return Ok(());
    }
    let usual = shard.staging.usual_seal_bytes.min(SEAL_STEP_BYTES as u64);
    match check_room_for_pages(&shard.disk, usual).await {
        Ok(()) => shard.record_space_check(true),
        Err(error) if error.class() == Class::Fatal => return Err(error.into()),
        Err(_) => {}
    }
    Ok(())
}

/// Points newly sealed versions at their page slots.
fn relocate(shard: &ShardData, places: &[Unsealed], slots: &[PageSlot]) {
    let Store { index, pages, .. } = &mut *shard.store.borrow_mut();
    index.mark_all_sealed(places, slots, |slot| pages.dead(slot));
    index.prune_staged();
}
