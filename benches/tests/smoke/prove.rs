//! Smoke test of `prove`.
#![allow(clippy::unwrap_used)]

use std::process::Command;

#[test]
#[ignore = "tests/run release"]
fn one_report_has_the_times_and_the_histories() {
    let dir = tempfile::tempdir().unwrap();
    let words = "prove --executors 1 --only put-64 --rounds 1 --duration 1s --faults-for 1ms";
    let output = Command::new(env!("CARGO_BIN_EXE_benches"))
        .args(words.split(' '))
        .arg("--report")
        .arg(dir.path().join("proof.md"))
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let report = std::fs::read_to_string(dir.path().join("proof.md")).unwrap();
    for part in ["| put-64 |", "acknowledged writes", "**Passed.**"] {
        assert!(report.contains(part), "{report}");
    }
}
