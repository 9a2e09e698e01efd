//! Smoke test of `scaling`: it times and counts every load, and sees the messages between cores.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
#[ignore = "tests/run release"]
fn scaling_bench_times_and_counts_every_load() {
    let output = Command::new(env!("CARGO_BIN_EXE_benches"))
        .args(["scaling", "--timed", "1,2", "--counted", "2"])
        .args(["--rounds", "1", "--duration", "100ms"])
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let shown = String::from_utf8_lossy(&output.stdout);
    // The numbers in the row that begins with `name`.
    let row = |name: &str| -> Vec<f64> {
        let start = format!("| {name} |");
        let line = shown.lines().find_map(|it| it.strip_prefix(&start));
        let cells = line
            .unwrap_or_else(|| panic!("no {name}: {shown}"))
            .split('|');
        cells
            .filter_map(|it| it.trim().replace(',', "").parse().ok())
            .collect()
    };
    for load in ["put", "get", "transaction", "keep-alive", "watched put"] {
        assert!(row(load)[1] > 0.0, "{load} has no rate: {shown}");
        assert!(row(&format!("{load} on 2"))[1] > 100.0, "{load}: {shown}");
    }
    // Half of the gets cross, and each of the two cores sends half of their two messages.
    assert!((0.45..0.6).contains(&row("get on 2")[2]), "{shown}");
    assert!(row("keep-alive on 2")[2] < 0.1, "{shown}");
}
