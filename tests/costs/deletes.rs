//! Deletes that take many turns are still one revision, in etcd's order.

use std::time::Duration;

use futures::future::join;
use pb::request_op::Request;
use prost::Message;
use server::rpc::Method;
use testkit::client::pb;

use crate::cluster::Cluster;

const KEYS: usize = 3000;

fn put(key: &'static str) -> Request {
    Request::RequestPut(pb::PutRequest {
        key: key.into(),
        ..Default::default()
    })
}

fn delete(key: &'static str, end: &'static str) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        prev_kv: false,
    })
}

fn count() -> Request {
    Request::RequestRange(pb::RangeRequest {
        key: "k/".into(),
        range_end: "k0".into(),
        count_only: true,
        ..Default::default()
    })
}

fn txn<const N: usize>(ops: [Request; N]) -> pb::TxnRequest {
    let success = ops.map(|it| pb::RequestOp { request: Some(it) }).into();
    pb::TxnRequest {
        success,
        ..Default::default()
    }
}

/// The revision of a response, and the counts of its ranges and deletes.
fn counts(response: Result<bytes::Bytes, String>) -> (i64, Vec<i64>) {
    use pb::response_op::Response;
    let response = pb::TxnResponse::decode(response.unwrap()).unwrap();
    let counts = response
        .responses
        .into_iter()
        .filter_map(|it| match it.response? {
            Response::ResponseRange(range) => Some(range.count),
            Response::ResponseDeleteRange(delete) => Some(delete.deleted),
            _ => None,
        });
    (response.header.unwrap().revision, counts.collect())
}

fn filled() -> Cluster {
    let cluster = Cluster::new(Duration::from_millis(1), true);
    cluster.fill(KEYS);
    cluster
}

#[test]
fn large_deletes_keep_their_places_among_the_events_of_a_transaction() {
    let cluster = filled();
    let mut client = cluster.connect(cluster.follower(), 1);
    let watched = cluster.run(async move {
        let ops = [
            put("z"),
            delete("k/8", "k0"),
            put("y"),
            delete("k/", "k/8"),
            put("x"),
        ];
        let (start_revision, _) = counts(client.ask(Method::KvTxn, txn(ops)).await);
        let create = pb::WatchCreateRequest {
            key: "a".into(),
            range_end: "\0".into(),
            start_revision,
            ..Default::default()
        };
        let request_union = Some(pb::watch_request::RequestUnion::CreateRequest(create));
        client.events = KEYS + 3;
        client
            .ask(Method::Watch, pb::WatchRequest { request_union })
            .await
    });
    let events = pb::WatchResponse::decode(watched.unwrap()).unwrap().events;
    let keys = Vec::from_iter(events.into_iter().map(|it| it.kv.unwrap().key));
    let op = |key: &[u8]| match key {
        b"z" => 0,
        b"y" => 2,
        b"x" => 4,
        _ if key >= b"k/8".as_slice() => 1,
        _ => 3,
    };
    assert_eq!(keys.len(), KEYS + 3);
    assert!(keys.is_sorted_by_key(|key| (op(key), key)));
}

#[test]
fn other_operations_see_all_of_a_large_delete() {
    let all = KEYS as i64;
    for (first, expected) in [
        (txn([count(), delete("k/", "k0")]), [all, all]),
        (txn([delete("k/", "k0"), count()]), [all, 0]),
        (txn([delete("k/", "k0"), delete("k/", "k/8")]), [all, 0]),
    ] {
        let cluster = filled();
        let client = cluster.connect(cluster.leader(), 1);
        cluster.run(async move {
            let next = client.ask(Method::KvTxn, txn([count(), put("a")]));
            let (first, next) = join(client.ask(Method::KvTxn, first), next).await;
            let (first, next) = (counts(first), counts(next));
            assert_eq!(first.1, expected);
            assert_eq!(next.1, [if next.0 > first.0 { 0 } else { all }]);
        });
    }
}
