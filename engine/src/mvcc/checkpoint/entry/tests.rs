//! Tests of decoding corrupt index entries.
#![allow(clippy::unwrap_used)]

use testkit::mutate;

use super::*;

fn versions() -> Vec<Version> {
    let version = |main, value| Version {
        revision: Revision::new(main, 2),
        create_revision: 3,
        version: 4,
        lease: main % 2 * 77,
        value,
    };
    let slot = PageSlot {
        page: PageId {
            file: 1,
            block: 900,
        },
        slot: 5,
        len: 1000,
    };
    let deleted = Version {
        create_revision: 0,
        version: 0,
        ..version(11, Value::Deleted)
    };
    vec![version(10, Value::Sealed(slot)), deleted]
}

fn encode(out: &mut Vec<u8>, suffix: &[u8], all: &[Version], more: bool) -> Result<(), Revision> {
    let (shared, versions) = (3, all.len() as u64);
    put_entry(
        out,
        &Entry {
            shared,
            suffix,
            versions,
            more,
        },
    );
    all.iter().try_for_each(|version| put_version(out, version))
}

/// Decodes entries as the reader does and re-encodes them. `None` if decoding fails.
fn read(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let mut again = Vec::new();
    while !bytes.is_empty() {
        let entry = take_entry(&mut bytes, 2)?;
        let mut versions = Vec::new();
        for _ in 0..entry.versions {
            versions.push(take_version(&mut bytes)?);
        }
        encode(&mut again, entry.suffix, &versions, entry.more).unwrap();
    }
    Some(again)
}

#[test]
fn mutated_entries_fail_or_round_trip() {
    let mut good = Vec::new();
    encode(&mut good, b"key", &versions(), false).unwrap();
    encode(&mut good, b"key/with more", &versions()[..1], true).unwrap();
    assert_eq!(read(&good), Some(good.clone()));
    let mut taken = 0;
    mutate::feed(16, 20_000, &[&good], |bytes| {
        if let Some(again) = read(bytes) {
            taken += 1;
            assert_eq!(read(&again), Some(again));
        }
    });
    assert!(taken > 100, "{taken}: too wild to test anything");
}
