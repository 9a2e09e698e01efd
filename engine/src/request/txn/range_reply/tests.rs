//! Responses are sorted by the requested target, with ties in key order.
#![allow(clippy::unwrap_used)]

use bytes::Bytes;

use super::*;
use crate::keys::KeyRange;

/// Twenty pairs in key order whose versions and values are out of order.
fn pairs() -> Vec<KeyValue> {
    let pair = |n: i64| KeyValue {
        key: format!("k{n:02}").into(),
        value: format!("{}", n * 31 % 7).into(),
        create_revision: 100 - n,
        mod_revision: 200 + n * 13 % 20,
        version: n % 3,
        lease: 0,
    };
    (0..20).map(pair).collect()
}

fn sorted(order: Option<Order>, target: SortTarget) -> Vec<KeyValue> {
    let mut kvs = pairs();
    let all = KeyRange::From(Bytes::new());
    let request = RangeRequest {
        order,
        target,
        ..RangeRequest::all(all)
    };
    kvs.sort_by(|a, b| super::order(&request, a, b));
    kvs
}

fn ordered<T: Ord>(by: impl Fn(&KeyValue) -> T, descending: bool) -> Vec<KeyValue> {
    let mut kvs = pairs();
    kvs.sort_by(|a, b| {
        let way = by(a).cmp(&by(b));
        let way = if descending { way.reverse() } else { way };
        way.then_with(|| a.key.cmp(&b.key))
    });
    kvs
}

#[test]
fn sorts_by_target_with_ties_by_key() {
    for (order, descending) in [(Order::Ascend, false), (Order::Descend, true)] {
        let found = |target| sorted(Some(order), target);
        assert_eq!(
            found(SortTarget::Key),
            ordered(|kv| kv.key.clone(), descending)
        );
        assert_eq!(
            found(SortTarget::Version),
            ordered(|kv| kv.version, descending)
        );
        assert_eq!(
            found(SortTarget::Create),
            ordered(|kv| kv.create_revision, descending)
        );
        assert_eq!(
            found(SortTarget::Mod),
            ordered(|kv| kv.mod_revision, descending)
        );
        assert_eq!(
            found(SortTarget::Value),
            ordered(|kv| kv.value.clone(), descending)
        );
    }
}

#[test]
fn default_sort_order_depends_on_target() {
    assert_eq!(
        sorted(None, SortTarget::Version),
        ordered(|kv| kv.version, false)
    );
    assert_eq!(sorted(None, SortTarget::Key), pairs());
}

#[test]
fn large_values_are_shared_and_encoded_like_small_ones() {
    let large = Bytes::from(vec![b'v'; SHARED_VALUE_BYTES]);
    let mut kvs = pairs();
    for (at, lease) in [(0, 0), (1, 7), (19, 7)] {
        (kvs[at].value, kvs[at].lease) = (large.clone(), lease);
    }
    let mut copied = Vec::new();
    for kv in &kvs {
        KvFields::from(kv).write_entry(&mut copied);
    }
    let pieces = encode(&kvs, &RangeRequest::all(KeyRange::From(Bytes::new())));
    assert_eq!(pieces.to_bytes(), copied);
    let shared = pieces
        .values()
        .iter()
        .filter(|it| it.1.as_ptr() == large.as_ptr());
    assert_eq!(shared.count(), 3);
}
