//! Smoke test of `fail_over` on both servers: fail-overs interrupt writes but lose none.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
#[ignore = "tests/run release, with its programs"]
fn fail_over_bench_runs_on_both_servers() {
    let output = Command::new(env!("CARGO_BIN_EXE_benches"))
        .args(["fail_over", "--rounds", "1", "--clients", "4"])
        .args(["--ways", "kill,move-leader", "--pods", "600"])
        // A timeout long enough for any machine.
        .args(["--patience", "20s"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let shown = String::from_utf8_lossy(&output.stdout);
    let rows: Vec<Vec<&str>> = shown
        .lines()
        .skip(2)
        .map(|line| line.split('|').map(str::trim).collect())
        .collect();
    let servers: Vec<[&str; 2]> = rows.iter().map(|row| [row[1], &row[2][..4]]).collect();
    let ways = ["kill -9", "move-leader"];
    assert_eq!(
        servers,
        ways.map(|way| [[way, "stoa"], [way, "etcd"]]).concat()
    );
    for row in &rows[..2] {
        // No write succeeds without a leader, so the outage is not zero.
        assert!(row[4].parse::<f64>().unwrap() > 0.0, "{shown}");
    }
}
