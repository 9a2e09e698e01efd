//! Smoke tests of the benchmarks that vary the store's size: each gives its table.
#![allow(clippy::unwrap_used)]

use std::process::Command;

/// The cells of the table's body.
fn table(line: &str) -> Vec<Vec<String>> {
    let mut command = Command::new(env!("CARGO_BIN_EXE_benches"));
    let output = command.args(line.split(' ')).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let shown = String::from_utf8_lossy(&output.stdout).replace(',', "");
    let rows = shown.lines().filter_map(|row| row.strip_prefix('|'));
    rows.skip(2)
        .map(|row| row.split('|').map(|it| it.trim().to_owned()).collect())
        .collect()
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn played_bench_measures_both_servers() {
    let rows = table("played --nodes 20 --duration 2s --tls --etcd-mlock");
    assert_eq!(
        Vec::from_iter(rows.iter().map(|row| &row[0])),
        ["stoa", "etcd"]
    );
    for figure in rows.iter().flat_map(|row| &row[3..6]) {
        assert!(figure.parse::<u64>().unwrap() > 0, "{rows:?}");
    }
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn played_bench_kills_a_leader_behind_tls() {
    let rows =
        table("played --nodes 20 --duration 20s --servers stoa --tls --distance 2ms --kill-leader");
    let words = &rows[0][8];
    // Whether the retries were in time depends on the machine.
    assert!(
        words.contains("calls failed") || words.contains(" missed;"),
        "{words}"
    );
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn rationed_bench_restarts_both_servers_cold() {
    let rows = table("rationed --keys 500 --iops 3000 --rounds 1");
    assert_eq!(rows.len(), 6, "{rows:?}");
    assert!(rows[3][0].ends_with("restart and list device reads"));
    for reads in &rows[3][1..3] {
        assert!(reads.parse::<f64>().unwrap() > 0.0, "{rows:?}");
    }
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn lists_bench_reads_both_servers_in_every_way() {
    let rows = table("lists --pods 500 --compactions 1 --steady");
    assert_eq!(rows.len(), (2 + 3) + 6 * (4 + 3) + 2, "{rows:?}");
    assert!(
        rows[0][1..3]
            .iter()
            .all(|written| written.parse::<f64>().unwrap() > 1.0),
        "{rows:?}"
    );
}
