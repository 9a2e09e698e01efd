//! Transactions whose result depends on the order of etcd's checks, on one and several shards. The
//! expected results are hard-coded, so no etcd is needed.
#![allow(clippy::unwrap_used)]

use testkit::client::{self, Client, Status, create, delete_op, pb, put_op, range_op, run, txn_op};
use testkit::target::{Kind, Target};

const LEASE: &str = "etcdserver: requested lease not found";
const KEY: &str = "etcdserver: key not found";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";

/// Runs `body` against nodes of 1, 2 and 5 shards.
fn on_all(body: impl AsyncFn(Client)) {
    for shards in [1, 2, 5] {
        let target = Target::start(Kind::Stoa(shards), &[]).unwrap();
        run(async { body(Client::connect(target.addr()).await.unwrap()).await });
    }
}

fn put(key: &str, lease: i64, ignore_value: bool) -> pb::RequestOp {
    put_op(pb::PutRequest {
        key: key.to_owned().into(),
        lease,
        ignore_value,
        ..Default::default()
    })
}

fn range(key: &str, revision: i64) -> pb::RequestOp {
    range_op(pb::RangeRequest {
        key: key.to_owned().into(),
        revision,
        ..Default::default()
    })
}

fn delete(key: &str, range_end: &str) -> pb::RequestOp {
    delete_op(pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: range_end.to_owned().into(),
        ..Default::default()
    })
}

/// A nested transaction without compares, so `failure` never runs.
fn inside(success: Vec<pb::RequestOp>, failure: Vec<pb::RequestOp>) -> pb::RequestOp {
    txn_op(pb::TxnRequest {
        success,
        failure,
        ..Default::default()
    })
}

async fn txn(on: &Client, success: Vec<pb::RequestOp>) -> Result<pb::TxnResponse, Status> {
    on.txn(&client::txn(success)).await
}

/// Since 3.6 etcd checks the operations in their order, since 3.7 a put's lease before its key.
#[test]
fn first_failing_op_determines_error() {
    on_all(async |client| {
        let mut revision = 0;
        for _ in 0..3 {
            let written = txn(&client, vec![put("present", 0, false)]).await.unwrap();
            revision = written.header.unwrap().revision;
        }
        client.compact_at(revision, false).await.unwrap();
        let no_lease = |key| put(key, 99, false);
        let no_key = |key| put(key, 0, true);
        // Vary the keys so that they land on different shards.
        for (one, other) in [("a", "b"), ("b", "a"), ("c", "d"), ("e", "a"), ("d", "e")] {
            let cases = [
                (vec![range(one, 1000), no_lease(other)], FUTURE),
                (vec![no_lease(other), range(one, 1000)], LEASE),
                (vec![range(one, 1), no_key(other)], COMPACTED),
                (vec![no_key(other), range(one, 1)], KEY),
                (
                    vec![range(one, 1), range(other, 1000), put(one, 0, false)],
                    COMPACTED,
                ),
                (vec![no_key(one), no_lease(other)], KEY),
                (vec![no_lease(one), no_key(other)], LEASE),
                (vec![put(one, 99, true), put(other, 0, false)], LEASE),
                (
                    vec![inside(vec![range(one, 1000)], vec![]), no_lease(other)],
                    FUTURE,
                ),
                (
                    vec![inside(vec![], vec![no_lease(one)]), no_key(other)],
                    KEY,
                ),
            ];
            for (ops, reason) in cases {
                let status = txn(&client, ops.clone()).await.unwrap_err();
                assert_eq!(status.message, reason, "{ops:?}");
            }
        }
    });
}

/// etcd's duplicate-key check treats a range whose end is not above its start as empty, even though
/// deleting `[b, \0)` removes everything from `b` on.
#[test]
fn put_does_not_conflict_with_empty_delete_range() {
    on_all(async |client| {
        for end in ["\0", "a", "b"] {
            let both = vec![delete("b", end), put("b", 0, false), put("c", 0, false)];
            let done = txn(&client, both).await.unwrap();
            assert_eq!(done.responses.len(), 3, "{end:?}");
            let twice = vec![delete("b", "c"), put("b", 0, false)];
            let status = txn(&client, twice).await.unwrap_err();
            assert_eq!(
                status.message,
                "etcdserver: duplicate key given in txn request"
            );
        }
    });
}

/// Validation passes because the key exists before the transaction; etcd then panics at the put.
#[test]
fn ignore_value_put_after_delete_fails_atomically() {
    on_all(async |client| {
        let written = txn(&client, vec![put("b", 0, false)]).await.unwrap();
        let ops = vec![put("a", 0, false), delete("b", "\0"), put("b", 0, true)];
        let status = txn(&client, ops).await.unwrap_err();
        assert_eq!(status.message, KEY);
        let read = txn(&client, vec![range("a", 0), range("b", 0)]).await;
        let read = read.unwrap();
        let revision = |answer: &pb::TxnResponse| answer.header.map(|header| header.revision);
        assert_eq!(revision(&read), revision(&written));
    });
}

/// The events of a revision as a watcher with `prev_kv` gets them.
async fn told(client: &Client, revision: i64, start_revision: i64) -> Vec<pb::Event> {
    let (mut requests, mut responses) = client.watch().await.unwrap();
    let ask = pb::WatchCreateRequest {
        key: "b".into(),
        range_end: "\0".into(),
        start_revision,
        prev_kv: true,
        ..Default::default()
    };
    requests.send(&create(ask)).unwrap();
    if start_revision > revision {
        let response = responses.next().await.unwrap().unwrap();
        assert!(response.created, "{response:?}");
        let again = vec![delete("b", "\0"), put("b", 0, false)];
        txn(client, again).await.unwrap();
    }
    loop {
        let response = responses.next().await.unwrap().unwrap();
        if !response.events.is_empty() {
            return response.events;
        }
    }
}

/// If a transaction deletes a key and recreates it, the delete event has `prev_kv` and the put
/// event does not.
#[test]
fn key_recreated_in_txn_has_no_prev_kv() {
    on_all(async |client| {
        txn(&client, vec![put("b", 0, false)]).await.unwrap();
        let both = vec![delete("b", "\0"), put("b", 0, false)];
        let done = txn(&client, both).await.unwrap();
        let revision = done.header.unwrap().revision;
        for start_revision in [revision, revision + 1] {
            let events = told(&client, revision, start_revision).await;
            let former: Vec<_> = events.iter().map(|e| e.prev_kv.is_some()).collect();
            assert_eq!(former, [true, false], "from {start_revision}: {events:?}");
        }
    });
}

/// Regression test: each range's claim was compared with all others, until the watchdog ended the
/// member.
#[test]
fn tens_of_thousands_of_nested_deletes_leave_the_member_running() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let mut prefixes = (0..).map(|n| delete(&format!("p{n:05}-"), &format!("p{n:05}.")));
    let mut inner = || inside(prefixes.by_ref().take(36).collect(), vec![]);
    let mut middle = || inside((0..36).map(|_| inner()).collect(), vec![]);
    let deletes = (0..36).map(|_| middle()).collect();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let puts = ["p00007-gone", "p00007_kept", "p46655-gone"].map(|key| put(key, 0, false));
        txn(&client, puts.into()).await.unwrap();
        txn(&client, deletes).await.unwrap();
        let all = pb::RangeRequest {
            key: "p".into(),
            range_end: "q".into(),
            ..Default::default()
        };
        let left = client.range(&all).await.unwrap().kvs;
        assert_eq!(
            Vec::from_iter(left.iter().map(|kv| &kv.key)),
            ["p00007_kept"]
        );
    });
}
