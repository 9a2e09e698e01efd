//! Tests that the builder rejects corrupt input and drops unswept versions.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::mvcc::PageId;

fn version(main: i64) -> Version {
    let page = PageId {
        file: 0,
        block: main as u32,
    };
    let value = Value::Sealed(PageSlot {
        page,
        slot: 0,
        len: 1,
    });
    Version {
        revision: Revision::new(main, 0),
        create_revision: 2,
        version: 1,
        lease: 0,
        value,
    }
}

fn key(name: &str) -> Key {
    Key::from(name.as_bytes())
}

#[test]
fn builder_rejects_invalid_input() {
    let mut builder = Builder::new(0);
    builder.push(key("b"), vec![version(3)]).unwrap();
    let error = builder.push(key("a"), vec![version(4)]).unwrap_err();
    assert!(
        error.to_string().contains("keys out of order at key a"),
        "{error}"
    );
    builder.push(key("c"), vec![]).unwrap_err();
    builder
        .push(key("c"), vec![version(5), version(4)])
        .unwrap_err();
    builder.push(key("c"), vec![version(3)]).unwrap();
    let error = builder.finish().unwrap_err();
    assert!(error.to_string().contains("duplicate revision"), "{error}");
}

#[test]
fn builder_drops_compacted_versions() {
    let mut builder = Builder::new(5);
    builder
        .push(key("a"), vec![version(2), version(3), version(7)])
        .unwrap();
    let mut gone = version(4);
    gone.value = Value::Deleted;
    builder.push(key("b"), vec![version(1), gone]).unwrap();
    let (index, dropped) = builder.finish().unwrap();
    assert_eq!(
        dropped
            .iter()
            .map(|slot| slot.page.block)
            .collect::<Vec<_>>(),
        [2, 1]
    );
    index.check().unwrap();
    assert!(index.is_swept());
    assert_eq!(index.stats().keys, 1);
    assert_eq!(index.stats().versions, 2);
}

#[test]
fn built_trees_are_valid_at_every_size() {
    for count in (0..600).chain([3135, 3136, 3137, 10_000]) {
        let mut builder = Builder::new(0);
        for n in 0..count {
            builder
                .push(key(&format!("{n:08}")), vec![version(n + 2)])
                .unwrap();
        }
        let (index, _) = builder.finish().unwrap();
        index.check().unwrap();
        assert_eq!(index.stats().keys, count as u64);
    }
}
