//! Smoke test of `safeguards`: it gives the latencies of both sides.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
#[ignore = "tests/run release"]
fn safeguards_bench_measures_both_sides() {
    let output = Command::new(env!("CARGO_BIN_EXE_benches"))
        .args(["safeguards", "--rounds=1", "--duration=1s", "--every=1s"])
        .args(["--keys=100", "--rate=100", "--members=1"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let shown = String::from_utf8_lossy(&output.stdout).replace(',', "");
    let rows = shown.lines().filter(|row| row.starts_with("| p"));
    let figures = rows.flat_map(|row| row.split('|').filter_map(|it| it.trim().parse().ok()));
    let measured = figures.filter(|figure: &f64| figure.is_finite());
    assert_eq!(measured.count(), 3 * 3, "{shown}");
}
