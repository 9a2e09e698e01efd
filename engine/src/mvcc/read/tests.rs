//! Tests of range reads: contents, filters, resuming and merging.
#![allow(clippy::unwrap_used)]

use bytes::Bytes;

use super::*;
use crate::ids::Revision;

fn slot(n: u32) -> PageSlot {
    PageSlot {
        page: PageId { file: 1, block: n },
        slot: 0,
        len: 3,
    }
}

fn version(main: i64, value: Value) -> Version {
    let revision = Revision::new(main, 0);
    Version {
        revision,
        create_revision: main,
        version: 1,
        lease: 0,
        value,
    }
}

/// Keys k000.. at revisions from 2, every third value in page n/10.
fn index(count: u32) -> Index {
    let mut index = Index::new();
    for n in 0..count {
        let value = match n % 3 {
            0 => Value::Sealed(slot(n / 10)),
            _ => Value::Staged(Bytes::from(format!("value {n}"))),
        };
        index.stage(
            format!("k{n:03}").as_bytes(),
            version(i64::from(n) + 2, value),
        );
    }
    index
}

fn all() -> KeyRange {
    KeyRange::From(Bytes::new())
}

pub fn few(keys: usize) -> Budget {
    Budget {
        keys,
        ..Budget::NONE
    }
}

fn keys(run: &Run) -> Vec<String> {
    run.fields()
        .map(|kv| String::from_utf8_lossy(kv.key).into_owned())
        .collect()
}

fn in_memory(_: &PageSlot) -> Option<&'static [u8]> {
    Some(b"page")
}

#[test]
fn run_and_ask_are_send() {
    fn is_send<T: Send>() {}
    is_send::<Run>();
    is_send::<Ask>();
}

#[test]
fn entries_encode_all_fields() {
    let mut index = Index::new();
    let value = Value::Staged(Bytes::from_static(b"v"));
    index.stage(
        b"a",
        Version {
            lease: 7,
            version: 3,
            create_revision: 2,
            ..version(9, value)
        },
    );
    let run = run(
        &index,
        &all(),
        Ask {
            rev: 9,
            ..Ask::default()
        },
        &mut in_memory,
        &mut vec![],
    );
    let run = run.unwrap().unwrap();
    let want = [
        0x12, 14, 0x0a, 1, b'a', 0x10, 2, 0x18, 9, 0x20, 3, 0x2a, 1, b'v', 0x30, 7,
    ];
    assert_eq!(run.bytes, want);
    assert_eq!(run.ends, [16]);
}

#[test]
fn limit_truncates_and_sets_more() {
    let index = index(100);
    for (limit, more) in [
        (0, false),
        (1, true),
        (99, true),
        (100, false),
        (101, false),
    ] {
        let ask = Ask {
            rev: 1000,
            limit,
            ..Ask::default()
        };
        let run = run(&index, &all(), ask, &mut in_memory, &mut vec![])
            .unwrap()
            .unwrap();
        assert_eq!(run.len(), if limit == 0 { 100 } else { limit.min(100) });
        assert_eq!(run.more, more, "limit {limit}");
    }
}

#[test]
fn keys_only_loads_no_pages() {
    let index = index(30);
    let ask = Ask {
        rev: 1000,
        keys_only: true,
        ..Ask::default()
    };
    let mut never = |_: &PageSlot| -> Option<Bytes> { panic!("no value is wanted") };
    let run = run(&index, &all(), ask, &mut never, &mut vec![])
        .unwrap()
        .unwrap();
    assert_eq!(run.len(), 30);
    assert!(
        run.fields()
            .all(|kv| kv.value.is_empty() && kv.lease == 0 && kv.mod_revision > 1)
    );
}

#[test]
fn filters_are_inclusive_and_come_before_the_limit() {
    let index = index(30);
    let filter = Filter {
        min_mod: 10,
        max_mod: 20,
        min_create: 12,
        ..Filter::default()
    };
    let ask = Ask {
        rev: 1000,
        limit: 2,
        filter,
        ..Ask::default()
    };
    let cut = run(&index, &all(), ask, &mut in_memory, &mut vec![])
        .unwrap()
        .unwrap();
    assert_eq!(keys(&cut), ["k010", "k011"]);
    assert!(cut.more);
    let ask = Ask { limit: 9, ..ask };
    let whole = run(&index, &all(), ask, &mut in_memory, &mut vec![])
        .unwrap()
        .unwrap();
    assert_eq!(whole.fields().last().unwrap().mod_revision, 20);
    assert!(!whole.more);
}

#[test]
fn reader_resumes_after_missing_pages() {
    let index = index(100);
    let ask = Ask {
        rev: 1000,
        limit: 90,
        ..Ask::default()
    };
    let whole = run(&index, &all(), ask, &mut in_memory, &mut vec![])
        .unwrap()
        .unwrap();
    for keys in [1, 7, 1000] {
        let mut reader = Reader::new(all(), ask);
        // A two-page cache, so each load evicts the earlier pages.
        let mut cache: Vec<PageId> = Vec::new();
        let mut loads = 0;
        loop {
            let mut missing = Vec::new();
            let mut fetch = |slot: &PageSlot| cache.contains(&slot.page).then_some(b"page");
            match reader
                .step(&index, few(keys), &mut fetch, &mut missing)
                .unwrap()
            {
                Step::Done => break,
                Step::More => assert!(missing.is_empty()),
                Step::Missing => {
                    assert!(!missing.is_empty());
                    cache = missing[..missing.len().min(2)].to_vec();
                    loads += cache.len();
                }
            }
        }
        assert_eq!(reader.finish(), whole);
        assert!(
            (9..=10).contains(&loads),
            "each page once, not {loads} loads"
        );
    }
    let mut missing = Vec::new();
    let nothing = &mut |_: &PageSlot| -> Option<Bytes> { None };
    assert_eq!(run(&index, &all(), ask, nothing, &mut missing), Ok(None));
    assert_eq!(missing, (0..9).map(|n| slot(n).page).collect::<Vec<_>>());
}

#[test]
fn reader_ignores_later_writes() {
    let mut index = index(20);
    let mut reader = Reader::new(
        all(),
        Ask {
            rev: 21,
            ..Ask::default()
        },
    );
    assert_eq!(
        reader.step(&index, few(5), &mut in_memory, &mut vec![]),
        Ok(Step::More)
    );
    index.stage(b"k007x", version(22, Value::Staged(Bytes::new())));
    index.stage(b"k008", version(23, Value::Deleted));
    while reader.step(&index, few(5), &mut in_memory, &mut vec![]) != Ok(Step::Done) {}
    let run = reader.finish();
    assert_eq!(
        keys(&run),
        (0..20).map(|n| format!("k{n:03}")).collect::<Vec<_>>()
    );
}

#[test]
fn step_is_bounded_by_keys_and_bytes() {
    let index = index(100);
    let nobody = Ask {
        rev: 1000,
        filter: Filter {
            min_mod: 5000,
            ..Filter::default()
        },
        ..Ask::default()
    };
    // Keys that are filtered out or created later still count toward the budget.
    let unborn = Ask {
        rev: 1,
        ..Ask::default()
    };
    for ask in [nobody, unborn] {
        let mut reader = Reader::new(all(), ask);
        let mut steps = 1;
        while reader
            .step(&index, few(10), &mut in_memory, &mut vec![])
            .unwrap()
            != Step::Done
        {
            steps += 1;
        }
        assert!(steps >= 10, "{steps} steps of 10 for 100 keys");
        assert!(reader.finish().is_empty());
    }
    let ask = Ask {
        rev: 1000,
        ..Ask::default()
    };
    let mut reader = Reader::new(all(), ask);
    let bytes = Budget {
        bytes: 30,
        ..Budget::NONE
    };
    assert_eq!(
        reader.step(&index, bytes, &mut in_memory, &mut vec![]),
        Ok(Step::More)
    );
    assert!(reader.run().len() < 10);
}

#[test]
fn compaction_aborts_read() {
    let mut index = index(20);
    let mut reader = Reader::new(
        all(),
        Ask {
            rev: 10,
            ..Ask::default()
        },
    );
    index.compact_begin(10);
    assert_eq!(
        reader.step(&index, few(5), &mut in_memory, &mut vec![]),
        Ok(Step::More)
    );
    index.compact_begin(11);
    let end = reader.step(&index, few(5), &mut in_memory, &mut vec![]);
    assert_eq!(end, Err(Error::Compacted));
}

/// Distributes `count` keys over `shards` runs.
fn dealt(count: u32, shards: u32) -> Vec<Run> {
    let ask = Ask {
        rev: 1000,
        ..Ask::default()
    };
    (0..shards)
        .map(|shard| {
            let mut part = Index::new();
            for n in (0..count).filter(|n| n * 7919 % shards == shard) {
                let value = Value::Staged(Bytes::from(format!("{}", n * 31 % 7)));
                part.stage(
                    format!("k{n:03}").as_bytes(),
                    version(i64::from(n) + 2, value),
                );
            }
            run(&part, &all(), ask, &mut in_memory, &mut vec![])
                .unwrap()
                .unwrap()
        })
        .collect()
}

#[test]
fn runs_of_shards_merge_by_key() {
    for shards in 1..9 {
        for limit in [0, 1, 50, 99, 100, 200] {
            let runs = dealt(100, shards);
            let merged = merge(runs, limit);
            let count = if limit == 0 { 100 } else { limit.min(100) };
            assert_eq!(
                keys(&merged),
                (0..count).map(|n| format!("k{n:03}")).collect::<Vec<_>>()
            );
            assert_eq!(merged.more, count < 100);
            assert_eq!(merged.ends.last(), Some(&merged.bytes.len()));
        }
    }
    assert_eq!(merge(vec![], 0), Run::default());
    let cut = Run {
        more: true,
        ..Run::default()
    };
    assert!(merge(vec![cut, Run::default()], 5).more);
}

#[test]
fn interleaved_runs_merge_by_key() {
    let stretches = [3usize, 1, 7, 2, 20, 5];
    let (mut runs, mut all) = ([Run::default(), Run::default()], Vec::new());
    for (turn, len) in stretches.iter().enumerate() {
        for _ in 0..*len {
            let key = format!("k{:03}", all.len());
            let fields = KvFields {
                key: key.as_bytes(),
                create_revision: 2,
                mod_revision: 2,
                version: 1,
                value: key.as_bytes(),
                lease: 0,
            };
            let run = &mut runs[turn % 2];
            fields.write_entry(&mut run.bytes);
            run.ends.push(run.bytes.len());
            all.push(key);
        }
    }
    for limit in 0..=all.len() + 1 {
        for swap in [false, true] {
            let mut runs = runs.each_ref().map(|run| Run {
                bytes: run.bytes.clone(),
                ends: run.ends.clone(),
                more: false,
            });
            if swap {
                runs.swap(0, 1);
            }
            let merged = merge(runs.into(), limit);
            let count = if limit == 0 {
                all.len()
            } else {
                limit.min(all.len())
            };
            assert_eq!(keys(&merged), all[..count]);
            assert_eq!(merged.ends.last(), Some(&merged.bytes.len()));
            assert_eq!(merged.more, count < all.len());
        }
    }
}

#[test]
fn a_single_run_is_not_copied() {
    let runs = dealt(100, 1);
    let before = runs[0].bytes.as_ptr();
    assert_eq!(merge(runs, 0).bytes.as_ptr(), before);
}

#[test]
fn long_keys_count_against_the_budget() {
    let mut index = Index::new();
    for n in 0..10 {
        index.stage(
            &[n; 1000],
            version(i64::from(n) + 2, Value::Staged(Bytes::new())),
        );
    }
    for keys_only in [false, true] {
        let mut reader = Reader::new(
            all(),
            Ask {
                rev: 100,
                keys_only,
                ..Ask::default()
            },
        );
        let budget = Budget {
            bytes: 2000,
            ..Budget::NONE
        };
        let step = reader.step(&index, budget, &mut in_memory, &mut Vec::new());
        assert_eq!((step, reader.run().len()), (Ok(Step::More), 2));
    }
}

#[test]
fn prefetch_counts_filtered_keys() {
    let mut index = Index::new();
    for n in 0..KEYS_AHEAD as i64 {
        index.stage(
            format!("k{n}").as_bytes(),
            version(n + 2, Value::Staged(Bytes::new())),
        );
    }
    index.stage(b"a", version(10_000, Value::Sealed(slot(1))));
    index.stage(b"z", version(10_001, Value::Sealed(slot(2))));
    let filter = Filter {
        min_mod: 10_000,
        ..Filter::default()
    };
    let mut reader = Reader::new(
        all(),
        Ask {
            rev: 10_001,
            filter,
            ..Ask::default()
        },
    );
    let mut missing = Vec::new();
    let step = reader.step(&index, few(10), &mut |_| None::<&[u8]>, &mut missing);
    assert_eq!((step, missing), (Ok(Step::Missing), vec![slot(1).page]));
}
