//! Pages loaded and keys scanned by an evaluation with a cold page cache.
#![allow(clippy::unwrap_used)]

use bytes::Bytes;

use super::{Evaluation, Stop, Verdict};
use crate::env::memory::MemoryDisk;
use crate::format::identity::Identity;
use crate::ids::{Revision, ShardId};
use crate::keys::KeyRange;
use crate::limits::{CHANGE_KEYS_MAX, CHANGE_PREVIOUS_BYTES, CHANGE_TURN_KEYS, PAGE_BYTES};
use crate::mvcc::pages::{PageOptions, Pages, SealRecord};
use crate::mvcc::{Index, PageId, Value, Version};
use crate::node::cores::shared::writes::SharedWrites;
use crate::node::shard::effort::Attempts;
use crate::node::shard::store::Store;
use crate::request::cost::ReadCost;
use crate::request::origin::Warrant;
use crate::request::txn::program::FlatOp;
use crate::request::txn::range_reply::Part;
use crate::request::{
    Compare, CompareResult, CompareTarget, DeleteRequest, Order, PutRequest, RangeRequest,
    SortTarget,
};

fn all() -> KeyRange {
    KeyRange::From(Bytes::from_static(b"a"))
}

fn options() -> PageOptions {
    PageOptions {
        // Only pinned pages stay in memory.
        cache_bytes: 0,
        ..PageOptions::new(ShardId(0), Identity::new(1, 2))
    }
}

/// A store as after a restart. Each key has one value of `value_bytes` in its own page.
fn cold(keys: i64, value_bytes: usize) -> (MemoryDisk, Store) {
    let disk = MemoryDisk::new(7);
    disk.set_immediate(true);
    disk.run(disk.make_dir("pages/0")).unwrap().unwrap();
    let pages = disk.run(Pages::open(disk.shared(), options(), 1, &[]));
    let pages = pages.unwrap().unwrap();
    let mut index = Index::new();
    for n in 0..keys {
        let record = SealRecord {
            key: format!("k{n:06}").into_bytes().into(),
            revision: Revision::new(n + 2, 0),
            create_revision: n + 2,
            version: 1,
            lease: 0,
            value: vec![b'v'; value_bytes].into(),
        };
        let slots = disk.run(pages.seal(vec![record.clone()])).unwrap();
        let version = Version {
            revision: record.revision,
            create_revision: record.create_revision,
            version: 1,
            lease: 7,
            value: Value::Sealed(slots.unwrap()[0]),
        };
        index.stage(&record.key, version);
    }
    let (next, files) = (pages.next_file(), pages.files());
    let pages = disk.run(Pages::open(disk.shared(), options(), next, &files));

    (
        disk,
        Store::new(index, pages.unwrap().unwrap(), SharedWrites::new(1).into()),
    )
}

/// A store whose values are all empty.
fn of_keys(keys: u64) -> Store {
    let (_, mut store) = cold(0, 0);
    store.index = Index::new();
    for n in 0..keys {
        store
            .index
            .stage(format!("k{n:07}").as_bytes(), staged(n as i64 + 2));
    }
    store
}

fn staged(main: i64) -> Version {
    Version {
        revision: Revision::new(main, 0),
        create_revision: main,
        version: 1,
        lease: 0,
        value: Value::Staged(Bytes::new()),
    }
}

fn value_is(result: CompareResult, value: &'static [u8]) -> Compare {
    Compare {
        range: all(),
        result,
        target: CompareTarget::Value(Bytes::from_static(value)),
    }
}

/// Retries the compares until no page is missing. Returns the verdicts and the number of pages each
/// attempt requested.
fn compare(
    disk: &MemoryDisk,
    store: &Store,
    compares: &[Compare],
    budget: ReadCost,
) -> (Result<Vec<Verdict>, Stop>, Vec<usize>) {
    let mut attempts = Attempts::default();
    let mut loads = Vec::new();
    loop {
        let evaluation = Evaluation::new(store, ShardId(0), None, budget);
        match evaluation.compare(compares, |_| true, &mut attempts) {
            Err(Stop::Missing(pages)) => {
                loads.push(pages.len());
                assert!(loads.len() < 100, "it makes no progress: {loads:?}");
                let pinned = disk.run(store.pages.load_all(&pages)).unwrap();
                attempts.hold(Some(pinned.unwrap()));
            }
            done => return (done, loads),
        }
    }
}

const PAGES: usize = 600;

/// Regression test: the compare used to load the whole range's values at once.
#[test]
fn failing_value_compare_stops_loading_early() {
    let (disk, store) = cold(PAGES as i64, PAGE_BYTES / 2 + 1);
    let is_x = value_is(CompareResult::Equal, b"x");
    let (verdicts, loads) = compare(&disk, &store, &[is_x], ReadCost::TURN);
    assert_eq!(verdicts.unwrap(), [Verdict::Fails]);
    assert_eq!(loads, [16]);
}

#[test]
fn passing_value_compare_loads_in_bounded_batches() {
    let (disk, store) = cold(PAGES as i64, PAGE_BYTES / 2 + 1);
    let compares = [
        value_is(CompareResult::NotEqual, b"x"),
        value_is(CompareResult::Greater, b"a"),
    ];
    let (verdicts, loads) = compare(&disk, &store, &compares, ReadCost::TURN);
    assert!(matches!(verdicts, Err(Stop::Heavy(_))), "{verdicts:?}");
    assert!(loads.iter().sum::<usize>() <= 256, "{loads:?}");
    let (verdicts, loads) = compare(&disk, &store, &compares, ReadCost::TURN.doubled());
    assert_eq!(verdicts.unwrap(), [Verdict::Holds, Verdict::Holds]);
    assert!(loads.iter().all(|pages| *pages <= 256), "{loads:?}");
    assert_eq!(loads.iter().sum::<usize>(), PAGES, "{loads:?}");
    assert!(loads.len() < 9, "{loads:?}");
}

/// Each compare fails on a different page, and no two of those pages are in memory at once.
#[test]
fn failed_compares_are_not_reevaluated() {
    let (disk, store) = cold(24, 1 << 20);
    let one = |n: i64| Compare {
        range: KeyRange::One(format!("k{n:06}").into()),
        ..value_is(CompareResult::Equal, b"x")
    };
    let compares: Vec<_> = (0..24).map(one).collect();
    let (verdicts, loads) = compare(&disk, &store, &compares, ReadCost::TURN.doubled());
    assert_eq!(verdicts.unwrap(), [Verdict::Fails; 24]);
    assert_eq!(loads.iter().sum::<usize>(), 24, "{loads:?}");
}

/// A cached result does not apply to a newer version of the key.
#[test]
fn changed_value_is_compared_again() {
    for (value, verdict) in [("x", Verdict::Fails), ("y", Verdict::Holds)] {
        let (disk, mut store) = cold(40, PAGE_BYTES);
        let mut attempts = Attempts::default();
        let compares = [value_is(CompareResult::NotEqual, b"x")];
        for attempt in 0.. {
            let evaluation = Evaluation::new(&store, ShardId(0), None, ReadCost::TURN);
            let missing = match evaluation.compare(&compares, |_| true, &mut attempts) {
                Err(Stop::Missing(pages)) => pages,
                done => {
                    assert_eq!(done.unwrap(), [verdict]);
                    break;
                }
            };
            let pinned = disk.run(store.pages.load_all(&missing)).unwrap();
            attempts.hold(Some(pinned.unwrap()));
            if attempt == 1 {
                let mut version = staged(100);
                version.value = Value::Staged(value.into());
                store.index.stage(b"k000000", version);
            }
        }
    }
}

fn missing(stop: Stop) -> Vec<PageId> {
    match stop {
        Stop::Missing(pages) => pages,
        other => panic!("{other:?}"),
    }
}

/// Regression test: previous values used to be bounded only by count.
#[test]
fn prev_kv_preload_is_bounded_by_bytes() {
    const VALUE_BYTES: usize = 1 << 20;
    let (_, store) = cold(40, VALUE_BYTES);
    let delete = FlatOp::Delete(DeleteRequest {
        range: all(),
        prev_kv: false,
        warrant: Warrant::default(),
    });
    let evaluation = || {
        Evaluation::new(
            &store,
            ShardId(0),
            Some(CHANGE_PREVIOUS_BYTES),
            ReadCost::TURN,
        )
    };
    let most = CHANGE_PREVIOUS_BYTES / VALUE_BYTES;
    let deleted = evaluation().plan([delete].iter().enumerate()).unwrap_err();
    assert_eq!(missing(deleted).len(), most);
    let revoked = evaluation().plan_revoke(7).unwrap_err();
    assert_eq!(missing(revoked).len(), most);
}

fn put_and_read(range: RangeRequest) -> [FlatOp; 2] {
    let put = PutRequest {
        key: "other".into(),
        ..PutRequest::default()
    };
    [FlatOp::Put(put), FlatOp::Range(range)]
}

/// Regression test: keys used to be charged twice, for the count and for the read.
#[test]
fn historical_range_charges_keys_once() {
    const KEYS: u64 = CHANGE_KEYS_MAX + 1000;
    let store = of_keys(KEYS);
    let ops = put_and_read(RangeRequest {
        revision: 2,
        keys_only: true,
        ..RangeRequest::all(all())
    });
    let evaluation = Evaluation::new(&store, ShardId(0), None, ReadCost::from_bytes(1 << 40));
    let plan = evaluation.plan(ops.iter().enumerate()).unwrap();
    let (_, Part::Range { kvs, count }) = plan.parts.last().unwrap() else {
        panic!("{:?}", plan.parts);
    };
    assert_eq!((kvs.len(), *count), (1, 1));
}

/// A historical count scans only the changes since that revision, however many keys exist.
#[test]
fn limited_historical_range_needs_no_permit() {
    const KEYS: u64 = 2 * CHANGE_TURN_KEYS;
    let mut store = of_keys(KEYS);
    let last = KEYS as i64 + 1;
    store.index.stage(b"later", staged(last + 1));
    let ops = put_and_read(RangeRequest {
        revision: last,
        limit: 1,
        ..RangeRequest::all(all())
    });
    let evaluation = Evaluation::new(&store, ShardId(0), None, ReadCost::TURN);
    let plan = evaluation.plan(ops.iter().enumerate()).unwrap();
    let (_, Part::Range { kvs, count }) = plan.parts.last().unwrap() else {
        panic!("{:?}", plan.parts);
    };
    assert_eq!((kvs.len(), *count), (2, KEYS as i64));
}

#[test]
fn sort_by_value_is_charged_for_all_values() {
    let mut store = of_keys(0);
    for n in 2..102 {
        let (revision, value) = (Revision::new(n, 0), Value::Staged(vec![0; 10_000].into()));
        store.index.stage(
            &[b'k', n as u8],
            Version {
                revision,
                create_revision: n,
                version: 1,
                lease: 0,
                value,
            },
        );
    }
    for (keys_only, limit) in [(true, 0), (false, 1)] {
        let request = RangeRequest {
            keys_only,
            limit,
            target: SortTarget::Value,
            order: Some(Order::Descend),
            ..RangeRequest::all(all())
        };
        assert!(
            ReadCost::of_range(&store.index, store.mean_value_bytes(), &request, 1).bytes()
                >= 100 * 10_000,
            "{request:?}"
        );
    }
}
