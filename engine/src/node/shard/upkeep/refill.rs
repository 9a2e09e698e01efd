//! The task that reloads the current values which a passing need for memory has taken from a
//! shard's cache. Otherwise the next list would read them, however long after that need.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

use super::cache::make_room;
use crate::env::duty_cycle::DutyCycle;
use crate::env::task::sleep;
use crate::keys::KeyRange;
use crate::limits::{PAGE_READS_MAX, STEP_KEYS};
use crate::mvcc::PageId;
use crate::mvcc::pages::{Pages, Refiller};
use crate::node::shard::data::ShardData;

/// Reloading waits until the cache has evicted nothing for this long.
const CALM: Duration = Duration::from_secs(2);

/// While clients write, reloading pauses for this many times as long as it reads.
const PAUSE_TIMES: u32 = 4;

pub(crate) async fn run(shard: Rc<ShardData>) {
    let pages = shard.pages();
    let (refiller, mut is_whole, mut evictions) = (Refiller(&pages), true, 0);
    while shard.context.stopped().is_none() {
        if is_whole {
            refiller.wait_for_eviction_after(evictions).await;
        }
        evictions = refiller.evictions();
        sleep(CALM).await;
        let current_bytes = shard.store.borrow().index.stats().current_bytes;
        is_whole = refiller.evictions() == evictions
            && refiller.may_begin(current_bytes)
            && refill(&shard, &pages).await;
    }
}

/// Returns whether the room has lasted to the end.
async fn refill(shard: &ShardData, pages: &Pages) -> bool {
    let context = &shard.context;
    let _turn = context.refilling.lock().await;
    let lacking = find_lacking(shard, pages).await;
    let mut cycle = DutyCycle::new(PAUSE_TIMES, context.order.settled() as u64);
    for batch in lacking.chunks(PAGE_READS_MAX) {
        make_room(shard, pages.bytes_of(batch) as usize).await;
        if context.stopped().is_some() || !Refiller(pages).may_go_on() {
            return false;
        }
        Refiller(pages).load(batch).await;
        // All cores share the disk.
        let pause = async |time| sleep(time * u32::from(context.cores.min(context.shards))).await;
        cycle.step(context.order.settled() as u64, pause).await;
    }
    true
}

/// The pages that have a current value and are not cached, in ascending order.
async fn find_lacking(shard: &ShardData, pages: &Pages) -> Vec<PageId> {
    let (all, mut from) = (KeyRange::From(Bytes::new()), Some(Bytes::new()));
    let mut lacking = BTreeSet::new();
    while let Some(key) = from {
        from = {
            let (index, mut ids) = (&shard.store.borrow().index, Vec::new());
            let next = index.live_ids(&all, &key, STEP_KEYS, &mut ids);
            let slot = |id| index.replaced(id, i64::MAX)?.slot();
            let current = ids.into_iter().filter_map(slot).map(|slot| slot.page);
            lacking.extend(current.filter(|id| Refiller(pages).lacks(*id)));
            next
        };
        shard.context.pace(false).await;
    }
    Vec::from_iter(lacking)
}
