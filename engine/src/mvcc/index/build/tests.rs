//! Tests that the builder rejects corrupt input, and builds trees of any size.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::ids::Revision;
use crate::mvcc::Version;

fn push(builder: &mut Builder, key: &str, revisions: &[i64]) -> Result<(), Error> {
    let version = |main: &i64| Version::tombstone(Revision::new(*main, 0)).into();
    builder.push(
        key.as_bytes(),
        &Vec::from_iter(revisions.iter().map(version)),
        |_| {},
    )
}

#[test]
fn builder_rejects_invalid_input() {
    let mut builder = Builder::new(9, 0);
    push(&mut builder, "b", &[3]).unwrap();
    let error = push(&mut builder, "a", &[4]).unwrap_err();
    assert!(
        error.to_string().contains("keys out of order at key a"),
        "{error}"
    );
    push(&mut builder, "c", &[]).unwrap_err();
    push(&mut builder, "c", &[5, 4]).unwrap_err();
    push(&mut builder, "c", &[3]).unwrap();
    let error = builder.finish().unwrap_err();
    assert!(error.to_string().contains("duplicate revision"), "{error}");
}

#[test]
fn built_trees_are_valid_at_every_size() {
    for count in (0..600).chain([3135, 3136, 3137, 10_000]) {
        let mut builder = Builder::new(20_000, 0);
        (0..count).for_each(|n| push(&mut builder, &format!("{n:08}"), &[n + 2]).unwrap());
        let index = builder.finish().unwrap();
        index.check().unwrap();
        assert_eq!(index.stats().keys, count as u64);
    }
}
