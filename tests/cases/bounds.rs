//! Large reads and contended locks use bounded resources and do not starve other clients.
#![allow(clippy::unwrap_used)]

mod changes;

use std::net::SocketAddr;

use bytes::Bytes;
use proto::v3lockpb as lo;
use testkit::client::{Client, Status, create, pair, pb, progress, put_op, range_op, run, txn};
use testkit::limit::WAIT_TIMEOUT;
use testkit::page::samples;
use testkit::target::{Kind, Target};
use testkit::wait;

/// Polls a metric until `holds` is true. Cores publish their counters within half a second.
fn wait_for(addr: SocketAddr, name: &str, holds: impl Fn(f64) -> bool) -> f64 {
    wait::until(|| {
        let value = samples(addr)[name];
        wait::check(holds(value), format!("{name} stays at {value}")).map(|()| value)
    })
}

async fn fill(client: &Client, keys: usize) {
    let numbers: Vec<usize> = (0..keys).collect();
    for some in numbers.chunks(100) {
        let put = |n: &usize| put_op(pair(format!("k{:06}", n * 7919 % keys), format!("{n}")));
        let txn = txn(some.iter().map(put).collect());
        client.txn(&txn).await.unwrap();
    }
}

fn all() -> pb::RangeRequest {
    pb::RangeRequest {
        key: Bytes::from_static(b"k"),
        range_end: Bytes::from_static(b"l"),
        ..Default::default()
    }
}

#[test]
#[ignore = "tests/run release"]
fn heavy_reads_are_limited_and_do_not_block_others() {
    const KEYS: usize = 12_000;
    const READS: usize = 48;
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        fill(&client, KEYS).await;
        let revision = client
            .put_pair("other", "1")
            .await
            .unwrap()
            .header
            .unwrap()
            .revision;
        // Sorted reads with and without a limit, and filtered reads.
        let mut reads = Vec::new();
        for n in 0..READS {
            let client = Client::connect(target.addr()).await.unwrap();
            let mut request = all();
            match n % 4 {
                0 => request.sort_order = 2,
                1 => (request.sort_order, request.sort_target, request.limit) = (2, 3, 3000),
                2 => (request.min_mod_revision, request.keys_only) = (1, true),
                _ => (request.sort_order, request.sort_target) = (1, 4),
            }
            reads.push(tokio::spawn(async move {
                let answer = client.range(&request).await?;
                let hash = client.hash_kv(&pb::HashKvRequest::default()).await?;
                Ok::<_, Status>((request, answer, hash.hash))
            }));
        }
        let mut gets = 0;
        while reads.iter().any(|read| !read.is_finished()) {
            let found = client.get("other", "").await.unwrap();
            assert_eq!(found.kvs.len(), 1);
            gets += 1;
        }
        assert!(gets > 0, "others wait for reads of much");
        let mut hashes = Vec::new();
        for read in reads {
            let (request, answer, hash) = read.await.unwrap().unwrap();
            check(&request, &answer, KEYS, revision);
            hashes.push(hash);
        }
        assert!(hashes.iter().all(|hash| *hash == hashes[0]));
        let most = wait_for(target.addr(), "stoa_heavy_reads_most", |most| most > 0.0);
        let cores = std::thread::available_parallelism().unwrap().get();
        assert!(most <= cores.max(4) as f64, "{most} at once");
        wait_for(target.addr(), "stoa_heavy_reads", |now| now == 0.0);
    });
}

/// Each load of pages yields less than the limit of a light read, but together they exceed it.
#[test]
#[ignore = "tests/run system"]
fn a_large_read_from_the_disk_needs_a_permit() {
    const KEYS: usize = 400;
    let mut target = Target::start(Kind::Stoa(1), &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for n in 0..KEYS {
            client
                .put_pair(format!("k{n:03}"), vec![b'v'; 40_000])
                .await
                .unwrap();
        }
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
    });
    target.stop().unwrap();
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        assert_eq!(client.range(&all()).await.unwrap().kvs.len(), KEYS);
    });
    assert_eq!(samples(target.addr())["stoa_heavy_reads_most"], 1.0);
}

fn check(request: &pb::RangeRequest, answer: &pb::RangeResponse, keys: usize, revision: i64) {
    assert_eq!(answer.count, keys as i64);
    assert_eq!(answer.header.as_ref().unwrap().revision, revision);
    let wanted = if request.limit > 0 {
        request.limit as usize
    } else {
        keys
    };
    assert_eq!((answer.kvs.len(), answer.more), (wanted, wanted < keys));
    let in_order = match (request.sort_order, request.sort_target) {
        (2, 0) => answer.kvs.is_sorted_by(|a, b| a.key > b.key),
        (2, 3) => answer
            .kvs
            .is_sorted_by(|a, b| a.mod_revision >= b.mod_revision),
        (1, 4) => answer
            .kvs
            .is_sorted_by(|a, b| (&a.value, &a.key) < (&b.value, &b.key)),
        _ => answer.kvs.is_sorted_by(|a, b| a.key < b.key),
    };
    assert!(in_order, "{request:?}");
}

/// Sends requests on a watch stream without reading, then checks that all get responses.
#[test]
#[ignore = "tests/run system"]
fn unread_watch_stream_resumes_when_read() {
    // The client library closes the connection after thousands of consecutive small responses.
    const ASKED: usize = 200;
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    run(async {
        let windows = testkit::client::Windows {
            stream: 65_535,
            connection: 65_535,
        };
        let slow = Client::connect_with(target.addr(), windows).await.unwrap();
        let client = Client::connect(target.addr()).await.unwrap();
        let (mut requests, mut responses) = slow.watch().await.unwrap();
        let watch = |watch_id| pb::WatchCreateRequest {
            key: all().key,
            range_end: all().range_end,
            watch_id,
            ..Default::default()
        };
        requests.send(&create(watch(1))).unwrap();
        let made = responses.next_within(WAIT_TIMEOUT).await.unwrap().unwrap();
        assert!(made.created);
        let value = vec![b'v'; 64 << 10];
        for n in 0..64 {
            client
                .put_pair(format!("k{n}"), value.clone())
                .await
                .unwrap();
        }
        for _ in 0..ASKED {
            requests.send(&progress()).unwrap();
        }
        requests.send(&create(watch(2))).unwrap();
        // Other clients are served, and the stalled stream's responses do not pile up.
        assert_eq!(client.get("k1", "").await.unwrap().kvs.len(), 1);
        let mut events = 0;
        loop {
            let response = responses
                .next_within(WAIT_TIMEOUT)
                .await
                .unwrap()
                .expect("no silence");
            events += response.events.len();
            if response.created {
                assert_eq!(response.watch_id, 2);
                break;
            }
        }
        assert_eq!(events, 64);
    });
}

/// A read-only transaction takes one permit for all its reads.
#[test]
#[ignore = "tests/run system"]
fn read_only_txn_of_heavy_reads_completes() {
    const KEYS: usize = 6000;
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        fill(&client, KEYS).await;
        let newest = pb::RangeRequest {
            sort_order: 2,
            sort_target: 3,
            limit: 1,
            ..all()
        };
        let compare = pb::Compare {
            key: all().key,
            range_end: all().range_end,
            target: 0,
            result: 0,
            target_union: Some(pb::compare::TargetUnion::Version(1)),
        };
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![range_op(all()), range_op(newest)],
            ..Default::default()
        };
        let answer = client.txn(&txn).await.unwrap();
        assert!(answer.succeeded);
        let counts: Vec<(usize, i64)> = answer
            .responses
            .iter()
            .map(|response| match &response.response {
                Some(pb::response_op::Response::ResponseRange(range)) => {
                    (range.kvs.len(), range.count)
                }
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(counts, [(KEYS, KEYS as i64), (1, KEYS as i64)]);
    });
}

#[test]
#[ignore = "tests/run system"]
fn lock_waiters_share_one_watch() {
    const WAITERS: usize = 200;
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let addr = target.addr();
    run(async {
        let client = Client::connect(addr).await.unwrap();
        let mut waiting = Vec::new();
        for n in 0..WAITERS {
            let id = 1000 + n as i64;
            let lease = pb::LeaseGrantRequest { id, ttl: 600 };
            client.lease_grant(&lease).await.unwrap();
        }
        let before = samples(addr)["etcd_mvcc_range_total"];
        for n in 0..WAITERS {
            let (client, lease) = (client.clone().with_timeout(WAIT_TIMEOUT), 1000 + n as i64);
            waiting.push(tokio::spawn(async move {
                let name = Bytes::from_static(b"door");
                let lock = lo::LockRequest { name, lease };
                let held: lo::LockResponse = client.unary("/v3lockpb.Lock/Lock", &lock).await?;
                let unlock = lo::UnlockRequest { key: held.key };
                let gone: lo::UnlockResponse =
                    client.unary("/v3lockpb.Lock/Unlock", &unlock).await?;
                Ok::<_, Status>((held.header.unwrap().revision, gone.header.unwrap().revision))
            }));
        }
        let mut turns = Vec::new();
        for turn in waiting {
            turns.push(turn.await.unwrap().unwrap());
        }
        // Mutual exclusion: each acquired the lock at or after the revision of the previous
        // release.
        turns.sort_unstable();
        assert!(
            turns.is_sorted_by(|a, b| a.1 <= b.0),
            "two held it at once: {turns:?}"
        );
        let after = wait_for(addr, "etcd_mvcc_range_total", |now| now > before) - before;
        assert!(
            after <= (WAITERS + 40) as f64,
            "{after} reads for {WAITERS} turns"
        );
        wait_for(addr, "etcd_debugging_mvcc_watcher_total", |watchers| {
            watchers == 0.0
        });
    });
}

/// As in etcd, responses are limited to 2 GiB. The node survives the request.
#[test]
#[ignore = "tests/run system"]
fn response_over_2_gib_is_rejected() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for n in 0..36 {
            let value = vec![b'v'; 1 << 20];
            client.put_pair(format!("k{n:02}"), value).await.unwrap();
        }
        let reads: Vec<pb::RequestOp> = vec![range_op(all()); 60];
        let txn = txn(reads);
        let refused = client.txn(&txn).await.unwrap_err();
        let text = "grpc: trying to send message larger than max (";
        assert_eq!(refused.code, 8, "{refused}");
        assert!(refused.message.starts_with(text), "{refused}");
        assert!(refused.message.ends_with(" vs. 2147483647)"), "{refused}");
        client.put_pair("k", "others are served").await.unwrap();
    });
}

#[test]
#[ignore = "tests/run system"]
fn a_waiter_that_gives_up_after_its_lease_has_ended_leaves_no_watch() {
    const WATCHERS: &str = "etcd_debugging_mvcc_watcher_total";
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr())
            .await
            .unwrap()
            .with_timeout(WAIT_TIMEOUT);
        let lock = async |client: Client, lease| {
            client
                .lease_grant(&pb::LeaseGrantRequest {
                    id: lease,
                    ttl: 600,
                })
                .await?;
            let lock = lo::LockRequest {
                name: "door".into(),
                lease,
            };
            client
                .unary::<_, lo::LockResponse>("/v3lockpb.Lock/Lock", &lock)
                .await
        };
        let addr = target.addr();
        let watchers =
            |count| tokio::task::spawn_blocking(move || wait_for(addr, WATCHERS, |it| it == count));
        lock(client.clone(), 1).await.unwrap();
        let waiter = tokio::spawn(lock(client.clone(), 2));
        watchers(1.0).await.unwrap();
        client
            .lease_revoke(&pb::LeaseRevokeRequest { id: 2 })
            .await
            .unwrap();
        waiter.abort();
        watchers(0.0).await.unwrap();
    });
}
