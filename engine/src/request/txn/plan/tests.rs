//! Validation errors have the same precedence as in etcd.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::request::origin::Warrant;
use crate::request::{CompareResult, DeleteRequest, PutRequest};

fn txn(request: &TxnRequest, ops_max: usize) -> Result<(), Error> {
    TxnPlan::new(request.clone(), ops_max, 4)
        .map(drop)
        .map_err(|it| it.error)
}

fn txn_cost(request: &TxnRequest) -> u64 {
    TxnPlan::new(request.clone(), 9, 4).unwrap().quota_bytes
}

fn put(key: &'static str) -> Op {
    Op::Put(PutRequest {
        key: key.into(),
        ..Default::default()
    })
}

fn success(success: Vec<Op>) -> TxnRequest {
    TxnRequest {
        success,
        ..Default::default()
    }
}

#[test]
fn op_count_is_checked_before_op_validity() {
    let bad = || Op::Refused(Error::EmptyKey);
    let many = success(vec![bad(), put("a"), put("b")]);
    assert_eq!(txn(&many, 2), Err(Error::TooManyOps));
    assert_eq!(txn(&many, 3), Err(Error::EmptyKey));
    // The nested transaction's limit is reduced by the longest outer list.
    let inner = Op::Txn(Box::new(success(vec![put("c"), put("d")])));
    let nested = success(vec![inner, put("a"), bad()]);
    assert_eq!(txn(&nested, 4), Err(Error::TooManyOps));
    assert_eq!(txn(&nested, 5), Err(Error::EmptyKey));
}

#[test]
fn op_validity_is_checked_before_duplicate_keys() {
    let twice = success(vec![
        put("a"),
        put("a"),
        Op::Refused(Error::InvalidSortOption),
    ]);
    assert_eq!(txn(&twice, 9), Err(Error::InvalidSortOption));
    assert_eq!(
        txn(&success(vec![put("a"), put("a")]), 9),
        Err(Error::DuplicateKey)
    );
}

#[test]
fn txn_cost_is_that_of_costlier_branch() {
    let txn = TxnRequest {
        success: vec![put("a"), put("b")],
        failure: vec![put("longer than the others together")],
        ..Default::default()
    };
    assert_eq!(txn_cost(&txn), 2 * (256 + 1));
    let inside = success(vec![Op::Txn(Box::new(txn))]);
    assert_eq!(txn_cost(&inside), 2 * (256 + 1));
}

fn delete(key: &'static str, end: &'static str) -> Op {
    let range = KeyRange::from_wire(key.into(), end.into());
    let request = DeleteRequest {
        range,
        prev_kv: false,
        warrant: Warrant::default(),
    };
    Op::Delete(request)
}

#[test]
fn duplicate_keys_across_nested_txns() {
    let child = |then: Vec<Op>, or: Vec<Op>| {
        Op::Txn(Box::new(TxnRequest {
            success: then,
            failure: or,
            ..Default::default()
        }))
    };
    let apart = child(vec![delete("a", "c")], vec![put("b")]);
    assert_eq!(txn(&success(vec![apart.clone()]), 9), Ok(()));
    let met = Err(Error::DuplicateKey);
    assert_eq!(txn(&success(vec![apart.clone(), put("b")]), 9), met);
    let next = child(vec![put("b")], Vec::new());
    assert_eq!(txn(&success(vec![apart, next.clone()]), 9), met);
    assert_eq!(txn(&success(vec![delete("a", "c"), next]), 9), met);
    let several = child(vec![put("a"), put("c")], vec![put("e")]);
    for (key, end, hits) in [
        ("b", "c", false),
        ("b", "d", true),
        ("d", "", false),
        ("e", "", true),
    ] {
        let all = success(vec![delete(key, end), several.clone()]);
        assert_eq!(txn(&all, 9) == met, hits, "{key} {end}");
    }
}

#[test]
fn put_conflicts_with_overlapping_delete() {
    let met = Err(Error::DuplicateKey);
    for (end, key) in [("", "b"), ("d", "b"), ("d", "c")] {
        assert_eq!(txn(&success(vec![delete("b", end), put(key)]), 9), met);
    }
    for (end, key) in [("", "c"), ("d", "d"), ("d", "a")] {
        assert_eq!(txn(&success(vec![delete("b", end), put(key)]), 9), Ok(()));
    }
}

/// etcd compares range bounds bytewise, so a range with `end <= start` is empty. That includes an
/// open-ended delete, whose end is a zero byte.
#[test]
fn empty_delete_range_conflicts_with_nothing() {
    let child = |ops| {
        Op::Txn(Box::new(TxnRequest {
            failure: ops,
            ..Default::default()
        }))
    };
    for end in ["\0", "a", "b"] {
        for key in ["a", "b", "c"] {
            let beside = success(vec![delete("b", end), put(key)]);
            let inside = success(vec![child(vec![delete("b", end)]), put(key)]);
            let around = success(vec![child(vec![put(key)]), delete("b", end)]);
            for all in [beside, inside, around] {
                assert_eq!(txn(&all, 9), Ok(()), "{end:?} {key}");
            }
        }
    }
}

#[test]
fn only_one_put_under_one_compare_of_its_numbers_is_a_swap() {
    let compare = |range, target| Compare {
        range,
        result: CompareResult::Equal,
        target,
    };
    let on = |key: &'static str| compare(KeyRange::One(key.into()), CompareTarget::Mod(5));
    let of = |compare, success| TxnRequest {
        compare,
        success,
        failure: vec![put("k")],
    };
    let is_swap = |txn| TxnPlan::new(txn, 9, 4).unwrap().as_swap().is_some();
    assert!(is_swap(of(vec![on("k")], vec![put("k")])));
    let (span, value) = (KeyRange::From("k".into()), CompareTarget::Value("v".into()));
    let tells = PutRequest {
        key: "k".into(),
        prev_kv: true,
        ..Default::default()
    };
    let nested = |txn| Op::Txn(Box::new(txn));
    for other in [
        of(vec![on("k")], vec![]),
        of(vec![on("other")], vec![put("k")]),
        of(vec![on("k"), on("k")], vec![put("k")]),
        of(vec![on("k")], vec![put("k"), put("other")]),
        of(vec![on("k")], vec![Op::Put(tells)]),
        of(vec![on("k")], vec![nested(success(vec![put("k")]))]),
        of(vec![compare(span, CompareTarget::Mod(5))], vec![put("k")]),
        of(vec![compare(on("k").range, value)], vec![put("k")]),
        TxnRequest {
            failure: vec![nested(of(vec![on("k")], vec![]))],
            ..success(vec![put("k")])
        },
    ] {
        assert!(!is_swap(other.clone()), "{other:?}");
    }
}
