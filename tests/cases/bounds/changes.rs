//! Writes that read or return a lot of data are rejected or limited in concurrency.

use bytes::Bytes;
use testkit::client::{Client, create, delete_op, pair, pb, put_op, range_op, run, txn, txn_op};
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::{Kind, Target};

use super::{all, fill, wait_for};

/// A transaction of one put followed by `reads`.
fn put_and_read(reads: Vec<pb::RangeRequest>) -> pb::TxnRequest {
    let reads = reads.into_iter().map(range_op);
    txn(std::iter::once(put_op(pair("other", "1")))
        .chain(reads)
        .collect())
}

fn read_of(answer: &pb::TxnResponse) -> Vec<&pb::RangeResponse> {
    let ranges = answer.responses.iter();
    let ranges = ranges.filter_map(|response| match &response.response {
        Some(pb::response_op::Response::ResponseRange(range)) => Some(range),
        _ => None,
    });
    ranges.collect()
}

/// A write builds its whole response in one turn, so only a few large ones may run at once.
#[test]
#[ignore = "tests/run system"]
fn heavy_writes_are_limited() {
    const KEYS: usize = 12_000;
    const CHANGES: usize = 24;
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        fill(&client, KEYS).await;
        let mut changes = Vec::new();
        for n in 0..CHANGES {
            let client = Client::connect(target.addr()).await.unwrap();
            let mut ops = vec![range_op(all()); 5];
            ops[0] = put_op(pair(format!("other{n}"), ""));
            let txn = txn(ops);
            changes.push(tokio::spawn(async move { client.txn(&txn).await }));
        }
        for change in changes {
            let answer = change.await.unwrap().unwrap();
            let read = read_of(&answer);
            assert_eq!(read.len(), 4);
            assert!(read.iter().all(|range| range.kvs.len() == KEYS));
        }
        let most = wait_for(target.addr(), "stoa_heavy_reads_most", |most| most > 0.0);
        let cores = std::thread::available_parallelism().unwrap().get();
        assert!(most <= cores.max(4) as f64, "{most} at once");
        // The same holds for a delete with `prev_kv`.
        let delete = pb::DeleteRangeRequest {
            key: all().key,
            range_end: all().range_end,
            prev_kv: true,
        };
        let gone = client.delete_range(&delete).await.unwrap();
        assert_eq!((gone.deleted, gone.prev_kvs.len()), (KEYS as i64, KEYS));
        wait_for(target.addr(), "stoa_heavy_reads", |now| now == 0.0);
    });
}

/// Regression test. A write is evaluated in one turn, so a few KB of filtered `limit: 1` ranges,
/// each scanning all keys, blocked every other request.
#[test]
#[ignore = "tests/run system"]
fn txn_exceeding_scan_limit_is_rejected_atomically() {
    const KEYS: usize = 20_000;
    for shards in [1, 2] {
        let target = Target::start(Kind::Stoa(shards), &[]).unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            fill(&client, KEYS).await;
            let none = pb::RangeRequest {
                limit: 1,
                max_mod_revision: 1,
                ..all()
            };
            let many = put_and_read(vec![none.clone(); 127]);
            let refused = client.txn(&many).await.unwrap_err();
            let text = "etcdserver: too many operations in txn request";
            assert_eq!(refused.message, text);
            assert!(client.get("other", "").await.unwrap().kvs.is_empty());
            // Nested transactions count towards the outer one's budget.
            let inside = |_| {
                txn_op(pb::TxnRequest {
                    success: vec![range_op(none.clone()); 60],
                    ..Default::default()
                })
            };
            let nested = txn((0..60).map(inside).collect());
            assert_eq!(client.txn(&nested).await.unwrap_err().message, text);
            let few = client.txn(&put_and_read(vec![none; 4])).await.unwrap();
            for range in read_of(&few) {
                assert_eq!((range.kvs.len(), range.count), (0, KEYS as i64));
            }
        });
    }
}

/// Permits limit their concurrency, so many clients together cannot stall a core either.
#[test]
#[ignore = "tests/run system"]
fn write_txn_with_large_scan_needs_permit() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        fill(&client, 10_000).await;
        let newest = pb::RangeRequest {
            sort_order: 2,
            sort_target: 3,
            limit: 1,
            ..all()
        };
        let answer = client.txn(&put_and_read(vec![newest])).await.unwrap();
        assert_eq!(read_of(&answer)[0].kvs.len(), 1);
        wait_for(target.addr(), "stoa_heavy_reads_most", |most| most > 0.0);
    });
}

/// A write retains only the keys that can appear in its response, for any sort order.
#[test]
#[ignore = "tests/run system"]
fn write_txn_with_limit_retains_only_returned_keys() {
    const KEYS: usize = 20_000;
    const MOST_MB: u64 = 40;
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        fill(&client, KEYS).await;
        let mut reads = Vec::new();
        for n in 0..48 {
            let mut request = all();
            request.limit = 1;
            match n % 3 {
                0 => request.min_mod_revision = 1,
                1 => request.sort_order = 1,
                _ => (request.sort_order, request.sort_target) = (2, 4),
            }
            reads.push(request);
        }
        let pid = target.process().pid();
        testkit::process::reset_peak(pid).unwrap();
        let before = target.process().usage().unwrap().rss_bytes;
        let answer = client.txn(&put_and_read(reads)).await.unwrap();
        for range in read_of(&answer) {
            assert_eq!((range.kvs.len(), range.more), (1, true));
        }
        let peak = testkit::process::peak_of(pid).unwrap();
        let grown = peak.saturating_sub(before) >> 20;
        assert!(grown < MOST_MB, "the server took {grown} MiB more");
    });
}

/// Each read looks small. The total size is known only after reading, and the write then waits for
/// a permit.
#[test]
#[ignore = "tests/run system"]
fn write_txn_discovered_to_be_heavy_needs_permit() {
    for shards in [1, 2] {
        let mut target = Target::start(Kind::Stoa(shards), &[]).unwrap();
        let value = vec![b'v'; 1 << 20];
        let one = |n: usize| pb::RangeRequest {
            key: format!("k{}", n % 48).into(),
            ..Default::default()
        };
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            for n in 0..48 {
                let key = format!("k{n}");
                client.put_pair(key, value.clone()).await.unwrap();
            }
            let txn = put_and_read((0..16).map(one).collect());
            let answer = client.txn(&txn).await.unwrap();
            let read = read_of(&answer);
            assert_eq!(read.len(), 16);
            assert!(read.iter().all(|range| range.kvs[0].value == value));
            wait_for(target.addr(), "stoa_heavy_reads_most", |most| most > 0.0);
            let defragment = pb::DefragmentRequest::default();
            client.defragment(&defragment).await.unwrap();
        });
        // After the restart the values are only on disk.
        target.restart().unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            let compare = pb::Compare {
                key: all().key,
                range_end: all().range_end,
                target: 3,
                result: 3,
                target_union: Some(pb::compare::TargetUnion::Value("x".into())),
            };
            let txn = pb::TxnRequest {
                compare: vec![compare],
                success: vec![put_op(pair("other", "2"))],
                ..Default::default()
            };
            assert!(client.txn(&txn).await.unwrap().succeeded);
            wait_for(target.addr(), "stoa_heavy_reads_most", |most| most > 0.0);
            wait_for(target.addr(), "stoa_heavy_reads", |now| now == 0.0);
        });
    }
}

/// Each shard's part is small but the total is large. Each part used to get the whole response
/// budget.
#[test]
#[ignore = "tests/run system"]
fn multi_shard_txn_is_charged_for_total_response() {
    const READS: usize = 24;
    let target = Target::start(Kind::Stoa(4), &[]).unwrap();
    let value = vec![b'v'; 256 << 10];
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let mut reads = Vec::new();
        for n in 0..READS {
            let key = format!("k{n}");
            client.put_pair(key.clone(), value.clone()).await.unwrap();
            reads.push(pb::RangeRequest {
                key: key.into(),
                ..Default::default()
            });
        }
        let answer = client.txn(&put_and_read(reads)).await.unwrap();
        let read = read_of(&answer);
        assert_eq!(read.len(), READS);
        assert!(read.iter().all(|range| range.kvs[0].value == value));
        wait_for(target.addr(), "stoa_heavy_reads_most", |most| most > 0.0);
    });
}

/// Watchers with `prev_kv` get every previous value, although a large delete does not preload them.
/// Preloading used as much memory as the data.
#[test]
#[ignore = "tests/run release"]
fn large_delete_delivers_prev_kv_in_bounded_memory() {
    const KEYS: usize = 2000;
    const MOST_MB: u64 = 64;
    let mut target = Target::start(Kind::Stoa(1), &["--page-cache-bytes", "67108864"]).unwrap();
    let value = vec![b'v'; 64 << 10];
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for n in 0..KEYS {
            let key = format!("k{n:04}");
            client.put_pair(key, value.clone()).await.unwrap();
        }
        let defragment = pb::DefragmentRequest::default();
        client.defragment(&defragment).await.unwrap();
    });
    target.restart().unwrap();
    let pid = target.process().pid();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let (mut requests, mut responses) = client.watch().await.unwrap();
        let watch = |key: Bytes, range_end| pb::WatchCreateRequest {
            key,
            range_end,
            prev_kv: true,
            ..Default::default()
        };
        let one = watch(Bytes::from_static(b"k1999"), Bytes::new());
        requests.send(&create(one)).unwrap();
        assert!(
            responses
                .next_within(WAIT_TIMEOUT)
                .await
                .unwrap()
                .unwrap()
                .created
        );
        testkit::process::reset_peak(pid).unwrap();
        let before = target.process().usage().unwrap().rss_bytes;
        let delete = pb::DeleteRangeRequest {
            key: all().key,
            range_end: all().range_end,
            ..Default::default()
        };
        let gone = client.delete_range(&delete).await.unwrap();
        assert_eq!(gone.deleted, KEYS as i64);
        let told = responses.next_within(WAIT_TIMEOUT).await.unwrap().unwrap();
        assert_eq!(told.events[0].prev_kv.as_ref().unwrap().value, value);
        let peak = testkit::process::peak_of(pid).unwrap();
        let grown = peak.saturating_sub(before) >> 20;
        assert!(grown < MOST_MB, "the server took {grown} MiB more");
    });
}

/// For every sort order, a range after a transaction's own writes matches a later read.
#[test]
#[ignore = "tests/run system"]
fn txn_reads_own_writes_in_every_sort_order() {
    for shards in [1, 3] {
        let target = Target::start(Kind::Stoa(shards), &[]).unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            fill(&client, 60).await;
            let mut reads = Vec::new();
            for n in 0..3 * 5 * 4 * 3 {
                let (order, target, limit) = (n % 3, n / 3 % 5, [0, 1, 7, 70][n / 15 % 4]);
                let mut read = all();
                read.sort_order = order as i32;
                read.sort_target = target as i32;
                read.limit = limit;
                match n / 60 {
                    0 => {}
                    1 => read.min_mod_revision = 3,
                    _ => (read.max_create_revision, read.keys_only) = (2, true),
                }
                reads.push(read);
            }
            for (n, some) in reads.chunks(60).enumerate() {
                let gone = pb::DeleteRangeRequest {
                    key: format!("k00000{n}").into(),
                    range_end: format!("k00001{n}").into(),
                    ..Default::default()
                };
                let mut txn = put_and_read(some.to_vec());
                txn.success[0] = put_op(pair("k000030", format!("{n}")));
                txn.success.insert(0, put_op(pair("k0", format!("{n}"))));
                txn.success.insert(0, delete_op(gone));
                let answer = client.txn(&txn).await.unwrap();
                let read = read_of(&answer);
                assert_eq!(read.len(), some.len());
                for (request, found) in some.iter().zip(read) {
                    let now = client.range(request).await.unwrap();
                    let found = (&found.kvs, found.more, found.count);
                    assert_eq!(found, (&now.kvs, now.more, now.count), "{request:?}");
                }
            }
        });
    }
}

/// The compare gets a small permit, whose estimate omits the single keys that follow.
#[test]
#[ignore = "tests/run system"]
fn read_only_txn_may_outgrow_its_permit() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let value = vec![b'v'; 1 << 20];
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        fill(&client, 3000).await;
        client.put_pair("value", value.clone()).await.unwrap();
        let one = pb::RangeRequest {
            key: "value".into(),
            ..Default::default()
        };
        let mut request = txn(vec![range_op(one); 8]);
        request.compare.push(pb::Compare {
            key: all().key,
            range_end: all().range_end,
            target_union: Some(pb::compare::TargetUnion::Version(1)),
            ..Default::default()
        });
        let answer = client.txn(&request).await.unwrap();
        let read = read_of(&answer);
        assert_eq!(read.len(), 8);
        assert!(read.iter().all(|range| range.kvs[0].value == value));
        wait_for(target.addr(), "stoa_heavy_reads", |now| now == 0.0);
    });
}
