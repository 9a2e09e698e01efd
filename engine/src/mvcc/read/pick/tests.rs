//! Picks from several indexes against a full sort, and the bounds of a step.
#![allow(clippy::unwrap_used)]

use bytes::Bytes;

use super::*;
use crate::ids::Revision;
use crate::mvcc::{Value, Version};

fn version(n: i64) -> Version {
    Version {
        revision: Revision::new(n + 2, 0),
        create_revision: n / 3,
        version: n % 5,
        lease: 0,
        value: Value::Staged("value".into()),
    }
}

/// `keys` keys in scrambled order, with many equal numbers.
fn pairs(keys: i64) -> Vec<(String, Version)> {
    let pair = |n| (format!("k{:04}", n * 7919 % keys), version(n));
    (0..keys).map(pair).collect()
}

fn indexes(keys: i64, shards: usize) -> Vec<Index> {
    let mut indexes: Vec<Index> = (0..shards).map(|_| Index::new()).collect();
    for (n, (key, version)) in pairs(keys).into_iter().enumerate() {
        indexes[n % shards].stage(key.as_bytes(), version);
    }
    indexes
}

fn all() -> Search {
    Search {
        counts: true,
        range: KeyRange::From(Bytes::new()),
        rev: 10_000,
        filter: Filter::default(),
        sort: Sort::BY_KEY,
        quota: usize::MAX,
        keys_only: false,
    }
}

fn pick(indexes: &[Index], search: &Search) -> Picks {
    let mut picks = Picks::default();
    for (shard, index) in (0..).map(ShardId).zip(indexes) {
        let mut picker = Picker::new(search, shard);
        while !picker.step(index, &mut 97, &mut picks).unwrap() {}
    }
    picks
}

fn keys(indexes: &[Index], picks: Picks) -> Vec<String> {
    let key = |it: Place| indexes[usize::from(it.shard.0)].picked_key(it.id);
    let keys = picks.in_order().map(|(_, place)| key(place).concat());
    keys.map(|key| String::from_utf8(key).unwrap()).collect()
}

#[test]
fn order_matches_a_full_sort() {
    use SortTarget::{Create, Key, Mod};
    let targets = [Key, SortTarget::Version, Create, Mod].into_iter();
    for (target, descends) in targets.flat_map(|it| [(it, false), (it, true)]) {
        let mut want = pairs(5000);
        want.sort_by_key(|(key, version)| {
            let number = match target {
                Key => key[1..].parse().unwrap(),
                Create => version.create_revision,
                Mod => version.revision.main,
                _ => version.version,
            };
            (if descends { -number } else { number }, key.clone())
        });
        let want: Vec<String> = want.into_iter().map(|pair| pair.0).collect();
        for indexes in [indexes(5000, 1), indexes(5000, 7)] {
            for quota in [0, 1, 10, 4999, 5000, usize::MAX] {
                let (sort, len) = (Sort { target, descends }, quota.min(5000));
                let picks = pick(
                    &indexes,
                    &Search {
                        sort,
                        quota,
                        ..all()
                    },
                );
                assert_eq!(picks.count, 5000);
                assert!(picks.has_first(quota));
                assert_eq!(keys(&indexes, picks)[..len], want[..len]);
            }
        }
    }
}

#[test]
fn shard_with_more_than_its_quota_leaves_the_rest_in_doubt() {
    let mut indexes = [Index::new(), Index::new()];
    for n in 0..20 {
        indexes[n / 10].stage(&[n as u8], version(n as i64));
    }
    let picks = pick(&indexes, &Search { quota: 4, ..all() });
    assert_eq!(picks.candidates(), 8);
    assert!(picks.has_first(4) && !picks.has_first(5));
}

#[test]
fn filters_are_inclusive_and_leave_the_count_alone() {
    let filter = Filter {
        min_mod: 10,
        max_mod: 20,
        min_create: 4,
        ..Filter::default()
    };
    for (quota, candidates) in [(2, 2), (9, 7)] {
        let picks = pick(
            &indexes(30, 1),
            &Search {
                filter,
                quota,
                ..all()
            },
        );
        assert_eq!((picks.candidates(), picks.count), (candidates, 30));
        assert_eq!(picks.bytes, 10 * candidates as u64);
    }
}

#[test]
fn later_writes_are_not_seen() {
    let (mut indexes, search) = (indexes(20, 1), Search { rev: 21, ..all() });
    let (mut picker, mut picks) = (Picker::new(&search, ShardId(0)), Picks::default());
    assert_eq!(picker.step(&indexes[0], &mut 5, &mut picks), Ok(false));
    indexes[0].stage(b"k0007x", version(20));
    indexes[0].stage(
        b"k0008",
        Version {
            value: Value::Deleted,
            ..version(21)
        },
    );
    assert_eq!(picker.step(&indexes[0], &mut 99, &mut picks), Ok(true));
    let want: Vec<_> = (0..20).map(|n| format!("k{n:04}")).collect();
    assert_eq!(keys(&indexes, picks), want);
}

#[test]
fn unborn_keys_use_up_a_step_and_a_compaction_ends_the_read() {
    let (mut index, search) = (indexes(20, 1).remove(0), Search { rev: 2, ..all() });
    let (mut picker, mut picks) = (Picker::new(&search, ShardId(0)), Picks::default());
    index.compact_begin(2);
    assert_eq!(picker.step(&index, &mut 5, &mut picks), Ok(false));
    index.compact_begin(3);
    assert_eq!(
        picker.step(&index, &mut 5, &mut picks),
        Err(Error::Compacted)
    );
    assert_eq!(index.picked(0, 2).err(), Some(Error::Compacted));
}
