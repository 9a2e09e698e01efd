//! Cost follows the work, not the size of the store: counts of bytes and versions at two sizes, and
//! with a cache that holds nothing.

mod aged;

use std::collections::BTreeSet;
use std::time::Duration;

use engine::env::MemoryDisk;
use engine::env::memory::{OpKind, Transfer};
use engine::keys::KeyRange;
use engine::limits::{BLOCK_BYTES, HELD_PAGES_BYTES, PAGE_BYTES_MIN};
use engine::request::*;
use engine::watch::CreateRequest;
use tests::sim::node::{Shape, SimCore};
use tests::sim::tasks::sleep;

use super::costs::{directory, fill, on_node, put, shape, txn};

/// The keys of a directory, in an order that scatters neighbours over the pages.
fn scattered(name: &str, count: usize) -> impl Iterator<Item = String> {
    (0..count).map(move |n| format!("{name}/{:06}", n * 7919 % count))
}

fn get(key: String) -> RangeRequest {
    RangeRequest::all(KeyRange::One(key.into()))
}

/// Bytes of page files that were read since the last call. None may have been read twice.
#[track_caller]
fn read_once(disk: &MemoryDisk) -> usize {
    let mut blocks = BTreeSet::new();
    for Transfer { kind, path, bytes } in disk.take_transfers() {
        if kind == OpKind::Read && path.starts_with("pages") {
            for at in bytes.step_by(BLOCK_BYTES) {
                assert!(blocks.insert((path.clone(), at)), "{path} twice at {at}");
            }
        }
    }
    blocks.len() * BLOCK_BYTES
}

/// Starts a watcher on each range, and returns once they have had `events` in all.
async fn resume(
    core: &SimCore,
    start_revision: i64,
    ranges: impl Iterator<Item = KeyRange>,
    mut events: usize,
) {
    let stream = core.watches.open(1);
    for range in ranges {
        let request = CreateRequest {
            range,
            start_revision,
            filters: Default::default(),
            prev_kv: true,
            progress_notify: false,
            fragment: false,
            watch_id: 0,
        };
        stream.create(&request).await.unwrap();
    }
    while events > 0 {
        events -= stream
            .next()
            .await
            .iter()
            .map(|it| it.event_count())
            .sum::<usize>();
    }
}

#[test]
fn updates_write_no_more_on_ten_times_the_keys() {
    let written = |keys| {
        let shape = Shape {
            checkpoint_bytes: 256 << 10,
            segment_bytes: 256 << 10,
            ..shape(2, 4)
        };
        on_node(shape, async move |cores, disk| {
            let core = &cores[0];
            fill(core, scattered("a", keys), 10).await;
            core.maintenance.defragment().await.unwrap();
            core.context().counts.checkpoints.take();
            disk.take_transfers();
            let mut updated = scattered("a", keys);
            for _ in 0..12 {
                fill(core, updated.by_ref().take(300), 1024).await;
                core.maintenance
                    .compact(core.revision(), true, None)
                    .await
                    .unwrap();
                sleep(Duration::from_secs(2)).await;
            }
            assert!(core.context().counts.checkpoints.get() >= 12);
            let writes = disk
                .take_transfers()
                .into_iter()
                .filter(|it| it.kind == OpKind::Write);
            writes.map(|it| it.bytes.end - it.bytes.start).sum::<u64>()
        })
    };
    let (few, many) = (written(4000), written(40_000));
    assert!(many <= few + few / 5, "{few} and {many}");
}

#[test]
fn no_response_loads_a_page_twice() {
    for (cores, shards) in [(1, 1), (3, 8)] {
        on_node(shape(cores, shards), async |cores, disk| {
            let (core, all) = (&cores[0], RangeRequest::all(directory("a")));
            fill(core, scattered("a", 6000), 900).await;
            fill(core, scattered("b", 200).chain(scattered("b", 120)), 900).await;
            let last = core.revision();
            let by = |target| RangeRequest {
                target,
                order: Some(Order::Descend),
                ..all.clone()
            };
            let limited = |it: RangeRequest| {
                [0, 3, 500, 5000].map(|limit| RangeRequest {
                    limit,
                    ..it.clone()
                })
            };
            let ranges = [all.clone(), by(SortTarget::Mod), by(SortTarget::Value)].map(limited);
            let mut staged = Vec::new();
            for range in ranges.iter().flatten() {
                staged.push(core.reads.range(range).await.unwrap().joined_kvs());
            }
            core.maintenance.defragment().await.unwrap();
            disk.take_transfers();
            for (range, staged) in ranges.iter().flatten().zip(staged) {
                assert!(core.reads.range(range).await.unwrap().joined_kvs() == staged);
                assert!(read_once(&disk) > 0, "{range:?}");
            }
            for reads in [
                scattered("a", 6000).take(100).map(get).collect(),
                vec![all; 2],
            ] {
                for write in [None, Some(Op::Put(put("c", 1)))] {
                    let ops = reads.iter().cloned().map(Op::Range).chain(write);
                    core.writes.txn(txn(ops)).await.unwrap();
                    assert!(read_once(&disk) > 0);
                }
            }
            resume(core, last, [directory("b")].into_iter(), 32).await;
            assert!(read_once(&disk) > 0);
            core.maintenance.hash_kv(0).await.unwrap();
            assert!(read_once(&disk) > 6000 * 900);
        });
    }
}

#[test]
fn large_ranges_of_one_transaction_share_their_pages() {
    on_node(shape(2, 4), async |cores, disk| {
        let (core, all) = (&cores[0], RangeRequest::all(directory("a")));
        fill(core, scattered("a", 2 * HELD_PAGES_BYTES / 8000), 8000).await;
        core.maintenance.defragment().await.unwrap();
        disk.take_transfers();
        let ops = [all.clone(), all].map(Op::Range);
        core.writes.txn(txn(ops)).await.unwrap();
        assert!(read_once(&disk) > HELD_PAGES_BYTES);
    });
}

#[test]
fn miss_reads_a_small_page_that_no_list_evicts() {
    let shape = Shape {
        page_cache_bytes: 1 << 20,
        ..shape(1, 2)
    };
    on_node(shape, async |cores, disk| {
        let core = &cores[0];
        fill(core, scattered("a", 20_000), 256).await;
        core.maintenance.defragment().await.unwrap();
        let get_some = async || {
            disk.take_transfers();
            for key in scattered("a", 20_000).step_by(200).take(50) {
                assert_eq!(core.reads.range(&get(key)).await.unwrap().len, 1);
            }
            read_once(&disk)
        };
        assert_eq!(get_some().await, 50 * PAGE_BYTES_MIN);
        for (from, limit) in (0..20_000)
            .step_by(500)
            .map(|it| (it, 500))
            .chain([(0, 0); 4])
        {
            let rest = RangeRequest::all(KeyRange::From(format!("a/{from:06}").into()));
            core.reads
                .range(&RangeRequest { limit, ..rest })
                .await
                .unwrap();
        }
        core.maintenance.hash_kv(0).await.unwrap();
        assert_eq!(get_some().await, 0);
    });
}
