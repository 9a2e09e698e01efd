//! Compares the selector with a full sort.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use bytes::Bytes;

use super::super::tests::few;
use super::super::{Filter, Order, Reader};
use super::*;
use crate::ids::Revision;
use crate::mvcc::Version;

fn slot(block: u32) -> PageSlot {
    PageSlot {
        page: PageId { file: 1, block },
        slot: 0,
        len: 3,
    }
}

/// 300 keys written in scrambled order, with many equal version numbers.
fn index() -> Index {
    let mut index = Index::new();
    for n in 0..300_u32 {
        let key = format!("k{:03}", n * 7919 % 300);
        let value = match n % 2 {
            0 => Value::Sealed(slot(n / 8)),
            _ => Value::Staged(Bytes::from(format!("value {n}"))),
        };
        let version = Version {
            revision: Revision::new(i64::from(n) + 2, 0),
            create_revision: i64::from(n / 3),
            version: i64::from(n % 5),
            lease: 0,
            value,
        };
        index.stage(key.as_bytes(), version);
    }
    index
}

fn in_memory(_: &PageSlot) -> Option<&'static [u8]> {
    Some(b"page")
}

fn all() -> KeyRange {
    KeyRange::From(Bytes::new())
}

type Told = (i64, i64, i64, String);

fn told(run: &Run) -> Vec<Told> {
    let tell = |kv: crate::format::kv_wire::KvFields<'_>| {
        let key = String::from_utf8_lossy(kv.key).into_owned();
        (kv.version, kv.create_revision, kv.mod_revision, key)
    };
    run.fields().map(tell).collect()
}

#[test]
fn selection_matches_full_sort() {
    let index = index();
    let ask = Ask {
        rev: 1000,
        ..Ask::default()
    };
    let mut reader = Reader::new(all(), ask);
    reader
        .step(&index, Budget::NONE, &mut in_memory, &mut vec![])
        .unwrap();
    let everything = told(reader.run());
    let targets = [
        SortTarget::Key,
        SortTarget::Version,
        SortTarget::Create,
        SortTarget::Mod,
    ];
    for target in targets {
        for order in [Order::Ascend, Order::Descend] {
            let descends = order == Order::Descend;
            let number = |kv: &Told| match target {
                SortTarget::Version => kv.0,
                SortTarget::Create => kv.1,
                SortTarget::Mod => kv.2,
                _ => everything.iter().position(|other| other == kv).unwrap() as i64,
            };
            let mut want = everything.clone();
            want.sort_by_key(|kv| if descends { -number(kv) } else { number(kv) });
            for limit in [0, 1, 10, 299, 300, 301, HEAP_MAX + 1] {
                let ask = Ask { limit, ..ask };
                let mut selector = Selector::new(all(), ask, Sort { target, descends });
                while selector
                    .step(&index, few(11), &mut in_memory, &mut vec![])
                    .unwrap()
                    != Step::Done
                {}
                let run = selector.finish();
                let most = if limit == 0 { 300 } else { limit.min(300) };
                assert_eq!(told(&run), want[..most], "{target:?} {order:?} {limit}");
                assert_eq!(run.more, limit != 0 && limit < 300);
            }
        }
    }
}

#[test]
fn only_selected_values_are_loaded() {
    let index = index();
    let filter = Filter {
        max_mod: 200,
        ..Filter::default()
    };
    let ask = Ask {
        rev: 1000,
        limit: 16,
        keys_only: false,
        filter,
    };
    let sort = Sort {
        target: SortTarget::Mod,
        descends: true,
    };
    let mut selector = Selector::new(all(), ask, sort);
    let mut loaded: BTreeSet<PageId> = BTreeSet::new();
    loop {
        let mut missing = Vec::new();
        let mut fetch = |slot: &PageSlot| loaded.contains(&slot.page).then_some(b"page");
        match selector
            .step(&index, few(50), &mut fetch, &mut missing)
            .unwrap()
        {
            Step::Done => break,
            Step::More => {}
            Step::Missing => loaded.extend(missing),
        }
    }
    let run = selector.finish();
    assert_eq!(run.fields().next().unwrap().mod_revision, 200);
    assert_eq!(run.len(), 16);
    assert!(run.more);
    assert!(
        loaded.len() <= 3,
        "16 neighbours lie in three pages of eight: {loaded:?}"
    );
}

#[test]
fn compaction_aborts_selection() {
    let mut index = index();
    let ask = Ask {
        rev: 10,
        ..Ask::default()
    };
    let sort = Sort {
        target: SortTarget::Mod,
        descends: false,
    };
    let mut selector = Selector::new(all(), ask, sort);
    assert_eq!(
        selector.step(&index, few(5), &mut in_memory, &mut vec![]),
        Ok(Step::More)
    );
    index.compact_begin(11);
    let end = selector.step(&index, few(5), &mut in_memory, &mut vec![]);
    assert_eq!(end, Err(Error::Compacted));
}
