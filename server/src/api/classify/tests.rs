//! Tests of what requests may return.
#![allow(clippy::unwrap_used)]

use prost::Message;
use proto::etcdserverpb as pb;
use proto::etcdserverpb::request_op::Request;

use super::{Txn, kind};
use crate::admission::Returns;
use crate::grpc::Method;

/// What the call returns if it also writes.
fn returns(method: Method, message: &[u8]) -> Returns {
    let empty_put = [0x12, 2, 0x12, 0];
    let writes = &empty_put[..usize::from(method == Method::KvTxn) * empty_put.len()];
    kind(method, &[writes, message].concat()).returns
}

fn is_read_only(method: Method, message: &[u8]) -> bool {
    kind(method, message).is_read
}

fn is_plain_txn(message: &[u8], ops_max: usize) -> bool {
    let txn = Txn::of(message);
    !txn.is_unusual && txn.ops_needed <= ops_max
}

fn range(key: &str, end: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        ..Default::default()
    }
}

fn returned_by_range(request: &pb::RangeRequest) -> Returns {
    super::range(&request.encode_to_vec())
}

#[test]
fn what_a_range_returns_depends_on_span_and_count_only() {
    assert_eq!(returned_by_range(&range("a", "")), Returns::Values);
    assert_eq!(returned_by_range(&range("a", "b")), Returns::Ranges);
    assert_eq!(returned_by_range(&range("a", "\0")), Returns::Ranges);
    let mut first = range("a", "b");
    first.limit = 1;
    assert_eq!(returned_by_range(&first), Returns::Values);
    let mut count = range("a", "b");
    count.count_only = true;
    assert_eq!(returned_by_range(&count), Returns::Nothing);
    let mut keys = range("a", "b");
    keys.keys_only = true;
    assert_eq!(returned_by_range(&keys), Returns::Ranges);
}

#[test]
fn what_a_write_returns_depends_on_prev_kv() {
    let mut put = pb::PutRequest {
        key: "a".into(),
        value: vec![1; 300].into(),
        ..Default::default()
    };
    let returned = |put: &pb::PutRequest| returns(Method::KvPut, &put.encode_to_vec());
    assert_eq!(returned(&put), Returns::Nothing);
    put.prev_kv = true;
    assert_eq!(returned(&put), Returns::Values);
    let mut delete = pb::DeleteRangeRequest {
        key: "a".into(),
        range_end: "b".into(),
        prev_kv: false,
    };
    let returned = |delete: &_| {
        returns(
            Method::KvDeleteRange,
            &pb::DeleteRangeRequest::encode_to_vec(delete),
        )
    };
    assert_eq!(returned(&delete), Returns::Nothing);
    delete.prev_kv = true;
    assert_eq!(returned(&delete), Returns::Ranges);
    delete.range_end = "".into();
    assert_eq!(returned(&delete), Returns::Values);
}

fn txn(ops: impl IntoIterator<Item = Request>) -> pb::TxnRequest {
    let op = |request| pb::RequestOp {
        request: Some(request),
    };
    pb::TxnRequest {
        failure: ops.into_iter().map(op).collect(),
        ..Default::default()
    }
}

fn returned_by_txn(request: &pb::TxnRequest) -> Returns {
    returns(Method::KvTxn, &request.encode_to_vec())
}

#[test]
fn txn_returns_as_much_as_its_largest_op() {
    let one = Request::RequestRange(range("a", ""));
    let all = Request::RequestRange(range("a", "b"));
    assert_eq!(returned_by_txn(&txn([])), Returns::Nothing);
    assert_eq!(returned_by_txn(&txn([one.clone()])), Returns::Values);
    assert_eq!(
        returned_by_txn(&txn([one.clone(), all.clone()])),
        Returns::Ranges
    );
    assert_eq!(
        returned_by_txn(&txn(vec![one.clone(); 100])),
        Returns::Ranges
    );
    let nested = txn([Request::RequestTxn(txn([all]))]);
    assert_eq!(returned_by_txn(&nested), Returns::Ranges);
    let mut compares = txn([one]);
    compares.compare = vec![pb::Compare {
        key: "a".into(),
        range_end: "b".into(),
        ..Default::default()
    }];
    assert_eq!(returned_by_txn(&compares), Returns::Ranges);
}

#[test]
fn undecodable_request_is_not_large() {
    for junk in [&[0xff_u8; 20][..], &[0x12, 0x7f, 1], &[0x0f], &[]] {
        assert_ne!(super::range(junk), Returns::Ranges);
        assert_eq!(returns(Method::KvTxn, junk), Returns::Nothing);
    }
}

/// The decoder accepts all of these encodings, so none may hide a large read from the estimate.
#[test]
fn unusual_encodings_do_not_hide_a_large_read() {
    let unknown_group = [0x7b, 0x7c];
    let all = range("a", "b").encode_to_vec();
    let hidden = [&unknown_group[..], &all].concat();
    assert_eq!(pb::RangeRequest::decode(&hidden[..]), Ok(range("a", "b")));
    assert_eq!(super::range(&hidden), Returns::Ranges);

    let field = |tag: u8, body: &[u8]| [&[tag, body.len() as u8][..], body].concat();
    let (unknown_field, merged_empty_range) = ([0x78, 1], [0x0a, 0]);
    for suffix in [unknown_group, unknown_field, merged_empty_range] {
        let hidden = field(0x1a, &[&field(0x0a, &all)[..], &suffix].concat());
        let plain = txn([Request::RequestRange(range("a", "b"))]);
        assert_eq!(pb::TxnRequest::decode(&hidden[..]), Ok(plain));
        assert_eq!(
            returns(Method::KvTxn, &hidden),
            Returns::Ranges,
            "{suffix:x?}"
        );
    }
}

#[test]
fn nesting_does_not_hide_many_values() {
    let few = Request::RequestTxn(txn(vec![Request::RequestRange(range("a", "")); 4]));
    assert_eq!(returned_by_txn(&txn([few.clone()])), Returns::Values);
    assert_eq!(returned_by_txn(&txn(vec![few; 4])), Returns::Ranges);
}

#[test]
fn nested_operations_weigh_as_much_as_others() {
    let puts = txn(vec![Request::RequestPut(pb::PutRequest::default()); 102]);
    let nested = txn([Request::RequestTxn(puts)]).encode_to_vec();
    assert_eq!(kind(Method::KvTxn, &nested).write_operations, Some(100));
}

#[test]
fn only_txn_of_ranges_is_read_only() {
    let read = Request::RequestRange(range("a", ""));
    let reads = txn([read.clone(), read.clone()]).encode_to_vec();
    assert!(is_read_only(Method::KvTxn, &reads));
    assert!(!is_read_only(Method::KvPut, &reads));
    let put = Request::RequestPut(pb::PutRequest::default());
    let delete = Request::RequestDeleteRange(pb::DeleteRangeRequest::default());
    for write in [Request::RequestTxn(txn([put.clone()])), put, delete] {
        let mixed = txn([read.clone(), write]).encode_to_vec();
        assert!(!is_read_only(Method::KvTxn, &mixed));
    }
    // One operation with a range and then a put decodes as the put.
    assert!(!is_read_only(Method::KvTxn, &[0x1a, 4, 0x0a, 0, 0x12, 0]));
}

#[test]
fn scan_of_a_plain_txn_agrees_with_its_decoding() {
    fn ops(txn: &pb::TxnRequest) -> impl Iterator<Item = &Option<Request>> {
        txn.success.iter().chain(&txn.failure).map(|op| &op.request)
    }
    fn needed(txn: &pb::TxnRequest) -> usize {
        let nested = ops(txn).map(|op| match op {
            Some(Request::RequestTxn(inner)) => needed(inner),
            _ => 0,
        });
        let longest = txn
            .compare
            .len()
            .max(txn.success.len())
            .max(txn.failure.len());
        longest + nested.max().unwrap_or(0)
    }
    let twice = |request| pb::TxnRequest {
        compare: vec![pb::Compare::default()],
        success: Vec::new(),
        failure: vec![
            pb::RequestOp {
                request: Some(request)
            };
            2
        ],
    };
    let flat = twice(Request::RequestRange(range("a", "b")));
    let nested = twice(Request::RequestTxn(flat.clone())).encode_to_vec();
    assert_eq!(
        [3, 4].map(|most| is_plain_txn(&nested, most)),
        [false, true]
    );
    testkit::mutate::feed(3, 10_000, &[&flat.encode_to_vec(), &nested], |bytes| {
        if let (true, Ok(txn)) = (is_plain_txn(bytes, 3), pb::TxnRequest::decode(bytes)) {
            let reads = ops(&txn).all(|op| matches!(op, Some(Request::RequestRange(_))));
            assert!(needed(&txn) <= 3, "{bytes:?}");
            assert_eq!(is_read_only(Method::KvTxn, bytes), reads, "{bytes:?}");
        }
    });
}
