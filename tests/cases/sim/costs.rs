//! A request costs what it touches: a range reads the values that it returns, and a write waits
//! only for those that it conflicts with. Times are the simulator's.

use std::cell::RefCell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use engine::env::MemoryDisk;
use engine::keys::KeyRange;
use engine::limits::PAGE_BYTES;
use engine::request::origin::Warrant;
use engine::request::route::shard_of;
use engine::request::{RevokeLease, *};
use futures::future::{join, join_all};
use tests::sim::node::{Shape, SimCore};
use tests::sim::tasks::{sleep, spawn, timeout};
use tests::sim::world::World;

use super::{step_until, two_cores};

/// What each operation on a slow page file takes.
pub const SLOW: Duration = Duration::from_secs(1);

/// A node that caches no page.
pub fn shape(cores: u16, shards: u16) -> Shape {
    Shape {
        cores,
        shards: Some(shards),
        lanes: 1,
        segment_bytes: 8 << 20,
        ..two_cores()
    }
}

/// Runs `script` on a new node.
pub fn on_node<T: 'static>(
    shape: Shape,
    script: impl AsyncFnOnce(&[SimCore], MemoryDisk) -> T + 'static,
) -> T {
    let (mut world, result) = (World::new(1), Rc::new(RefCell::new(None)));
    let cores = world.boot_unaudited(shape).unwrap();
    let (disk, done) = (world.disk.clone(), result.clone());
    drop(spawn(async move {
        done.replace(Some(script(&cores, disk).await));
    }));
    step_until(&mut world, || result.borrow().is_some());
    result.take().unwrap()
}

pub fn put(key: &str, value_bytes: usize) -> PutRequest {
    PutRequest {
        key: key.to_owned().into(),
        value: vec![b'v'; value_bytes].into(),
        ..PutRequest::default()
    }
}

pub fn directory(name: &str) -> KeyRange {
    KeyRange::Span(format!("{name}/").into(), format!("{name}0").into())
}

pub fn txn(ops: impl IntoIterator<Item = Op>) -> TxnRequest {
    TxnRequest {
        success: ops.into_iter().collect(),
        ..TxnRequest::default()
    }
}

fn delete(name: &str) -> DeleteRequest {
    DeleteRequest {
        range: directory(name),
        prev_kv: true,
        warrant: Warrant::default(),
    }
}

/// Ascending keys of a directory that belong to one of 16 shards.
fn keys_on(shard: u16, name: &str) -> impl Iterator<Item = String> {
    let keys = (0..).map(move |n| format!("{name}/{n:05}"));
    keys.filter(move |key| shard_of(key.as_bytes(), 16).0 == shard)
}

pub fn key_on(shard: u16, name: &str) -> String {
    keys_on(shard, name).next().unwrap()
}

pub async fn fill(core: &SimCore, keys: impl IntoIterator<Item = String>, value_bytes: usize) {
    for keys in Vec::from_iter(keys).chunks(32) {
        let puts = keys.iter().map(|key| Op::Put(put(key, value_bytes)));
        core.writes.txn(txn(puts)).await.unwrap();
    }
}

/// Moves all values into pages, and makes those slow.
pub async fn cool(core: &SimCore, disk: &MemoryDisk) {
    core.maintenance.defragment().await.unwrap();
    disk.delay_path("pages", Rc::new(|| Box::pin(sleep(SLOW))));
}

fn last_range(mut reply: TxnReply) -> RangeReply {
    match reply.responses.pop() {
        Some(OpReply::Range(range)) => range,
        other => panic!("{other:?}"),
    }
}

#[test]
fn limited_range_reads_hardly_more_values_than_it_returns() {
    for (cores, shards) in [(1, 1), (1, 4), (3, 4), (1, 16), (3, 16), (1, 64), (3, 64)] {
        on_node(shape(cores, shards), async move |cores, _| {
            let core = &cores[0];
            // The first keys all have one shard, far beyond its share.
            let even = (0..2500).map(|n| format!("a/z{n:05}"));
            fill(core, keys_on(1, "a").take(100).chain(even), 10).await;
            core.maintenance.defragment().await.unwrap();
            let read = || -> u64 {
                cores
                    .iter()
                    .map(|it| it.context().counts.values_read.take())
                    .sum()
            };
            for (start, count) in [("a/", 2600), ("a/z", 2500)] {
                let all = RangeRequest::all(KeyRange::From(start.into()));
                let whole = core.reads.range(&all).await.unwrap().joined_kvs();
                assert_eq!(read(), count as u64);
                for limit in [1, 5, 90, 500, 2200] {
                    let check = |page: RangeReply| {
                        let (read, most) = (read() as i64, limit * 5 / 4 + i64::from(shards));
                        assert!(
                            (limit..=most).contains(&read),
                            "{read} for {limit} on {shards}"
                        );
                        assert_eq!(
                            (page.len as i64, page.more, page.count),
                            (limit, true, count)
                        );
                        assert!(whole.starts_with(&page.joined_kvs()));
                    };
                    let page = RangeRequest {
                        limit,
                        ..all.clone()
                    };
                    check(core.reads.range(&page).await.unwrap());
                    for write in [None, Some(Op::Put(put("0", 1)))] {
                        let ops = write.into_iter().chain([Op::Range(page.clone())]);
                        check(last_range(core.writes.txn(txn(ops)).await.unwrap()));
                    }
                }
            }
        });
    }
}

#[test]
fn small_prefix_and_revoke_leave_other_cores_alone() {
    on_node(
        Shape {
            lanes: 4,
            ..shape(4, 16)
        },
        async |cores, _| {
            let core = &cores[0];
            fill(core, (0..16).map(|shard| key_on(shard, "other")), 1).await;
            sleep(SLOW).await;
            let answers = || [2, 3].map(|at: usize| cores[at].context().counts.mail.get());
            let before = answers();
            let lease = core.leases.grant(7, 100, None).await.unwrap().id;
            let list = RangeRequest::all(directory("a"));
            for shard in [0, 1] {
                let put = Op::Put(PutRequest {
                    lease,
                    ..put(&key_on(shard, "a"), 1)
                });
                core.writes
                    .txn(txn([put, Op::Range(list.clone())]))
                    .await
                    .unwrap();
            }
            assert_eq!(core.reads.range(&list).await.unwrap().len, 2);
            core.leases
                .revoke(RevokeLease::by_node(lease))
                .await
                .unwrap();
            assert_eq!(core.reads.range(&list).await.unwrap().len, 0);
            assert_eq!(answers(), before);
        },
    );
}

#[test]
fn unrelated_writes_pass_one_that_waits_for_a_page() {
    for cores in [1, 3] {
        on_node(shape(cores, 16), async |cores, disk| {
            let core = &cores[0];
            fill(core, (0..16).map(|shard| key_on(shard, "cold")), 100).await;
            cool(core, &disk).await;
            let mut slow = pin!(core.writes.delete(delete("cold")));
            assert!(timeout(SLOW / 4, slow.as_mut()).await.is_err());
            let unrelated = async {
                for shard in 0..16 {
                    core.writes
                        .put(&put(&key_on(shard, "warm"), 1))
                        .await
                        .unwrap();
                }
                core.writes.delete(delete("warm")).await.unwrap()
            };
            let (passed, slow) = join(timeout(SLOW / 2, unrelated), slow).await;
            let (passed, slow) = (passed.expect("they do not wait"), slow.unwrap());
            assert_eq!((passed.deleted, slow.prev.len()), (16, 16));
            assert_eq!(slow.revision, passed.revision + 1);
        });
    }
}

#[test]
fn waiting_write_holds_back_a_conflicting_put_or_sees_it() {
    on_node(shape(3, 16), async |cores, disk| {
        let core = &cores[0];
        fill(core, [key_on(0, "a"), key_on(1, "a")], 100).await;
        cool(core, &disk).await;
        let late = async |shard| {
            sleep(SLOW / 4).await;
            core.writes
                .put(&put(&key_on(shard, "a"), 1))
                .await
                .unwrap()
                .revision
        };
        // Shard 3 is on a core that takes part, and shard 2 is not.
        for shard in [2, 3] {
            let (deleted, revision) = join(core.writes.delete(delete("a")), late(shard)).await;
            let left = core
                .reads
                .range(&RangeRequest::all(directory("a")))
                .await
                .unwrap();
            assert_eq!(revision > deleted.unwrap().revision, shard == 3);
            assert_eq!(left.len, usize::from(shard == 3));
            fill(core, [key_on(0, "a"), key_on(1, "a")], 100).await;
            cool(core, &disk).await;
        }
    });
}

#[test]
fn mutexes_on_different_prefixes_share_their_waits() {
    for cores in [1, 3] {
        on_node(shape(cores, 16), async |cores, disk| {
            // Each has to read its holder from a page of its own.
            let names: Vec<_> = (0..64).map(|n| format!("lock{n}")).collect();
            fill(
                &cores[0],
                names.iter().map(|name| key_on(0, name)),
                PAGE_BYTES,
            )
            .await;
            cool(&cores[0], &disk).await;
            let lock = async |(name, core): (&String, &SimCore)| {
                let own = put(&key_on(1, name), 0);
                let is_new = Compare {
                    range: KeyRange::One(own.key.clone()),
                    result: CompareResult::Equal,
                    target: CompareTarget::Create(0),
                };
                let holder = RangeRequest {
                    limit: 1,
                    order: Some(Order::Ascend),
                    target: SortTarget::Create,
                    ..RangeRequest::all(directory(name))
                };
                let lock = TxnRequest {
                    compare: vec![is_new],
                    ..txn([Op::Put(own), Op::Range(holder)])
                };
                last_range(core.writes.txn(lock).await.unwrap())
            };
            let mut all = pin!(join_all(names.iter().zip(cores.iter().cycle()).map(lock)));
            assert!(timeout(SLOW / 2, all.as_mut()).await.is_err());
            // A round opens the file and reads it. The log's write may last until the next timer.
            let before_second_round = 2 * SLOW + SLOW / 4;
            for holder in timeout(before_second_round, all)
                .await
                .expect("they take one round")
            {
                assert_eq!((holder.len, holder.count), (1, 2));
                assert!(holder.joined_kvs().len() > PAGE_BYTES);
            }
        });
    }
}

/// Range deletes and revokes free space.
#[test]
fn deletes_pass_transactions_that_wait_for_page_writes() {
    on_node(
        Shape {
            staged_bytes_max: 96 << 10,
            ..shape(2, 16)
        },
        async |cores, disk| {
            let core = &cores[0];
            cool(core, &disk).await;
            let lease = core.leases.grant(7, 100, None).await.unwrap().id;
            core.writes
                .put(&PutRequest {
                    lease,
                    ..put(&key_on(0, "leased"), 1)
                })
                .await
                .unwrap();
            fill(core, [key_on(0, "a"), key_on(1, "a")], 128 << 10).await;
            let mut waits = pin!(fill(core, [key_on(0, "a"), key_on(1, "a")], 1));
            assert!(timeout(SLOW / 4, waits.as_mut()).await.is_err());
            let frees = join(
                core.writes.delete(delete("a")),
                core.leases.revoke(RevokeLease::by_node(lease)),
            );
            let (deleted, revoked) = timeout(SLOW / 4, frees).await.expect("they do not wait");
            assert_eq!((deleted.unwrap().deleted, revoked.is_ok()), (2, true));
            waits.await;
        },
    );
}
