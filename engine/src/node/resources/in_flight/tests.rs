//! In-flight requests are bounded in count and bytes, and each reservation is released once.
#![allow(clippy::unwrap_used)]

use super::{Load, LoadMax};
use crate::error::Error;
use crate::keys::KeyRange;
use crate::limits::{CORE_REQUEST_BYTES_MIN, NODE_REQUEST_BYTES};
use crate::node::cores::message::{GetInShard, Request, ShardRequest, size};
use crate::request::connection::ConnectionId;
use crate::request::origin::Warrant;
use crate::request::txn::plan::TxnPlan;
use crate::request::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Op, PutRequest, RangeRequest, TxnRequest,
};

/// Bytes that a shard request reserves.
fn of(request: impl Request<Erased = ShardRequest>) -> Option<usize> {
    Some(request.erase().reserved_bytes())
}

fn put(len: usize) -> PutRequest {
    PutRequest {
        key: "k".into(),
        value: vec![0; len].into(),
        ..PutRequest::default()
    }
}

#[test]
fn inflight_requests_are_bounded_by_count_and_bytes() {
    let load = Load::new(LoadMax {
        requests: 3,
        bytes: 4000,
    });
    let first = load.hold(of(put(1000))).unwrap();
    let second = load.hold(of(put(2000))).unwrap();
    let refused = load.hold(of(put(1000))).unwrap_err();
    assert_eq!(refused, Error::TooManyRequests);
    drop(first);
    let third = load.hold(of(put(1000))).unwrap();
    let fourth = load.hold(Some(0)).unwrap();
    assert_eq!(load.requests(), 3);
    assert!(load.hold(Some(0)).is_err(), "three are held");
    drop((second, third, fourth));
    assert_eq!(load.requests(), 0);
    let alone = load.hold(of(put(9000))).unwrap();
    assert!(load.hold(of(put(1))).is_err(), "it is let in alone");
    drop(alone);
}

#[test]
fn one_connection_cannot_take_all_slots_or_bytes() {
    for (requests, bytes) in [(100, usize::MAX), (usize::MAX, 100_000)] {
        let load = Load::new(LoadMax { requests, bytes });
        let hold = |connection| ConnectionId(connection).enter(|| load.hold(Some(1000)));
        let flood = Vec::from_iter(std::iter::from_fn(|| hold(1).ok()));
        assert!((87..95).contains(&flood.len()), "{}", flood.len());
        let refusal = hold(1).unwrap_err().to_string();
        assert_eq!(refusal, "etcdserver: too many requests");
        assert!(hold(2).is_ok());
        drop(flood);
        assert!(load.shares.borrow().is_empty());
    }
}

#[test]
fn txn_size_includes_all_branches() {
    let load = Load::new(LoadMax {
        requests: 9,
        bytes: 5000,
    });
    let txn = |len| TxnRequest {
        success: vec![Op::Put(put(1))],
        failure: vec![Op::Txn(Box::new(TxnRequest {
            failure: vec![Op::Put(put(len))],
            ..TxnRequest::default()
        }))],
        ..TxnRequest::default()
    };
    let held = load.hold(Some(txn_bytes(&txn(4000))));
    assert!(load.hold(Some(txn_bytes(&txn(800)))).is_err());
    drop(held);
    assert!(load.hold(Some(txn_bytes(&txn(800)))).is_ok());
}

/// Regression test: deletes with megabyte keys that waited for pages were bounded only by count.
#[test]
fn key_bytes_count_and_small_deletes_bypass_puts() {
    let load = Load::new(LoadMax {
        requests: 99,
        bytes: 10_000,
    });
    let range = |len| KeyRange::Span(vec![b'a'; len].into(), vec![b'b'; len].into());
    let delete = |len| DeleteRequest {
        range: range(len),
        prev_kv: false,
        warrant: Warrant::default(),
    };
    let compare = |len| Compare {
        range: range(len),
        result: CompareResult::Equal,
        target: CompareTarget::Version(0),
    };
    let txn = |success, compare| {
        let txn = TxnRequest {
            success,
            compare,
            ..TxnRequest::default()
        };
        Some(txn_bytes(&txn))
    };
    let deletes = |len| Op::Delete(delete(len));
    let reads = |len| Box::new(RangeRequest::all(range(len)));
    let asks = |len| {
        [
            Some(size::alone(&range(len))),
            txn(vec![deletes(len)], vec![]),
            txn(vec![Op::Range(*reads(len))], vec![]),
            txn(vec![], vec![compare(len)]),
            of(GetInShard {
                bytes_max: usize::MAX,
                request: *reads(len),
                at: 1,
            }),
        ]
    };
    let _waits = load.hold(of(put(8000))).unwrap();
    for (long, short) in asks(2000).into_iter().zip(asks(100)) {
        assert!(load.hold(long).is_err(), "{long:?}");
        assert!(load.hold(short).is_ok(), "{short:?}");
    }
    let _more = load.hold(of(put(1300))).unwrap();
    assert!(load.hold(of(put(1))).is_err());
    assert!(load.hold(Some(size::alone(&range(100)))).is_ok());
}

#[test]
fn per_core_limit_is_a_share_with_a_floor() {
    assert_eq!(LoadMax::of_core(2).bytes, NODE_REQUEST_BYTES / 2);
    assert_eq!(LoadMax::of_core(64).bytes, CORE_REQUEST_BYTES_MIN);
}

fn txn_bytes(txn: &TxnRequest) -> usize {
    TxnPlan::new(txn.clone(), 128, 1)
        .expect("it is valid")
        .bytes
}
