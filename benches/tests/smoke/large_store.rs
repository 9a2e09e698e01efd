//! Smoke test of `large_store`: it gives every figure for both servers.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
#[ignore = "tests/run release, with its programs"]
fn large_store_bench_measures_both_servers() {
    let output = Command::new(env!("CARGO_BIN_EXE_benches"))
        .args(["large_store", "--rounds", "1", "--duration", "50ms"])
        .args(["--keys", "1050"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let shown = String::from_utf8_lossy(&output.stdout).replace(',', "");
    assert!(shown.contains("of it cache"), "{shown}");
    // So small a store may have no pages yet.
    let rows = shown.lines().filter(|row| !row.contains("cache"));
    let figures = rows.flat_map(|row| row.split('|').filter_map(|it| it.trim().parse().ok()));
    let positive = figures.filter(|figure: &f64| *figure > 0.0);
    assert_eq!(positive.count(), 9 * 3, "{shown}");
}
