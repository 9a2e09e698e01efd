//! Requests far above etcd's default limit: values of tens of MiB, alone and in transactions,
//! through every storage path.
#![allow(clippy::unwrap_used)]

use bytes::Bytes;
use testkit::client::{Client, Windows, create, pb, put_op, run, txn};
use testkit::target::{Kind, Target};
use tests::snapshots;

const MIB: usize = 1 << 20;

/// The highest configurable request limit.
const ALLOWED: &[&str] = &["--max-request-bytes", "67108864"];

/// Generated cheaply, so that connections do not stall meanwhile. The block length is prime, so
/// reordered chunks are detected.
fn value(seed: usize, len: usize) -> Bytes {
    let block: Vec<u8> = (0..65_521)
        .map(|at| (at * 31 + at / 251 + seed) as u8)
        .collect();
    let mut value = block.repeat(len.div_ceil(block.len()));
    value.truncate(len);
    value.into()
}

fn put(key: &str, value: Bytes) -> pb::PutRequest {
    pb::PutRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        value,
        prev_kv: true,
        ..Default::default()
    }
}

async fn connect(target: &Target) -> Client {
    let windows = Windows {
        stream: 64 << 20,
        connection: 128 << 20,
    };
    Client::connect_with(target.addr(), windows).await.unwrap()
}

/// The expected final value of each key.
fn all() -> Vec<(String, Bytes)> {
    let mut all = vec![
        ("large/a".to_owned(), value(2, 60 * MIB)),
        ("large/b".to_owned(), value(3, 4 * MIB)),
    ];
    all.extend((0..39).map(|n| (format!("txn/{n:02}"), value(n, 3 * MIB / 2))));
    all
}

async fn write(target: &Target) {
    let client = connect(target).await;
    let first = value(1, 10 * MIB);
    client.put(&put("large/a", first.clone())).await.unwrap();
    let before = client
        .put(&put("large/a", value(2, 60 * MIB)))
        .await
        .unwrap();
    assert!(before.prev_kv.unwrap().value == first);
    let all = all();
    client.put(&put("large/b", all[1].1.clone())).await.unwrap();
    let op = |(key, value): &(String, Bytes)| put_op(put(key, value.clone()));
    let txn = txn(all[2..].iter().map(op).collect());
    let revision = client.txn(&txn).await.unwrap().header.unwrap().revision;
    assert_eq!(revision, 5);
    // An oversized request gets etcd's error and leaves the connection usable.
    let refused = client.put(&put("k", value(0, 64 * MIB))).await.unwrap_err();
    assert_eq!(
        (refused.code, &*refused.message),
        (3, "etcdserver: request is too large")
    );
    let refused = client.put(&put("k", value(0, 65 * MIB))).await.unwrap_err();
    assert_eq!(refused.code, 8, "{refused}");
}

async fn check(target: &Target) {
    let all = all();
    let client = connect(target).await;
    for (key, value) in all {
        let found = client.get(key.clone(), "").await.unwrap();
        assert!(found.kvs.len() == 1 && found.kvs[0].value == value, "{key}");
        assert_eq!(found.header.unwrap().revision, 5);
    }
    // Check the history, including previous values.
    let (mut requests, mut responses) = client.watch().await.unwrap();
    let watch = pb::WatchCreateRequest {
        key: Bytes::from_static(b"large/a"),
        start_revision: 2,
        prev_kv: true,
        ..Default::default()
    };
    requests.send(&create(watch)).unwrap();
    let mut events = Vec::new();
    while events.len() < 2 {
        events.extend(responses.next().await.unwrap().unwrap().events);
    }
    let kv = |event: &pb::Event| event.kv.clone().unwrap().value;
    assert!(kv(&events[0]) == value(1, 10 * MIB));
    assert!(kv(&events[1]) == value(2, 60 * MIB));
    assert!(events[1].prev_kv.clone().unwrap().value == value(1, 10 * MIB));
}

async fn hash(target: &Target) -> u32 {
    let request = pb::HashKvRequest::default();
    connect(target).await.hash_kv(&request).await.unwrap().hash
}

fn large(shards: u16) {
    let mut target = Target::start(Kind::Stoa(shards), ALLOWED).unwrap();
    run(write(&target));
    run(check(&target));
    // The values are recovered from the log.
    target.kill();
    target.restart().unwrap();
    run(check(&target));
    let hashed = run(hash(&target));
    // They are also read back from pages.
    run(async {
        let client = connect(&target).await;
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
    });
    target.stop().unwrap();
    target.restart().unwrap();
    run(check(&target));
    assert_eq!(run(hash(&target)), hashed);
}

#[test]
#[ignore = "tests/run release"]
fn large_requests_survive_restart_on_one_shard() {
    large(1);
}

#[test]
#[ignore = "tests/run release"]
fn large_requests_survive_restart_on_several_shards() {
    large(3);
}

/// A live watcher receives large values as they are put.
#[test]
#[ignore = "tests/run system"]
fn watchers_receive_large_values() {
    let target = Target::start(Kind::Stoa(2), ALLOWED).unwrap();
    run(async {
        let client = connect(&target).await;
        let (mut requests, mut responses) = client.watch().await.unwrap();
        let watch = pb::WatchCreateRequest {
            key: Bytes::from_static(b"large"),
            ..Default::default()
        };
        requests.send(&create(watch)).unwrap();
        assert!(responses.next().await.unwrap().unwrap().created);
        for len in [20 * MIB, 3, 40 * MIB] {
            client.put(&put("large", value(7, len))).await.unwrap();
            let told = responses.next().await.unwrap().unwrap();
            assert!(told.events[0].kv.clone().unwrap().value == value(7, len));
        }
    });
}

/// A snapshot with large values is restored with the same hash.
#[test]
#[ignore = "tests/run release"]
fn snapshots_carry_large_values() {
    let [etcdctl, ..] = snapshots::tools("3.7");
    let target = Target::start(Kind::Stoa(2), ALLOWED).unwrap();
    run(write(&target));
    let file = target.home().join("large.db");
    snapshots::said(snapshots::save_command(&target, &etcdctl, &file)).unwrap();
    let hashed = run(hash(&target));
    let stoa = testkit::node::stoa().unwrap();
    let mut restored = Target::prepare(Kind::Stoa(2), ALLOWED).unwrap();
    let restore = snapshots::restore_command(&restored, &stoa, &file, &["--shards", "2"]);
    snapshots::said(restore).unwrap();
    restored.restart().unwrap();
    assert_eq!(run(hash(&restored)), hashed);
    run(async {
        let client = connect(&restored).await;
        for (key, value) in all() {
            let found = client.get(key.clone(), "").await.unwrap();
            assert!(found.kvs[0].value == value, "{key}");
        }
    });
}
