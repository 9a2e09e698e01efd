//! Runs `stoa-loadgen bench` against real Stoa and etcd, including a server that pauses, dies or
//! returns wrong data.
#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use testkit::client::{self, Client};
use testkit::limit::Deadline;
use testkit::node::loadgen;
use testkit::proxy::{Direction, Proxy, intercept};
use testkit::target::{Kind, Target};

use crate::loadgen_guard::{keys_at, status};

fn bench(endpoints: &str, words: &str, json: Option<&Path>) -> Command {
    let mut command = Command::new(loadgen().unwrap());
    command.args(["bench", "--endpoints", endpoints]);
    command.args(words.split_whitespace());
    if let Some(json) = json {
        command.arg("--json").arg(json);
    }
    command
}

fn run(addr: SocketAddr, words: &str) -> (Output, Value) {
    let dir = tempfile::tempdir().unwrap();
    let json = dir.path().join("bench.json");
    let output = bench(&format!("http://{addr}"), words, Some(&json))
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    let text = std::fs::read_to_string(json).unwrap_or_else(|e| panic!("{words}: {e}: {said}"));
    (output, serde_json::from_str(&text).unwrap())
}

fn number(json: &Value, path: &str) -> f64 {
    let found = json.pointer(path).and_then(Value::as_f64);
    found.unwrap_or_else(|| panic!("no number at {path}: {json:#}"))
}

fn servers() -> Vec<Target> {
    let kinds = Kind::Stoa(2).and_etcd().into_iter();
    kinds
        .map(|kind| Target::start(kind, &[]).unwrap())
        .collect()
}

#[test]
#[ignore = "tests/run compat"]
fn every_workload_passes_check_on_stoa_and_etcd() {
    for target in servers() {
        for workload in [
            "put",
            "get",
            "serializable-get",
            "range",
            "range-stream",
            "compare-and-put",
            "delete",
            "txn",
            "watch-fanout",
            "watch-churn",
            "lease-grant",
            "lease-keepalive",
            "lease-expiry",
            "lock",
            "election",
        ] {
            let words = format!(
                "--workload {workload} --clients 4 --conns 2 --keys 200 --duration 300ms --warmup \
                 0s --lease-ttl 1 --watchers 3 --threads 2 --check"
            );
            let (output, json) = run(target.addr(), &words);
            assert_eq!(output.status.code(), Some(0), "{workload}: {json:#}");
            assert!(number(&json, "/operations") > 0.0, "{workload}: {json:#}");
            assert_eq!(number(&json, "/errors"), 0.0, "{workload}: {json:#}");
            assert_eq!(number(&json, "/check/faults"), 0.0, "{workload}: {json:#}");
            let by_operation = format!("/latency_us_by_operation/{workload}/p50");
            assert!(number(&json, &by_operation) > 0.0);
        }
    }
}

#[test]
#[ignore = "tests/run compat"]
fn reported_figures_are_consistent() {
    for target in servers() {
        let (_, json) = run(
            target.addr(),
            "--mix put=1,get=3 --rate 500 --duration 2s --warmup 500ms --keys 100 --seed 7 \
             --key-space zipfian --threads 3",
        );
        // Open loop: the schedule fixes the count, whatever the server does.
        assert_eq!(number(&json, "/operations"), 1000.0);
        assert_eq!(number(&json, "/errors"), 0.0);
        let puts = number(&json, "/latency_us_by_operation/put/count");
        let gets = number(&json, "/latency_us_by_operation/get/count");
        assert!(puts + gets == 1000.0 && puts > 150.0 && gets > 600.0);
        for pair in [["p50", "p99"], ["p99", "p999"], ["p999", "max"]] {
            let [less, more] = pair.map(|key| number(&json, &format!("/latency_us/{key}")));
            assert!(less <= more, "{pair:?}");
        }
        assert!(number(&json, "/server_rss_bytes") > 1e6);
        assert_eq!(json["format"], "stoa-loadgen");
        assert_eq!(json["seed"], 7);
        let pieces = json["course"]["pieces"].as_array().unwrap();
        let seen: f64 = pieces.iter().map(|p| number(p, "/operations")).sum();
        assert_eq!(seen, number(&json, "/operations_in_time"));
        assert_eq!(number(&json, "/operations_per_second"), seen / 2.0);
        // An operation is in no interval only if it completed after the end. One is due every 2 ms,
        // so the reported latencies bound how many did, however slow the machine is. Those of the
        // warm-up that were late count too.
        for (key, count) in [("p50", 500.0), ("p99", 990.0), ("max", 1000.0)] {
            let late = (number(&json, &format!("/latency_us/{key}")) / 2000.0).ceil() + 1.0;
            assert!((count - late..=1250.0).contains(&seen), "{key}: {json:#}");
        }
    }
}

#[test]
#[ignore = "tests/run release"]
fn cpu_time_of_both_sides_is_reported() {
    for target in servers() {
        // CPU time comes in ticks of 10 ms, so only a run that did enough work must show some.
        let words = |seconds| format!("--workload get --keys 10 --warmup 0s --duration {seconds}s");
        let runs = (0..7).map(|power| run(target.addr(), &words(1 << power)).1);
        let mut busy = runs.filter(|json| number(json, "/operations_in_time") >= 5000.0);
        let json = busy.next().unwrap();
        assert!(number(&json, "/client_cpu_us_per_operation") > 0.0);
        assert!(number(&json, "/server_cpu_us_per_operation") > 0.0);
    }
}

#[test]
#[ignore = "tests/run system"]
fn steps_and_ramp_change_the_rate() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let ramp: Vec<f64> = (0..10).map(|n| f64::from(120 + 40 * n)).collect();
    for (flag, rates) in [
        ("--steps 100,500", vec![100.0, 500.0]),
        ("--ramp 100..500", ramp),
    ] {
        let page = target.home().join("bench.html");
        let words = format!(
            "--workload get {flag} --duration 2s --warmup 0s --keys 10 --html {}",
            page.display()
        );
        let (output, json) = run(target.addr(), &words);
        let steps = json["steps"].as_array().unwrap();
        let asked: Vec<f64> = steps
            .iter()
            .map(|s| number(s, "/rate_asked").round())
            .collect();
        assert_eq!(asked, rates, "{flag}");
        let length = 2.0 / rates.len() as f64;
        for (n, step) in steps.iter().enumerate() {
            assert_eq!(number(step, "/errors"), 0.0);
            // Each step reports the operations scheduled in it, up to rounding.
            let due = number(step, "/operations");
            assert!((due - rates[n] * length).abs() <= 1.0, "{flag}: {step}");
            assert_eq!(number(step, "/latency_us/count"), due);
            assert!((number(step, "/at_seconds") - n as f64 * length).abs() < 1e-6);
            assert!(number(step, "/latency_us/p50") <= number(step, "/latency_us/max"));
        }
        // Every response before the end is counted in exactly one step.
        let came = steps.iter().map(|s| number(s, "/rate_reached") * length);
        let came = came.sum::<f64>().round();
        assert_eq!(came, number(&json, "/operations_in_time"), "{flag}");
        assert_eq!(number(&json, "/operations"), 600.0, "{flag}");
        let pieces = json["course"]["pieces"].as_array().unwrap();
        let half = pieces.len() / 2;
        let sum = |some: &[Value]| some.iter().map(|p| number(p, "/operations")).sum::<f64>();
        assert!(
            sum(&pieces[half..]) > 1.5 * sum(&pieces[..half]),
            "{flag}: {pieces:?}"
        );
        let page = std::fs::read_to_string(page).unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        assert!(page.contains("Latency by step") && said.contains("Latency by step"));
    }
}

/// Every watcher gets every put exactly once, however events are batched and whether or not streams
/// are shared.
#[test]
#[ignore = "tests/run compat"]
fn fan_out_delivers_every_put_to_every_watcher() {
    let servers = servers();
    for (target, per_stream) in servers.iter().flat_map(|t| [(t, 1), (t, 3)]) {
        let words = format!(
            "--workload watch-fanout --watchers 7 --watches-per-stream {per_stream} --conns 2 \
             --rate 300 --duration 1s --warmup 200ms --keys 5 --threads 2 --check"
        );
        let (_, json) = run(target.addr(), &words);
        assert_eq!(number(&json, "/operations"), 2100.0, "{json:#}");
        assert_eq!(number(&json, "/errors"), 0.0);
        assert!(
            number(&json, "/latency_us/max") < 60e6,
            "a put's own time: {json:#}"
        );
    }
}

#[test]
#[ignore = "tests/run system"]
fn only_real_deletions_count() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let words = "--workload delete --keys 2 --rate 100 --duration 1s --warmup 0s --keep-keys";
    assert_eq!(run(target.addr(), words).1["operations"], 100);
    let newest = status(&target).header.unwrap().revision;
    let counts: Vec<usize> = (1..=newest).map(|at| keys_at(&target, at).len()).collect();
    assert_eq!(
        counts.windows(2).filter(|pair| pair[1] < pair[0]).count(),
        100
    );
}

#[test]
#[ignore = "tests/run system"]
fn overload_does_not_rank_as_speed() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    // Each takes a lease's lifetime, so none ends within the run.
    let words = "--workload lease-expiry --rate 100 --duration 500ms --warmup 0s";
    let (output, json) = run(target.addr(), words);
    assert_eq!(json["operations"], 50);
    assert_eq!(json["operations_per_second"], 0.0);
    let said = String::from_utf8_lossy(&output.stdout);
    let row = said.lines().find(|line| line.contains("lease-expiry  "));
    assert!(row.unwrap().contains(" 0/s"), "{said}");
}

#[test]
#[ignore = "tests/run system"]
fn objective_decides_the_exit_code() {
    let target = Target::start(Kind::Stoa(1), &["--max-request-bytes=10000"]).unwrap();
    let failing = "--mix put=1,txn=3 --value-size 6000";
    for (load, objective, code, says) in [
        (
            "--workload put",
            "p90<1m,errors=0",
            0,
            "met p90<1m,errors=0",
        ),
        ("--workload put", "p90<1us,errors=0", 3, "missed p90<1us"),
        ("--workload put", "p999<1m", 5, "takes 1000 operations"),
        (failing, "p90<1m,errors<1%", 3, "missed errors<1%"),
        (failing, "p90<1m", 3, "missed p90<1m"),
        (
            "--workload lease-grant --check",
            "errors=0",
            0,
            "no writes to verify",
        ),
    ] {
        let words = format!("{load} --rate 200 --duration 500ms --warmup 0s");
        let (output, json) = run(target.addr(), &format!("{words} --objective {objective}"));
        let verdict = json["summary"]["verdict"].as_str().unwrap();
        assert!(verdict.contains(says), "{objective}: {verdict}");
        assert_eq!(output.status.code(), Some(code), "{objective}: {verdict}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn default_connections_grow_with_the_servers_cores() {
    let target = Target::start(Kind::Stoa(1), &["--cores", "3"]).unwrap();
    let (_, json) = run(
        target.addr(),
        "--workload put --rate 10 --duration 100ms --warmup 0s",
    );
    assert_eq!(json["connections"], 12);
}

fn signal(pid: u32, signal: &str) {
    let sent = Command::new("kill")
        .args([signal, &pid.to_string()])
        .status();
    assert!(sent.unwrap().success());
}

/// Starts a load and waits for its first puts.
fn begun(target: &Target, words: &str, json: &Path) -> Child {
    begun_by_way_of(target.addr(), target, words, json)
}

fn begun_by_way_of(addr: SocketAddr, target: &Target, words: &str, json: &Path) -> Child {
    let child = bench(&format!("http://{addr}"), words, Some(json))
        .stdout(Stdio::null())
        .spawn()
        .unwrap();
    client::run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let deadline = Deadline::start();
        loop {
            deadline.check();
            let all = client.get("stoa-loadgen/", "stoa-loadgen0").await.unwrap();
            if all.count >= 10 {
                break;
            }
        }
    });
    child
}

/// Waits for the load's next put.
fn until_more_is_put(target: &Target) {
    client::run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let revision = async || {
            let all = client.get("stoa-loadgen/", "stoa-loadgen0").await.unwrap();
            all.header.unwrap().revision
        };
        let before = revision().await;
        let deadline = Deadline::start();
        while revision().await == before {
            deadline.check();
        }
    });
}

/// No coordinated omission: latency counts from the scheduled time, including for operations that a
/// closed loop would not have sent during the pause.
#[test]
#[ignore = "tests/run compat"]
fn latency_has_no_coordinated_omission() {
    for target in servers() {
        let dir = tempfile::tempdir().unwrap();
        let json = dir.path().join("bench.json");
        let words = "--workload put --rate 100 --duration 10s --warmup 0s";
        let mut child = begun(&target, words, &json);
        let pid = target.process().pid();
        signal(pid, "-STOP");
        std::thread::sleep(Duration::from_millis(500));
        signal(pid, "-CONT");
        assert!(child.wait().unwrap().success());
        let json: Value = serde_json::from_str(&std::fs::read_to_string(json).unwrap()).unwrap();
        assert_eq!(number(&json, "/operations"), 1000.0);
        // 50 of 1,000 were due in the pause, so that one in a hundred waited 400 ms or more.
        assert!(number(&json, "/latency_us/p99") > 300_000.0, "{json:#}");
        assert!(number(&json, "/latency_us/max") > 480_000.0);
        let stalls = json["stalls"].as_array().unwrap();
        let longest = stalls.iter().map(|stall| number(stall, "/seconds"));
        assert!(longest.fold(0.0, f64::max) > 0.45, "{stalls:?}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn percentiles_of_a_closed_loop_include_a_stall() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let relay = Proxy::start(target.addr(), Duration::from_millis(50)).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let json = dir.path().join("bench.json");
    let words = "--workload put --clients 64 --conns 2 --duration 6s --warmup 0s";
    let mut child = begun_by_way_of(relay.addr(), &target, words, &json);
    signal(target.process().pid(), "-STOP");
    std::thread::sleep(Duration::from_secs(1));
    signal(target.process().pid(), "-CONT");
    assert!(child.wait().unwrap().success());
    let json: Value = serde_json::from_str(&std::fs::read_to_string(json).unwrap()).unwrap();
    // A client makes 60 puts at most, and one of them waits through the stall.
    assert!(number(&json, "/latency_us/p50") >= 100_000.0, "{json:#}");
    assert!(number(&json, "/latency_us/p99") > 900_000.0, "{json:#}");
}

#[test]
#[ignore = "tests/run compat"]
fn run_continues_across_server_restart() {
    for mut target in servers() {
        let dir = tempfile::tempdir().unwrap();
        let json = dir.path().join("bench.json");
        let words = "--workload put --clients 8 --duration 1h --warmup 0s --check";
        let mut child = begun(&target, words, &json);
        target.kill();
        target.restart().unwrap();
        until_more_is_put(&target);
        signal(child.id(), "-INT");
        let code = child.wait().unwrap().code();
        let json: Value = serde_json::from_str(&std::fs::read_to_string(json).unwrap()).unwrap();
        assert!(number(&json, "/errors_by_code/UNAVAILABLE/count") >= 1.0);
        // Writes acknowledged before and after the crash are present.
        assert_eq!(
            (code, number(&json, "/check/faults")),
            (Some(0), 0.0),
            "{json:#}"
        );
    }
}

/// Within a client, one kind of operation must not interfere with another's keys.
#[test]
#[ignore = "tests/run compat"]
fn mixed_operations_do_not_interfere() {
    for target in servers() {
        let words = "--mix compare-and-put=1,watch-churn=1 --clients 4 --duration 1s --warmup 0s \
                     --check";
        let (output, json) = run(target.addr(), words);
        assert_eq!(number(&json, "/errors"), 0.0, "{json:#}");
        assert_eq!(number(&json, "/check/faults"), 0.0, "{json:#}");
        assert_eq!(output.status.code(), Some(0));
    }
}

#[test]
#[ignore = "tests/run system"]
fn results_are_reported_if_server_stays_down() {
    let mut target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let json = dir.path().join("bench.json");
    let words = "--workload put --rate 200 --duration 4s --warmup 0s --check";
    let mut child = begun(&target, words, &json);
    target.kill();
    assert_eq!(child.wait().unwrap().code(), Some(2));
    let json: Value = serde_json::from_str(&std::fs::read_to_string(json).unwrap()).unwrap();
    let [well, badly] = ["/operations", "/errors"].map(|key| number(&json, key));
    assert!(well >= 1.0 && badly >= 1.0, "{json:#}");
    let told = json["check"]["first_faults"].to_string();
    assert!(told.contains("cannot read back"), "{told}");
}

#[test]
#[ignore = "tests/run system"]
fn ctrl_c_reports_partial_results() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let json = dir.path().join("bench.json");
    let mut child = begun(&target, "--workload put --duration 1h --warmup 0s", &json);
    signal(child.id(), "-INT");
    assert_eq!(child.wait().unwrap().code(), Some(0));
    let json: Value = serde_json::from_str(&std::fs::read_to_string(json).unwrap()).unwrap();
    assert!(number(&json, "/operations") >= 10.0);
    assert!(number(&json, "/measured_seconds") < 600.0);
    assert_eq!(json["summary"]["tone"], "fair");
}

/// A proxy that replaces `from` with `to` in the server's responses.
fn corrupting_proxy(behind: SocketAddr, from: &'static [u8], to: &'static [u8]) -> SocketAddr {
    use std::io::{Read, Write};
    assert_eq!(from.len(), to.len());
    let proxy = intercept(behind, move |direction, mut source, mut sink| {
        let mut buffer = vec![0; 1 << 16];
        while let len @ 1.. = source.read(&mut buffer)? {
            for at in 0..len {
                if direction == Direction::Responses && buffer[at..len].starts_with(from) {
                    buffer[at..at + to.len()].copy_from_slice(to);
                }
            }
            sink.write_all(&buffer[..len])?;
        }
        Ok(())
    });
    proxy.unwrap()
}

#[test]
#[ignore = "tests/run system"]
fn check_detects_corrupted_values() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    // The seed is a part of every value.
    let (seed, other) = (&[0xa1; 8], &[0xa2; 8]);
    let door = corrupting_proxy(target.addr(), seed, other);
    let words = format!(
        "--workload put --clients 4 --keys 50 --duration 500ms --warmup 0s --check --seed {}",
        u64::from_be_bytes(*seed)
    );
    let (output, json) = run(door, &words);
    assert_eq!(output.status.code(), Some(2), "{json:#}");
    assert!(number(&json, "/check/faults") >= 1.0);
    let told = json["check"]["first_faults"].to_string();
    assert!(told.contains("differs from"), "{told}");
    let (output, _) = run(target.addr(), &words);
    assert_eq!(output.status.code(), Some(0), "the server itself is sound");
}

#[test]
#[ignore = "tests/run system"]
fn bad_arguments_give_clear_errors() {
    let (_socket, gone) = crate::loadgen_guard::closed_endpoint();
    for (words, wanted) in [
        ("--workload put", "cannot connect to"),
        (
            "--mix put=1 --endpoints ftp://127.0.0.1",
            "invalid endpoint",
        ),
        ("--workload nothing", "invalid value"),
        ("--mix put=0", "weight above 0"),
        ("", "--workload"),
        ("--workload put --rate 0", "invalid rate"),
        ("--workload put --rate 5 --steps 1,2", "cannot be used with"),
        ("--workload put --clients 0", "at least 1"),
        ("--workload watch-fanout --value-size 4", "at least 8"),
        ("--workload put --duration 5", "invalid duration"),
        ("--workload put --share 0/2", "1/N to N/N"),
        ("--workload put --share 1/2", "--start-at"),
        ("--start-at 2020-01-01T10:00:00+02:00", "has passed"),
        ("--start-at 2999-01-01T10:00:00Z", "an hour ahead"),
        ("--start-at 14:30", "with its zone"),
    ] {
        let output = bench(&gone, words, None).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success(), "{words}");
        assert!(said.contains(wanted), "{words}: {said}");
        assert!(!said.contains("panicked"), "{said}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn an_open_loop_writes_each_sequential_key_once_and_keeps_its_connections() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let words = "--workload put --key-space sequential --keys 1000000 --rate 5000 --clients 1 \
                 --connections 3 --threads 2 --duration 200ms --warmup 0s --keep-keys";
    let (_, json) = run(target.addr(), words);
    assert_eq!([&json["operations"], &json["connections"]], [1000, 3]);
    assert_eq!(keys_at(&target, 0).len(), 1000);
}
