//! Smoke tests of `side_by_side`: its reports, the disk throttle (checked against the kernel's
//! write counts), invalid input and SIGINT.
#![allow(clippy::unwrap_used)]

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use serde_json::Value;
use testkit::target::disk_dir;

/// Write IOPS limit of the throttled disk.
const THROTTLE: f64 = 100.0;

fn side_by_side(rounds: u32) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_benches"));
    command.args([
        "side_by_side",
        "--only",
        "put-64",
        "--rounds",
        &rounds.to_string(),
    ]);
    command.args(["--duration", "200ms", "--warm-up", "0s", "--shards", "1"]);
    command
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).unwrap().next().is_none()
}

fn load<'a>(json: &'a Value, disk: &str) -> &'a Value {
    let disks = json["disks"].as_array().unwrap();
    let disk = disks.iter().find(|d| d["disk"] == disk).unwrap();
    assert_eq!(disk["loads"].as_array().unwrap().len(), 1, "{disk:#}");
    &disk["loads"][0]
}

/// Assertions that hold for every kind of disk.
fn is_complete(load: &Value) {
    assert_eq!(load["load"], "put-64");
    assert_eq!(load["clients"], 64);
    let round = &load["rounds"][0];
    for side in ["stoa", "etcd"] {
        let sample = &round[side];
        let operations = sample["operations"].as_f64().unwrap();
        let rate = sample["operations_per_second"].as_f64().unwrap();
        let seconds = sample["seconds"].as_f64().unwrap();
        assert!(operations > 0.0, "{load:#}");
        assert!((rate * seconds - operations).abs() < 1.0, "{sample:#}");
        assert!(sample["server_rss_bytes"].as_u64().unwrap() > 1 << 20);
        assert_eq!(sample["latency_us"]["count"], sample["operations"]);
    }
    let rate = |side: &str| round[side]["operations_per_second"].as_f64().unwrap();
    let figures = load["figures"].as_array().unwrap();
    let wanted = |f: &&Value| f["figure"] == "operations_per_second";
    let ratio = &figures.iter().find(wanted).unwrap()["ratio"];
    for key in ["median", "lowest", "highest"] {
        let ratio = ratio[key].as_f64().unwrap();
        assert!((ratio - rate("stoa") / rate("etcd")).abs() < 1e-9);
    }
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn measures_both_servers_on_every_disk() {
    let home = tempfile::tempdir_in(disk_dir()).unwrap();
    let dir = home.path().join("data");
    fs::create_dir(&dir).unwrap();
    let disks = "plain,throttled,busy";
    let file = |name: &str| home.path().join(name);
    let output = side_by_side(1)
        .args(["--disk", disks, "--throttle", &THROTTLE.to_string()])
        .arg("--dir")
        .arg(&dir)
        .arg("--json")
        .arg(file("json"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", said(&output));
    assert!(is_empty(&dir));
    let read = |name: &str| fs::read_to_string(file(name)).unwrap();
    let json: Value = serde_json::from_str(&read("json")).unwrap();
    assert_eq!(json["is_whole"], true);
    for disk in disks.split(',') {
        is_complete(load(&json, disk));
    }
    for life in json["lives"].as_array().unwrap() {
        let number = |key: &str| life[key].as_f64();
        let disk = life["disk"].as_str().unwrap();
        // Writes are counted only on the throttled disk.
        assert_eq!(number("disk_writes").is_some(), disk == "throttled");
        assert_eq!(life["beside"].is_object(), disk == "busy");
        assert_eq!(life["profile"].is_string(), life["server"] == "stoa");
        let Some(writes) = number("disk_writes") else {
            continue;
        };
        // The kernel enforces the limit, but counts a write when it is submitted.
        let lived = number("seconds").unwrap();
        assert!(writes <= THROTTLE * (lived + 0.2) + 64.0, "{life:#}");
        // Each put needs a later disk write, so one write covers at most 64 puts.
        let side = life["server"].as_str().unwrap();
        let sample = &load(&json, disk)["rounds"][0][side];
        let puts = sample["operations"].as_f64().unwrap();
        assert!(puts <= 64.0 * writes, "{puts} puts: {life:#}");
    }
    let markdown = String::from_utf8_lossy(&output.stdout);
    assert!(markdown.contains("\n| put-64 | stoa | "), "{markdown}");
    // Reports may be published, so they must not contain local paths.
    assert!(!markdown.contains(home.path().to_str().unwrap()));
}

/// Runs one round with `flags`. Returns the JSON report and stdout.
fn one_round(flags: &[&str]) -> (Value, String) {
    let home = tempfile::tempdir_in(disk_dir()).unwrap();
    let dir = home.path().join("data");
    fs::create_dir(&dir).unwrap();
    let json = home.path().join("json");
    let output = side_by_side(1)
        .args(flags)
        .arg("--dir")
        .arg(&dir)
        .arg("--json")
        .arg(&json)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", said(&output));
    assert!(is_empty(&dir));
    let json = serde_json::from_str(&fs::read_to_string(json).unwrap()).unwrap();
    (json, String::from_utf8_lossy(&output.stdout).into_owned())
}

/// A baseline Stoa gets its own row and ratio.
#[test]
#[ignore = "tests/run release, with its programs"]
fn baseline_build_and_busy_host_options() {
    let before = testkit::node::stoa().unwrap();
    let before = before.to_str().unwrap();
    let (json, shown) = one_round(&["--busy-cores", "1", "--before", before]);
    assert_eq!(json["busy_cores"], 1);
    let load = load(&json, "plain");
    is_complete(load);
    let [stoa, before] = ["stoa", "before"].map(|side| {
        let rate = &load["rounds"][0][side]["operations_per_second"];
        rate.as_f64().unwrap()
    });
    let figures = load["figures"].as_array().unwrap();
    let wanted = |f: &&Value| f["figure"] == "operations_per_second";
    let ratio = &figures.iter().find(wanted).unwrap()["ratio_to_before"]["median"];
    assert!((ratio.as_f64().unwrap() - stoa / before).abs() < 1e-9);
    assert!(shown.contains("stoa / before"), "{shown}");
    assert!(shown.contains("busy loop"), "{shown}");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn measures_every_runtime_beside_a_baseline() {
    let before = testkit::node::stoa().unwrap();
    let (json, shown) = one_round(&["--runtimes", "--before", before.to_str().unwrap()]);
    let round = &load(&json, "plain")["rounds"][0];
    for side in ["uring", "etcd", "before", "glommio", "epoll"] {
        assert!(round[side]["operations"].as_u64().unwrap() > 0, "{round:#}");
    }
    assert!(shown.contains("uring / glommio"), "{shown}");
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn measures_three_node_clusters() {
    let (json, _) = one_round(&["--nodes", "3"]);
    assert_eq!(json["nodes"], 3);
    let load = load(&json, "plain");
    is_complete(load);
    assert!(load["rounds"][0]["stoa"]["system_calls_per_operation"].is_null());
    // The same number to each member.
    assert_eq!(load["connections"], 9);
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn counts_the_kernels_work_at_each_offered_rate() {
    let steady = ["--only=put-steady", "--rates=200,400", "--connections=6"];
    let (json, shown) = one_round(&[&steady[..], &["--system-calls"]].concat());
    for (at, rate) in [(1, 200), (2, 400)] {
        let steady = &json["disks"][0]["loads"][at];
        assert_eq!(steady["offered_per_second"], rate);
        assert_eq!(steady["connections"], 6);
        let row = format!("| put-steady at {rate} | stoa |");
        assert!(shown.contains(&row), "{shown}");
    }
    let is_in_ticks = |(at, side): (usize, &str)| {
        let sample = &json["disks"][0]["loads"][at]["rounds"][0][side];
        let each = sample["server_cpu_us_per_operation"].as_f64();
        let operations = sample["operations"].as_f64().unwrap();
        each.is_some_and(|each| (each * operations).round() % 10_000.0 == 0.0)
    };
    let samples = [(1, "stoa"), (2, "stoa"), (1, "etcd")];
    assert!(!samples.into_iter().all(is_in_ticks), "{json:#}");
    // A busy machine may complete none of a steady load in time, but a closed loop always counts.
    for side in ["stoa", "etcd"] {
        let sample = &json["disks"][0]["loads"][0]["rounds"][0][side];
        let each = |what: &str| sample[format!("{what}_per_operation")].as_f64();
        assert!(each("wake_ups") > Some(0.0), "{sample:#}");
        assert!(each("system_calls") > Some(0.0), "{sample:#}");
        assert!(each("page_faults").is_some(), "{sample:#}");
    }
}

/// A busy machine only lengthens a put, which takes a follower two round trips.
#[test]
#[ignore = "tests/run release, with its programs"]
fn measures_a_distant_follower() {
    let (json, _) = one_round(&[
        "--nodes=3",
        "--distance=40ms",
        "--follower-only",
        "--only=put-steady",
    ]);
    assert!(json["round_trip_ms"].is_number());
    let steady = &json["disks"][0]["loads"][1];
    assert_eq!(steady["load"], "put-steady");
    for side in ["stoa", "etcd"] {
        let median = steady["rounds"][0][side]["latency_us"]["p50"].as_f64();
        assert!(median.unwrap() > 75_000.0, "{steady:#}");
    }
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn measures_lists_and_mutexes_over_mutual_tls() {
    let loads = "mutex,lease-life,txn-gets-1,txn-deletes-1,get-2k,prefix-5,page-500,swap-2k";
    // So few clients overload no server, however little CPU it gets.
    let shape = ["--nodes=3", "--tls", "--executors=1", "--clients-max=3"];
    let (json, _) = one_round(&[&shape[..], &["--only", loads]].concat());
    assert_eq!(json["tls"], true);
    let measured = json["disks"][0]["loads"].as_array().unwrap();
    for name in loads.split(',') {
        let load = measured.iter().find(|it| it["load"] == name).unwrap();
        for side in ["stoa", "etcd"] {
            let sample = &load["rounds"][0][side];
            assert!(sample["operations"].as_u64().unwrap() > 0, "{load:#}");
            assert!(
                sample["server_cpu_us_per_operation"].is_number(),
                "{load:#}"
            );
        }
    }
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn compares_layouts_without_etcd() {
    // These shards come after the one that all tests give.
    let (json, shown) = one_round(&["--shards=5", "--executors=1,2", "--no-etcd"]);
    let lives = json["lives"].as_array().unwrap().iter();
    let ran = lives.map(|it| format!("{}x{}", it["executors"], it["shards"]));
    assert_eq!(Vec::from_iter(ran), ["1x1", "2x5"]);
    assert!(shown.contains("stoa-2x5 / stoa-1x1"), "{shown}");
    let load = load(&json, "plain");
    let median = |of: &str| load["figures"][0][of]["median"].as_f64().unwrap();
    let ratio = median("stoa-2x5") / median("stoa-1x1");
    assert!((median("ratio_of_stoa-2x5_to_stoa-1x1") - ratio).abs() < 1e-9);
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn interrupt_reports_results_and_cleans_up() {
    let home = tempfile::tempdir_in(disk_dir()).unwrap();
    let dir = home.path().join("data");
    fs::create_dir(&dir).unwrap();
    let json = home.path().join("json");
    let mut running = side_by_side(1000)
        .arg("--dir")
        .arg(&dir)
        .arg("--json")
        .arg(&json)
        .stderr(Stdio::piped())
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    let told = BufReader::new(running.stderr.take().unwrap());
    let mut lines = told.lines().map(Result::unwrap);
    // By then one side of round 2 is measured, and the other server may be starting.
    lines
        .find(|line| line.contains("round 2 of 1000, etcd: put-64"))
        .unwrap();
    let pid = rustix::process::Pid::from_child(&running);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    let rest: Vec<String> = lines.collect();
    let status = running.wait().unwrap();
    assert!(status.success(), "{status}: {rest:?}");
    assert!(is_empty(&dir));
    let json: Value = serde_json::from_str(&fs::read_to_string(json).unwrap()).unwrap();
    assert_eq!(json["is_whole"], false);
    let warnings = rest.join("\n");
    assert!(warnings.contains("was interrupted"), "{warnings}");
    assert!(load(&json, "plain")["rounds"][0]["stoa"].is_object());
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn bad_arguments_give_one_line_error() {
    let script = tempfile::tempdir().unwrap();
    let script = script.path().join("etcd");
    fs::write(&script, "#!/bin/sh\nexec etcd \"$@\"\n").unwrap();
    let script = script.to_str().unwrap();
    for (args, says) in [
        (&["--duration", "1ms"][..], "at least 100ms"),
        (&["--dir", "/nowhere/at/all"][..], "/nowhere/at/all"),
        (&["--etcd", "/nowhere/at/all"][..], "--etcd /nowhere"),
        (&["--etcd", script][..], "the path of etcd itself"),
        (&["--etcd", "/bin/true"][..], "prints no version"),
        (&["--stoa", "/bin/true"][..], "is not a Stoa binary"),
        (&["--before", "/nowhere/at/all"][..], "--before /nowhere"),
        (&["--shards=1,2,3", "--executors=1,2"][..], "one for each"),
        (&["--distance", "2ms"][..], "need --nodes"),
        (&["--rates", "50,50"][..], "names 50 twice"),
        (&["--rates=50", "--only=put-1"][..], "needs a steady load"),
        (&["--json", "-"][..], "--json takes a file"),
        (&["--json", "/nowhere/at/all"][..], "/nowhere/at/all"),
    ] {
        let mut command = Command::new(env!("CARGO_BIN_EXE_benches"));
        let output = command.arg("side_by_side").args(args).output().unwrap();
        let said = said(&output);
        assert_eq!(output.status.code(), Some(1), "{args:?}: {said}");
        assert!(said.contains(says), "{args:?}: {said}");
        assert_eq!(said.lines().count(), 1, "{args:?}: {said}");
    }
}
