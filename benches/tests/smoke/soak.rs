//! Smoke test of `soak`. A small and hurried day may miss the return to calm, so these tests look
//! only at what holds at any speed.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

pub const SMALL_DAY: &str = "--nodes 20 --pods 600 --period 20s --hurry 10";

fn start(dir: &Path, flags: &str) -> Child {
    let data = dir.join("data");
    Command::new(env!("CARGO_BIN_EXE_benches"))
        .args(format!("soak {SMALL_DAY} {flags} --report").split(' '))
        .arg(dir.join("day.html"))
        .env("STOA_TEST_DIR", data)
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap()
}

fn findings(dir: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(dir.join("day.json")).unwrap()).unwrap()
}

/// A cgroup can only be removed once its processes have ended.
fn assert_nothing_is_left(dir: &Path, pid: u32) {
    assert_eq!(dir.join("data").read_dir().unwrap().count(), 0);
    for controller in Path::new("/sys/fs/cgroup").read_dir().unwrap() {
        for group in controller.unwrap().path().read_dir().into_iter().flatten() {
            let name = group.unwrap().file_name().into_string().unwrap();
            let is_ours = name.starts_with("stoa-") && name.contains(&format!("-{pid}-"));
            assert!(!is_ours, "{name}");
        }
    }
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn day_judges_each_disturbance_and_loses_nothing() {
    let dir = tempfile::tempdir_in(testkit::target::disk_dir()).unwrap();
    let day = start(dir.path(), "--periods 2");
    let (pid, output) = (day.id(), day.wait_with_output().unwrap());
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(dir.path().join("day.json").exists(), "{said}");
    let found = findings(dir.path());

    let checks = found["checks"].as_array().unwrap();
    assert_eq!(checks.len(), 4, "{said}");
    assert!(checks.iter().all(|it| it["failure"].is_null()), "{said}");
    let lines = found["lines"].as_array().unwrap();
    assert_eq!(lines.len(), 2 * 10);
    let is_calm = lines.iter().all(|it| it["misses"] == Value::Array(vec![]));
    assert_eq!(output.status.success(), is_calm, "{said}");
    let update = lines.iter().find(|it| it["kind"] == "update").unwrap();
    assert!(update["moved_bytes"].as_u64().unwrap() > 300 * 4000);
    assert_ne!(found["day"]["elections"], Value::Array(vec![]));
    assert_ne!(found["day"]["played"], Value::Array(vec![]));

    let page = std::fs::read_to_string(dir.path().join("day.html")).unwrap();
    for part in ["Median latency", "Errors", "Cache", "Device reads"] {
        assert!(page.contains(part), "{part}");
    }
    assert_nothing_is_left(dir.path(), pid);
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn interrupted_day_reports_and_leaves_nothing() {
    let dir = tempfile::tempdir_in(testkit::target::disk_dir()).unwrap();
    let mut day = start(
        dir.path(),
        "--periods 10000 --disturbances memory-hog,stalled-disk",
    );
    let mut lines = BufReader::new(day.stderr.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap().contains("period 2")));
    kill_process(Pid::from_child(&day), Signal::TERM).unwrap();
    let said = Vec::from_iter(lines.map(Result::unwrap)).join("\n");
    assert!(!day.wait().unwrap().success(), "{said}");
    assert_eq!(findings(dir.path())["checks"][0]["failure"], "interrupted");
    assert_nothing_is_left(dir.path(), day.id());
}
