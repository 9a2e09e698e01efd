//! Smoke test of `prove`.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::{Command, Output};

use crate::soak::SMALL_DAY;

/// Returns the report too.
fn prove(dir: &Path, day: &str) -> (Output, String) {
    let words = "prove --executors 1 --only put-64 --rounds 1 --duration 1s --faults-for 1ms";
    let output = Command::new(env!("CARGO_BIN_EXE_benches"))
        .args(words.split(' '))
        .args([day, "--report"])
        .arg(dir.join("proof.md"))
        .output()
        .unwrap();
    (
        output,
        std::fs::read_to_string(dir.join("proof.md")).unwrap(),
    )
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn one_report_has_the_times_and_the_histories() {
    let dir = tempfile::tempdir().unwrap();
    let (output, report) = prove(dir.path(), "--no-day");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    for part in [
        "| put-64 |",
        "acknowledged writes",
        "left out",
        "**Passed.**",
    ] {
        assert!(report.contains(part), "{report}");
    }
}

/// The verdict of a hurried day depends on the machine.
#[test]
#[ignore = "tests/run release, with its programs"]
fn report_ends_with_the_day() {
    let dir = tempfile::tempdir().unwrap();
    let day = format!("--day={SMALL_DAY} --periods 1 --disturbances relists");
    let (output, report) = prove(dir.path(), &day);
    for part in ["## The day", "| relists", "| no write is lost | yes |"] {
        assert!(report.contains(part), "{report}");
    }
    assert_eq!(output.status.success(), report.contains("| calm |"));
    assert!(dir.path().join("proof.day.html").exists());
}
