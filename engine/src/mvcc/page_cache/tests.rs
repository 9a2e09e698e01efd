//! Tests of the page cache's limits and eviction.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use super::*;
use crate::format::identity::Identity;
use crate::format::page::{PageDraft, PageLocation, Record};
use crate::ids::ShardId;
use crate::limits::BLOCK_BYTES;
use crate::memory::{Ledger, Purpose};

fn id(block: u32) -> PageId {
    PageId { file: 1, block }
}

/// A page of one block whose value is its block number.
fn page(block: u32) -> Page {
    let value = block.to_le_bytes();
    let record = Record {
        key: b"key",
        main: 2,
        sub: 0,
        create_revision: 2,
        version: 1,
        lease: 0,
        value: &value,
    };
    let identity = Identity::new(1, 2);
    PageDraft::new(&[record]).finish(&PageLocation {
        identity,
        shard: ShardId(0),
        file: 1,
        block,
    })
}

fn has(cache: &PageCache, blocks: std::ops::Range<u32>) -> bool {
    blocks
        .into_iter()
        .all(|block| cache.peek(id(block)).is_some())
}

fn fill(cache: &mut PageCache, blocks: std::ops::Range<u32>, access: Access) {
    for block in blocks {
        cache.insert(id(block), &page(block), access);
        assert!(cache.bytes() <= cache.limit());
        assert_eq!(cache.bytes(), cache.entries.len() * BLOCK_BYTES);
    }
}

#[test]
fn lists_and_writes_leave_the_pages_of_gets() {
    let mut cache = PageCache::new(80 * BLOCK_BYTES, ShardShare::unlimited());
    fill(&mut cache, 0..30, Access::Get);
    fill(&mut cache, 30..60, Access::Once);
    (30..60).for_each(|block| assert!(cache.get(id(block), Access::Get).is_some()));
    fill(&mut cache, 100..1000, Access::List);
    fill(&mut cache, 1000..2000, Access::Once);
    assert!(has(&cache, 0..60) && has(&cache, 990..1000) && has(&cache, 1990..2000));
}

#[test]
fn page_in_use_outlasts_others_of_its_kind() {
    for access in [Access::List, Access::Get] {
        let mut cache = PageCache::new(4 * BLOCK_BYTES, ShardShare::unlimited());
        for block in 0..100 {
            fill(&mut cache, block..block + 1, access);
            assert!(
                cache.get(id(0), access).is_some(),
                "evicted by page {block}"
            );
        }
    }
}

#[test]
fn pinned_pages_stay_and_evict_nothing() {
    let mut cache = PageCache::new(2 * BLOCK_BYTES, ShardShare::unlimited());
    fill(&mut cache, 6..8, Access::Get);
    (0..6)
        .chain([0])
        .for_each(|block| cache.pin(id(block), &page(block)));
    assert!(has(&cache, 0..8));
    (0..6).for_each(|block| cache.unpin(id(block)));
    assert!(has(&cache, 0..1), "still pinned once");
    cache.unpin(id(0));
    assert!(has(&cache, 6..8) && cache.bytes() == 2 * BLOCK_BYTES);
}

#[test]
fn pinning_a_page_of_a_full_cache_evicts_nothing() {
    let mut cache = PageCache::new(4 * BLOCK_BYTES, ShardShare::unlimited());
    fill(&mut cache, 0..4, Access::Once);
    cache.pin(id(3), &page(3));
    cache.unpin(id(3));
    assert!(has(&cache, 0..4));
}

#[test]
fn removed_pages_leave_nothing_behind() {
    let mut cache = PageCache::new(100 * BLOCK_BYTES, ShardShare::unlimited());
    fill(&mut cache, 0..50, Access::Get);
    cache.pin(id(1), &page(1));
    cache.remove((0..49).map(id));
    cache.unpin(id(1));
    assert!(has(&cache, 49..50) && cache.bytes() == BLOCK_BYTES);
    assert!(cache.queues.ids(Access::Get) <= 2);
}

#[test]
fn written_pages_stay_until_memory_is_wanted() {
    let (ledger, _) = crate::memory::tests::small();
    let mut cache = PageCache::new(100 * BLOCK_BYTES, ShardShare::new(ledger.clone(), 1));
    fill(&mut cache, 0..100, Access::Once);
    cache.poll(0);
    assert!(has(&cache, 0..100));
    let _wanted = ledger.charge(Purpose::Wanted, 200 << 20);
    while cache.shrink_step() {}
    assert_eq!((cache.bytes(), ledger.balance(Purpose::Segments)), (0, 0));
}

fn page_of(keys: &[[u8; 4]]) -> Page {
    let record = |(main, key)| Record {
        key,
        main,
        sub: 0,
        create_revision: 1,
        version: 1,
        lease: 0,
        value: &[7; 1000],
    };
    let records = Vec::from_iter((1..).zip(keys.iter().map(|it| &it[..])).map(record));
    PageDraft::new(&records).finish(&PageLocation {
        identity: Identity::new(1, 2),
        shard: ShardId(0),
        file: 1,
        block: 0,
    })
}

#[test]
fn repeated_list_in_no_order_loads_little_more_than_does_not_fit() {
    let mut keys = Vec::from_iter((0..3000_u32).map(u32::to_be_bytes));
    keys.sort_by_key(|it| BuildHasherDefault::<DefaultHasher>::new().hash_one(it));
    let pages = Vec::from_iter(keys.chunks(3).map(page_of));
    let blocks = BTreeMap::from_iter(keys.iter().zip((0..).map(|at| at / 3)));
    let mut cache = PageCache::new(750 * BLOCK_BYTES, ShardShare::unlimited());
    let loads = [(); 3].map(|()| {
        let mut loads = 0;
        for (key, &block) in &blocks {
            if cache.get(id(block), Access::List).is_none() {
                cache.insert_listed(
                    id(block),
                    &pages[block as usize],
                    &ListPlace {
                        last: key[..].into(),
                        end: None,
                    },
                );
                loads += 1;
            }
        }
        loads
    });
    assert!(
        loads[1] <= 400 && loads[2] <= 400,
        "{loads:?} of 1,000 pages"
    );
}

#[test]
fn trimmed_page_has_its_current_values_until_the_whole_one_is_loaded() {
    let (mut cache, whole) = (
        PageCache::new(BLOCK_BYTES, ShardShare::unlimited()),
        page_of(&[[1; 4], [2; 4], [3; 4]]),
    );
    let slots = [0, 1, 2].map(|slot| PageSlot {
        page: id(0),
        slot,
        len: 1000,
    });
    let found = |cache: &PageCache| {
        slots.map(|it| it.value_in(cache.peek(id(0)).unwrap()) == Some(&[7; 1000]))
    };
    cache.insert(id(0), &whole, Access::Once);
    cache.outdate(&slots[0]);
    assert!(cache.trim_next(0, |it| it.main == 2));
    assert_eq!(
        (found(&cache), cache.bytes() / 1000),
        ([false, true, false], 1)
    );
    cache.insert(id(0), &whole, Access::List);
    assert_eq!((found(&cache), cache.bytes()), ([true; 3], BLOCK_BYTES));
    cache.outdate(&slots[1]);
    assert!(cache.trim_next(0, |_| false) && cache.bytes() == 0);
}

#[test]
fn new_page_is_trimmed_without_the_index_and_pages_are_trimmed_in_the_order_of_their_changes() {
    let mut cache = PageCache::new(10 * BLOCK_BYTES, ShardShare::unlimited());
    let slot = |page, slot| PageSlot {
        page: id(page),
        slot,
        len: 1000,
    };
    let has = |cache: &PageCache, page| {
        let is_cached = |it: PageSlot| it.value_in(cache.peek(it.page)?).map(drop);
        [0, 1, 2].map(|at| is_cached(slot(page, at)).is_some())
    };
    let trim = |cache: &mut PageCache| cache.trim_next(0, |_| unreachable!("a search"));
    for page in [0, 1] {
        cache.insert_new(id(page), &page_of(&[[1; 4], [2; 4], [3; 4]]));
    }
    for (page, at) in [(0, 0), (1, 2), (1, 0), (0, 1)] {
        cache.outdate(&slot(page, at));
    }
    while cache.trimmed().pages == 0 {
        assert!(trim(&mut cache));
    }
    assert_eq!(has(&cache, 0), [true; 3]);
    assert_eq!(has(&cache, 1), [false, true, false]);
    // A compaction names the same values again.
    cache.outdate(&slot(1, 2));
    assert!(trim(&mut cache) && !trim(&mut cache));
    cache.outdate(&slot(1, 1));
    assert!(trim(&mut cache) && cache.peek(id(1)).is_none());
}

/// A cache of 80 pages with 64 current ones, which has loaded 100 of history without trimming. Then
/// it trims what it can, in a store with so many `current_pages`.
fn trimmed_after_a_burst_of_history(current_pages: usize) -> PageCache {
    let mut cache = PageCache::new(80 * BLOCK_BYTES, ShardShare::unlimited());
    fill(&mut cache, 0..64, Access::List);
    fill(&mut cache, 1000..1100, Access::Once);
    let is_current = |it: &Record<'_>| u32::from_le_bytes(it.value.try_into().unwrap()) < 1000;
    while cache.trim_next((current_pages * BLOCK_BYTES) as u64, is_current) {}
    cache
}

#[test]
fn history_that_has_filled_the_cache_makes_way_for_current_values() {
    let cache = trimmed_after_a_burst_of_history(64);
    assert!(has(&cache, 0..64));
    assert_eq!(cache.room(), 16 * BLOCK_BYTES);
}

#[test]
fn history_stays_for_other_readers_if_the_current_values_cannot_fit() {
    assert!(has(&trimmed_after_a_burst_of_history(640), 1090..1100));
}

#[test]
fn cache_that_has_given_up_what_it_can_spare_can_spare_no_more_for_that() {
    let (mut limit, current) = (100 * BLOCK_BYTES, 99 * BLOCK_BYTES as u64);
    for _ in 0..3 {
        let spare = PageCache::new(limit, ShardShare::unlimited()).spare_beside(current);
        assert!(spare < limit / 10, "{spare} of {limit}");
        limit -= spare;
    }
}

const MIB: usize = 1 << 20;

/// A cache whose segments may have `mib`, and the bytes that they have.
fn within(mib: usize) -> (PageCache, Arc<Ledger>, impl Fn() -> usize) {
    let ledger = Arc::<Ledger>::default();
    ledger.set_limit(u64::MAX, (mib * MIB) as u64);
    let (share, counted) = (ShardShare::new(ledger.clone(), 1), ledger.clone());
    let resident = move || counted.balance(Purpose::Segments) as usize;
    (PageCache::new(usize::MAX, share), ledger, resident)
}

/// A page of `blocks`.
fn wide(blocks: u32) -> Page {
    page_of(&vec![[1; 4]; blocks as usize * BLOCK_BYTES / 1100])
}

#[test]
fn larger_pages_fit_between_smaller_ones_without_evicting() {
    let (mut cache, _, resident) = within(16);
    fill(&mut cache, 0..3600, Access::Once);
    cache.remove((0..3600).filter(|it| it % 2 == 1).map(id));
    for block in 4000..4400 {
        cache.insert(id(block), &wide(4), Access::Once);
        assert!(resident() <= 17 * MIB, "{}", resident());
    }
    assert!(has(&cache, 4000..4400));
    for block in (0..3600_u32).step_by(2) {
        let value = cache.peek(id(block)).unwrap().value(0).unwrap();
        assert_eq!(value, block.to_le_bytes()[..]);
    }
}

#[test]
fn unused_segments_go_back_after_a_while() {
    let (mut cache, _, resident) = within(16);
    fill(&mut cache, 0..3000, Access::Once);
    cache.remove((0..3000).filter(|it| it % 4 > 0).map(id));
    let sizes = [0, 5, 10].map(|seconds| {
        cache.poll(seconds * 1_000_000_000);
        while cache.shrink_step() {}
        resident() / MIB
    });
    assert!(sizes[0] >= 11 && sizes[2] == 3, "{sizes:?}");
    assert_eq!(cache.entries.len(), 750);
}

#[test]
fn response_with_a_value_of_each_segment_holds_only_its_pages() {
    let (mut cache, ledger, resident) = within(16);
    fill(&mut cache, 0..3000, Access::Once);
    let value = |block| cache.peek(id(block)).unwrap().value(0).unwrap();
    let response = Vec::from_iter((0..3000).step_by(30).map(value));
    ledger.set_limit(u64::MAX, 0);
    while cache.shrink_step() {}
    assert_eq!(resident(), response.len() * BLOCK_BYTES);
    assert_eq!(ledger.balance(Purpose::Cache), 0);
    assert_eq!(response[1], 30_u32.to_le_bytes()[..]);
    drop(response);
    while cache.shrink_step() {}
    assert_eq!(resident(), 0);
}

#[test]
fn response_that_pins_all_pages_neither_empties_nor_swells_the_cache() {
    let (mut cache, ledger, resident) = within(16);
    fill(&mut cache, 0..3800, Access::Once);
    let response = Vec::from_iter(cache.entries.values().map(|it| it.page.clone()));
    ledger.set_limit(u64::MAX, 14 << 20);
    while cache.shrink_step() {}
    assert!(cache.bytes() > 13 * MIB, "{}", cache.bytes());
    for block in 4000..10_000 {
        cache.insert(id(block), &page(block), Access::Once);
        assert!(resident() <= 16 * MIB, "{}", resident());
    }
    drop(response);
    fill(&mut cache, 10_000..13_000, Access::Once);
    assert!(has(&cache, 10_000..13_000));
}

/// Counts everything anew, and compares.
fn check(cache: &PageCache, pins: &[PageId]) {
    let entries = &cache.entries;
    let bytes: usize = entries.values().map(|it| size(&it.page)).sum();
    assert_eq!(cache.bytes(), bytes);
    assert_eq!(cache.memory.usage().occupied(), bytes);
    cache.queues.check(entries);
    let known = entries.iter().map(|(id, it)| (*id, &it.outdated));
    cache.trimming.check(known);
    for (id, entry) in entries {
        let held = pins.iter().filter(|it| *it == id).count();
        assert_eq!(entry.pins as usize, held);
        assert!(
            held > 0 || entry.queue.is_some(),
            "{id:?} cannot be evicted"
        );
    }
    for id in pins {
        assert!(cache.peek_whole(*id).is_some(), "{id:?} is pinned");
    }
}

#[test]
fn counts_hold_after_each_step_of_random_use() {
    let pages = Vec::from_iter((0..60_u32).map(|block| {
        let keys = (0..=block % 9).map(|at| (at * 60 + block).to_be_bytes());
        page_of(&Vec::from_iter(keys))
    }));
    let (mut trimmed, mut listed) = (0, 0);
    for seed in 0..20_u64 {
        let (mut cache, ledger, _) = within(1);
        let (mut pins, mut draws) = (Vec::new(), 0);
        let mut below = |end: usize| {
            draws += 1;
            BuildHasherDefault::<DefaultHasher>::new().hash_one((seed, draws)) as usize % end
        };
        for step in 0..2000_u64 {
            let at = below(pages.len());
            let (id, page) = (id(at as u32), &pages[at]);
            let access = [Access::Once, Access::List, Access::Get][below(3)];
            match below(13) {
                0 => cache.insert(id, page, access),
                1 => cache.insert_new(id, page),
                2 => cache.insert_if_room(id, page),
                3 => {
                    let last = (below(540) as u32).to_be_bytes()[..].into();
                    cache.insert_listed(id, page, &ListPlace { last, end: None });
                    listed += usize::from(cache.peek(id).is_some());
                }
                4 => _ = cache.get(id, access),
                5 if pins.len() < 8 => {
                    cache.pin(id, page);
                    pins.push(id);
                }
                6 if !pins.is_empty() => cache.unpin(pins.swap_remove(below(pins.len()))),
                7 | 8 => cache.outdate(&PageSlot {
                    page: id,
                    slot: below(page.records() as usize) as u32,
                    len: 1000,
                }),
                9 => _ = cache.trim_next(below(1 << 18) as u64, |it| it.main % 2 == 0),
                10 => {
                    cache.remove([id].into_iter());
                    pins.retain(|it| *it != id);
                }
                11 if step % 10 == 0 => ledger.set_limit(u64::MAX, below(1 << 18) as u64),
                _ => {
                    cache.poll(step * 100_000_000);
                    cache.shrink_step();
                }
            }
            check(&cache, &pins);
        }
        trimmed += cache.trimmed().pages;
    }
    assert!(trimmed > 100 && listed > 100, "{trimmed} {listed}");
}
