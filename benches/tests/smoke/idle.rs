//! Smoke test of `idle`: it counts the wake-ups of both servers in a given layout.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
#[ignore = "tests/run release, with its programs"]
fn idle_bench_counts_wake_ups_with_tls() {
    let output = Command::new(env!("CARGO_BIN_EXE_benches"))
        .args("idle --executors 3 --shards 2 --tls --duration 2s".split(' '))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let shown = String::from_utf8_lossy(&output.stdout);
    for server in ["| stoa, 3 executors and 2 shards |", "| etcd "] {
        let row = shown.lines().find(|it| it.starts_with(server)).unwrap();
        let wake_ups = row.split('|').nth(4).unwrap().trim();
        assert!(wake_ups.parse::<u64>().unwrap() > 0, "{shown}");
    }
}
