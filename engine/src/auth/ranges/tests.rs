//! Tests of adjacent, unbounded and single-key ranges.

use super::*;

fn range(key: &'static str, end: &'static str) -> KeyRange {
    KeyRange::from_wire(key.into(), end.into())
}

fn set(ranges: &[(&'static str, &'static str)]) -> Ranges {
    ranges.iter().map(|(key, end)| range(key, end)).collect()
}

#[test]
fn ranges_that_touch_are_one() {
    let all = set(&[("m", "p"), ("a", "c"), ("c", "f"), ("b", "d")]);
    assert!(all.covers(&range("a", "f")));
    assert!(all.covers(&range("a", "")) && all.covers(&range("e", "")));
    assert!(!all.covers(&range("f", "")) && !all.covers(&range("a", "m")));
    assert!(!all.covers(&range("a", "\0")) && !all.covers(&range("", "b")));
}

#[test]
fn a_key_is_a_range_up_to_the_next_key() {
    let all = set(&[("k", ""), ("k\0", "")]);
    assert!(all.covers(&range("k", "k\0\0")));
    assert!(!all.covers(&range("k", "k1")));
}

#[test]
fn an_open_end_is_above_all_keys() {
    let all = set(&[("k", "\0")]);
    assert!(all.covers(&range("k", "\0")) && all.covers(&range("z", "zz")));
    assert!(!all.covers(&range("j", "\0")));
    let closed = set(&[("k", "\u{7f}")]);
    assert!(!closed.covers(&range("k", "\0")));
}

#[test]
fn a_short_range_does_not_cut_a_long_one_off() {
    let all = set(&[("a", "z"), ("b", "c")]);
    assert!(all.covers(&range("d", "e")));
    let all = set(&[("a", "\0"), ("b", "c")]);
    assert!(all.covers(&range("d", "\0")));
}
