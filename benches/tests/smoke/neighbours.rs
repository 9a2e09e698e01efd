//! Smoke test of `neighbours`: the form of its table. The figures depend on the machine's speed.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
#[ignore = "tests/run release, with its programs"]
fn neighbours_bench_times_the_small_client_beside_each() {
    let output = Command::new(env!("CARGO_BIN_EXE_benches"))
        .args([
            "neighbours",
            "--rounds=1",
            "--duration=100ms",
            "--pods=1000",
        ])
        .args(["--members=1", "--no-etcd"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let shown = String::from_utf8_lossy(&output.stdout);
    let rows = Vec::from_iter(shown.lines().filter(|row| row.contains("/s |")));
    assert_eq!(rows.len(), 16, "{shown}");
    for row in rows {
        let cells = Vec::from_iter(row.split('|').map(str::trim));
        assert!(!row.contains("NaN"), "{row}");
        assert!(cells[8].parse::<u64>().is_ok(), "failed calls in {row}");
    }
}
