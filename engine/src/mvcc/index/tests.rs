//! Compares the index with a simple model, over random changes, sweeps and reloads.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

mod model;
mod world;

use std::ops::ControlFlow;

use bytes::Bytes;
use world::World;

use super::*;
use crate::keys::KeyRange;
use crate::mvcc::{PageId, PageSlot, Unsealed};

/// The first `most` staged versions up to `upto`, fetched in two calls to exercise resuming.
fn unsealed(index: &Index, upto: i64, most: usize) -> Vec<(Unsealed, Key, Version)> {
    let mut found: Vec<(Unsealed, Key, Version)> = Vec::new();
    for part in [most / 2, most] {
        let after = found.last().map(|last| last.0);
        index.unsealed(after, upto, |place, key, version| {
            if found.len() == part {
                return ControlFlow::Break(());
            }
            found.push((place, key, version.clone()));
            ControlFlow::Continue(())
        });
    }
    found
}

#[test]
fn index_matches_model() {
    let seeds = std::env::var("STOA_SEEDS")
        .ok()
        .and_then(|s| s.parse().ok())
        .unwrap_or(25);
    for seed in 0..seeds {
        let run = std::panic::AssertUnwindSafe(|| {
            let mut world = World::new(seed);
            for _ in 0..1500 {
                world.step();
            }
            world.sweep(usize::MAX);
            world.check();
        });
        if let Err(panic) = std::panic::catch_unwind(run) {
            eprintln!("failed with seed {seed}");
            std::panic::resume_unwind(panic);
        }
    }
}

fn put(index: &mut Index, rev: i64, key: &str) {
    let former = index.at(key.as_bytes(), rev);
    let version = Version {
        revision: Revision::new(rev, 0),
        create_revision: former.as_ref().map_or(rev, |f| f.create_revision),
        version: former.map_or(0, |f| f.version) + 1,
        lease: 0,
        value: Value::Staged(Bytes::from_static(b"value")),
    };
    index.stage(key.as_bytes(), version);
}

fn delete(index: &mut Index, rev: i64, key: &str) {
    let version = Version::tombstone(Revision::new(rev, 0));
    index.stage(key.as_bytes(), version);
}

fn revisions(index: &Index, from: i64) -> Vec<i64> {
    index.changes(from).map(|it| it.1.revision.main).collect()
}

fn compact(index: &mut Index, rev: i64) {
    index.compact_begin(rev);
    assert!(index.compact_step(usize::MAX, &mut Vec::new()));
    index.check().unwrap();
}

#[test]
fn tombstone_at_compact_revision_is_kept() {
    // The example in etcd's key_index.go.
    let mut index = Index::new();
    put(&mut index, 2, "foo");
    put(&mut index, 3, "foo");
    delete(&mut index, 4, "foo");
    put(&mut index, 5, "foo");
    delete(&mut index, 6, "foo");
    compact(&mut index, 3);
    assert_eq!(index.stats().versions, 4);
    assert_eq!(index.at(b"foo", 3).unwrap().version, 2);
    compact(&mut index, 5);
    assert_eq!(revisions(&index, 5), [5, 6]);
    compact(&mut index, 6);
    assert_eq!(
        revisions(&index, 6),
        [6],
        "a watch from the compaction revision sees the delete"
    );
    assert_eq!(index.at(b"foo", 6), None);
    put(&mut index, 7, "bar");
    compact(&mut index, 7);
    assert_eq!(index.newest(b"foo"), None);
    assert_eq!(index.stats().keys, 1);
}

#[test]
fn compact_revision_is_readable_without_prev_kv() {
    let mut index = Index::new();
    put(&mut index, 2, "k");
    put(&mut index, 3, "k");
    put(&mut index, 4, "k");
    compact(&mut index, 3);
    assert_eq!(index.at(b"k", 3).unwrap().revision.main, 3);
    assert_eq!(index.previous(b"k", 3), None);
    assert_eq!(index.previous(b"k", 4).unwrap().revision.main, 3);
}

#[test]
fn drop_above_discards_void_revisions() {
    let mut index = Index::new();
    put(&mut index, 2, "a");
    put(&mut index, 3, "b");
    delete(&mut index, 4, "a");
    put(&mut index, 5, "c");
    let before = index.stats();
    put(&mut index, 6, "d");
    put(&mut index, 7, "a");
    delete(&mut index, 8, "b");
    index.drop_above(5);
    index.check().unwrap();
    assert_eq!(index.stats(), before);
    assert_eq!(index.newest(b"d"), None);
    assert!(index.newest(b"a").unwrap().is_delete());
    assert_eq!(unsealed(&index, i64::MAX, usize::MAX).len(), 3);
    // The next leader reuses the revision.
    put(&mut index, 6, "e");
    assert_eq!(revisions(&index, 5), [5, 6]);
}

#[test]
fn bulk_insert_and_delete_in_any_order() {
    for (step, back) in [(1, false), (1, true), (7919, false), (7919, true)] {
        let mut index = Index::new();
        let count = 20_000;
        let key = |n: usize| format!("/registry/pods/{:06}", n * step % count);
        for n in 0..count {
            put(&mut index, n as i64 + 2, &key(n));
        }
        index.check().unwrap();
        for n in 0..count {
            let n = if back { count - 1 - n } else { n };
            let rev = index.newest.main + 1;
            delete(&mut index, rev, &key(n));
        }
        assert_eq!(index.stats().live_keys, 0);
        index.compact_begin(index.newest.main);
        while !index.compact_step(1000, &mut Vec::new()) {
            index.check().unwrap();
        }
        assert_eq!(
            index.stats().keys,
            1,
            "the delete at the compaction revision"
        );
    }
}

#[test]
fn long_keys_fill_leaves_sooner() {
    let mut index = Index::new();
    let key = |n: i64| {
        format!(
            "{}{n}{}",
            "k".repeat(n as usize % 3 * 20_000),
            "x".repeat(n as usize % 5 * 9000)
        )
    };
    (2..300).for_each(|n| put(&mut index, n, &key(n)));
    index.check().unwrap();
    (2..290).for_each(|n| delete(&mut index, n + 300, &key(n)));
    compact(&mut index, 600);
    assert_eq!(index.stats().keys, 10);
}

#[test]
fn shared_prefixes_are_stored_once_and_memory_comes_back() {
    for step in [1, 7919, 19_999] {
        let mut index = Index::new();
        let key = |n: i64| format!("/{}/{:06}", "long".repeat(50), n * step % 20_000);
        (0..20_000).for_each(|n| put(&mut index, n + 2, &key(n)));
        compact(&mut index, 20_001);
        assert!(
            index.memory_bytes() < 20_000 * 85,
            "{}",
            index.memory_bytes()
        );
        (0..20_000).for_each(|n| delete(&mut index, n + 30_000, &key(n)));
        compact(&mut index, 60_000);
        assert!(index.memory_bytes() < 2000);
    }
}

#[test]
fn long_keys_in_any_order_take_little_more_than_their_bytes() {
    let mut index = Index::new();
    for n in 0..5000_i64 {
        let name = crc32c::crc32c(&n.pow(3).to_le_bytes());
        put(&mut index, n + 2, &format!("{name:x<1000}"));
    }
    let per_key = index.memory_bytes() / 5000;
    assert!(per_key < 1130, "{per_key} bytes");
}

#[test]
fn head_of_a_queue_is_found_without_its_tombstones() {
    let mut index = Index::new();
    (0..20_000).for_each(|n| put(&mut index, n + 2, &format!("{n:06}")));
    (0..19_990).for_each(|n| delete(&mut index, n + 30_000, &format!("{n:06}")));
    let all = KeyRange::From(Bytes::new());
    for (rev, first) in [(60_000, "019990"), (40_000, "010001")] {
        let looked = index.scan_upto(&all, rev, u64::MAX, |key, _| {
            assert_eq!(key, first.as_bytes());
            ControlFlow::Break(())
        });
        assert!((1..=128).contains(&looked), "{looked}");
    }
}

#[test]
fn later_pages_of_an_old_list_count_only_the_page_before() {
    let (mut index, key) = (Index::new(), |n: i64| format!("{n:06}"));
    (0..5000).for_each(|n| put(&mut index, n + 2, &key(2 * n)));
    (0..5000).for_each(|n| put(&mut index, n + 6000, &key(2 * n + 1)));
    let count = |from, budget| index.count_within(&KeyRange::From(key(from).into()), 5500, budget);
    assert_eq!((count(0, 100), count(0, usize::MAX)), (None, Some(5000)));
    for from in (100..10_000).step_by(100) {
        assert_eq!(count(from, 100), Some(5000 - from as u64 / 2));
    }
}

/// Counts 200 keys at revision 201, above which a first part has deleted 50. `meanwhile` runs after
/// the first step.
fn count_beside(meanwhile: impl Fn(&mut Index)) {
    let (mut index, all) = (Index::new(), KeyRange::From(Bytes::new()));
    (0..200).for_each(|n| put(&mut index, n + 2, &n.to_string()));
    delete_part(&mut index, 0..50);
    let mut counter = Counter::new(all.clone(), 201);
    assert_eq!(counter.step(&index, 10), Ok(None));
    meanwhile(&mut index);
    assert_eq!(counter.step(&index, usize::MAX), Ok(Some(200)));
    assert_eq!(index.count(&all, 201), 200, "what is cached");
}

fn delete_part(index: &mut Index, keys: std::ops::Range<i64>) {
    for n in keys {
        index.stage(
            n.to_string().as_bytes(),
            Version::tombstone(Revision::new(202, n)),
        );
    }
}

#[test]
fn count_ignores_later_parts_of_a_revision() {
    count_beside(|index| delete_part(index, 50..100));
}

#[test]
fn count_outlasts_void_writes() {
    count_beside(|index| index.drop_above(201));
    count_beside(|index| {
        index.drop_above(201);
        delete_part(index, 30..100);
    });
}

/// As after a restore with `--bump-revision`, where keys are a billion revisions old.
#[test]
fn version_with_large_numbers_counts_with_its_box() {
    let bytes_at = |main: i64| {
        let mut index = Index::new();
        let version = Version {
            revision: Revision::new(main, 0),
            create_revision: 2,
            version: 200,
            lease: i64::MAX,
            value: Value::Staged(vec![0; 200].into()),
        };
        index.stage(b"key", version);
        let page = PageId {
            file: 200,
            block: 200,
        };
        let slot = PageSlot {
            page,
            slot: 0,
            len: 200,
        };
        assert!(index.mark_sealed(unsealed(&index, main, 1)[0].0, slot));
        index.memory_bytes()
    };
    assert_eq!(
        bytes_at(1_000_000_000),
        bytes_at(1000) + size_of::<Version>() as u64
    );
}
