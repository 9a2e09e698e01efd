//! Tests that duration parsing matches Go's.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use super::parse;

#[test]
fn parses_go_durations() {
    let cases = [
        ("0", 0),
        ("0s", 0),
        ("5s", 5_000_000_000),
        ("100ms", 100_000_000),
        ("1h30m", 5_400_000_000_000),
        ("1.5h", 5_400_000_000_000),
        (".5s", 500_000_000),
        ("1us", 1_000),
        ("1µs", 1_000),
        ("2h45m30.5s", 9_930_500_000_000),
        ("500ms", 500_000_000),
        ("1.5s", 1_500_000_000),
        ("5.s", 5_000_000_000),
        ("5m", 300_000_000_000),
        ("-0s", 0),
        ("+3m", 180_000_000_000),
    ];
    for (text, ns) in cases {
        assert_eq!(parse(text).unwrap(), Duration::from_nanos(ns), "{text}");
    }
}

#[test]
fn parses_exponents() {
    for (text, ms) in [("1e3ms", 1_000), ("2.5E-1s", 250), ("+1e+1m", 600_000)] {
        assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
    }
}

#[test]
fn rejects_invalid_durations() {
    for text in [
        "",
        "5",
        "abc",
        "5x",
        "s",
        ".s",
        "-5s",
        "-1s",
        "-1e3s",
        "1d",
        "nans",
        "infs",
        "1e99h",
        "1e999h",
        "1es",
        "1h-5m",
        "++1s",
        "1h 5m",
        "9999999h",
        "99999999999999999999h",
    ] {
        let error = parse(text).unwrap_err();
        assert!(!error.contains('\n'), "{text}: {error}");
        assert!(error.contains(&format!("{text:?}")), "{text}: {error}");
    }
}
