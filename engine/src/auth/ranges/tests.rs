//! Tests of adjacent, unbounded and single-key ranges.

use super::*;

fn range(key: &'static str, end: &'static str) -> KeyRange {
    KeyRange::from_wire(key.into(), end.into())
}

fn set(ranges: &[(&'static str, &'static str)]) -> Ranges {
    ranges.iter().map(|(key, end)| range(key, end)).collect()
}

#[test]
fn adjacent_ranges_merge() {
    let all = set(&[("m", "p"), ("a", "c"), ("c", "f"), ("b", "d")]);
    assert!(all.covers(&range("a", "f")));
    assert!(all.covers(&range("a", "")) && all.covers(&range("e", "")));
    assert!(!all.covers(&range("f", "")) && !all.covers(&range("a", "m")));
    assert!(!all.covers(&range("a", "\0")) && !all.covers(&range("", "b")));
}

#[test]
fn single_key_covers_only_itself() {
    let all = set(&[("k", ""), ("k\0", "")]);
    assert!(all.covers(&range("k", "k\0\0")));
    assert!(!all.covers(&range("k", "k1")));
}

#[test]
fn open_range_covers_all_later_keys() {
    let all = set(&[("k", "\0")]);
    assert!(all.covers(&range("k", "\0")) && all.covers(&range("z", "zz")));
    assert!(!all.covers(&range("j", "\0")));
    let closed = set(&[("k", "\u{7f}")]);
    assert!(!closed.covers(&range("k", "\0")));
}

#[test]
fn nested_range_does_not_shorten_outer() {
    let all = set(&[("a", "z"), ("b", "c")]);
    assert!(all.covers(&range("d", "e")));
    let all = set(&[("a", "\0"), ("b", "c")]);
    assert!(all.covers(&range("d", "\0")));
}
