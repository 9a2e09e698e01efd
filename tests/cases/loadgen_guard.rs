//! Checks that `stoa-loadgen` leaves other keys, their history and the quota of its target alone,
//! and removes its own keys and leases however a run ends.
#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use testkit::cgroup::Cgroup;
use testkit::client::{Client, pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::node::loadgen;
use testkit::peer;
use testkit::process::Process;
use testkit::target::{Kind, Launch, Target};
use testkit::volume::Volume;

pub const QUOTA: i64 = 16 << 20;

const BENCH: &str = "bench --warmup 0s --clients 4 --conns 2 --threads 2 --keys 20";
const CAPACITY: &str = "capacity --keys 20 --objective p50<20s";
const KUBERNETES: &str = "kubernetes --nodes 2 --pods-per-node 15 --changes 20";

/// An endpoint that refuses connections for as long as the socket is kept.
pub fn closed_endpoint() -> (tokio::net::TcpSocket, String) {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let endpoint = format!("http://{}", socket.local_addr().unwrap());
    (socket, endpoint)
}

/// A `~` stands for a space within an argument.
pub fn start(target: &Target, words: &str) -> Process {
    start_at(&target.endpoint(), target, words)
}

/// The same through another `endpoint`, such as a relay's.
pub fn start_at(endpoint: &str, target: &Target, words: &str) -> Process {
    let (log, json) = (
        target.home().join("run.log"),
        target.home().join("run.json"),
    );
    let _ = (std::fs::remove_file(&log), std::fs::remove_file(&json));
    // The tests may have been started with SIGHUP ignored.
    let mut command = Command::new("env");
    command.arg("--default-signal=HUP").arg(loadgen().unwrap());
    command.args(words.split_whitespace().map(|word| word.replace('~', " ")));
    command.args(["--endpoints", endpoint]);
    Process::spawn(command.arg("--json").arg(json), &log).unwrap()
}

/// Waits for a run. Returns its exit code and output.
pub fn end(mut process: Process) -> (Option<i32>, String) {
    let code = process.wait_exit(WAIT_TIMEOUT).unwrap().code();
    (code, process.log_text())
}

pub fn report(target: &Target) -> Value {
    serde_json::from_slice(&std::fs::read(target.home().join("run.json")).unwrap()).unwrap()
}

fn ask<T>(target: &Target, call: impl AsyncFnOnce(Client) -> T) -> T {
    run(async { call(Client::connect(target.addr()).await.unwrap()).await })
}

/// Puts a key and returns the revision.
pub fn put(target: &Target, key: &str) -> i64 {
    let answer = ask(target, async |client| client.put_pair(key, "theirs").await);
    answer.unwrap().header.unwrap().revision
}

pub fn keys_at(target: &Target, revision: i64) -> Vec<String> {
    let request = pb::RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        keys_only: true,
        revision,
        ..Default::default()
    };
    let kvs = ask(target, async |client| client.range(&request).await);
    let kvs = kvs.unwrap().kvs.into_iter();
    kvs.map(|kv| String::from_utf8_lossy(&kv.key).into_owned())
        .collect()
}

pub fn keys(target: &Target) -> Vec<String> {
    keys_at(target, 0)
}

fn leases(target: &Target) -> usize {
    let request = pb::LeaseLeasesRequest {};
    let answer = ask(target, async |client| client.lease_leases(&request).await);
    answer.unwrap().leases.len()
}

pub fn status(target: &Target) -> pb::StatusResponse {
    run(target.status()).unwrap()
}

pub fn wait_until(process: &mut Process, is_so: impl Fn() -> bool) {
    let began = Instant::now();
    while !is_so() {
        let is_running = process.try_wait().unwrap().is_none();
        let is_in_time = began.elapsed() < WAIT_TIMEOUT;
        assert!(is_running && is_in_time, "{}", process.log_text());
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "tests/run system"]
fn run_refuses_to_touch_foreign_keys() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let bench = format!("{BENCH} --duration 200ms --workload");
    let kubernetes = format!("{KUBERNETES} --duration 1s");
    let (registry, own) = ("/registry/namespaces/default", "did not write");
    for (key, words, says) in [
        (registry, format!("{bench} put --key-space kubernetes"), own),
        (registry, format!("{kubernetes} --wipe"), own),
        ("stoa-loadgen/notes", format!("{bench} delete"), own),
        ("stoa-loadgen-lock/holder", format!("{bench} lock"), own),
        (
            "/stoa-loadgen/capacity/plan",
            format!("{CAPACITY} --trial 100ms --hold 100ms --max-rate 100"),
            own,
        ),
        (
            "/service/leader",
            format!("{kubernetes} --compact-every 200ms"),
            "--compact-every 0s",
        ),
    ] {
        let revision = put(&target, key);
        let (code, said) = end(start(&target, &words));
        assert_eq!(code, Some(1), "{words}: {said}");
        assert!(said.contains(says), "{words}: {said}");
        assert_eq!(
            status(&target).header.unwrap().revision,
            revision,
            "{words}"
        );
        let request = pb::DeleteRangeRequest {
            key: key.into(),
            ..Default::default()
        };
        ask(&target, async |client| client.delete_range(&request).await).unwrap();
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_signalled_run_removes_its_keys_and_leases_and_no_others() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let mix = "--mix put=1,lease-keepalive=1,lock=1,election=1 --rate 100 --duration 1h";
    let mut theirs = Vec::new();
    for (words, signal, intruder) in [
        (
            format!("{BENCH} {mix}"),
            libc::SIGINT,
            "stoa-loadgen/000000000000000001x",
        ),
        (
            format!("{CAPACITY} --trial 1h --hold 1h"),
            libc::SIGHUP,
            "/stoa-loadgen/capacity/keys/00000003x",
        ),
        (
            format!("{KUBERNETES} --duration 4m --compact-every 0s"),
            libc::SIGTERM,
            "/registry/pods/ns-0000/theirs",
        ),
    ] {
        let mut process = start(&target, &words);
        let has_leases = || words.starts_with("capacity") || leases(&target) > 0;
        wait_until(&mut process, || keys(&target).len() > 10 && has_leases());
        // A key that appears among the run's own.
        put(&target, intruder);
        theirs.push(intruder);
        theirs.sort_unstable();
        process.signal(signal).unwrap();
        let (_, said) = end(process);
        assert_eq!(keys(&target), theirs, "{words}: {said}");
        assert_eq!(leases(&target), 0, "{words}: {said}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_run_that_fails_removes_its_keys() {
    let limit = ["--max-request-bytes", "300000"];
    let target = Target::start(Kind::Stoa(1), &limit).unwrap();
    // The objects that are created first fit a request. The nodes do not.
    let (code, said) = end(start(&target, "capacity --workload kubernetes --keys 300"));
    assert_eq!(code, Some(1), "{said}");
    assert!(status(&target).header.unwrap().revision > 1, "{said}");
    assert_eq!(keys(&target), [""; 0]);
}

#[test]
#[ignore = "tests/run system"]
fn a_default_kubernetes_run_leaves_another_clusters_history_alone() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let theirs = ["/other/pods/a", "compact_rev_key"];
    let [oldest, _] = theirs.map(|key| put(&target, key));
    let (_, said) = end(start(&target, "kubernetes --nodes 2 --duration 1s --wipe"));
    assert!(
        report(&target)["left_out"]
            .to_string()
            .contains("compactions"),
        "{said}"
    );
    assert_eq!(keys(&target), theirs);
    assert_eq!(keys_at(&target, oldest), theirs[..1]);
}

#[test]
#[ignore = "tests/run system"]
fn kept_keys_require_wipe() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let bench = |more: &str| {
        let words = format!("{BENCH} --workload get --rate 50 --duration 100ms {more}");
        let (code, said) = end(start(&target, &words));
        (code, keys(&target).len(), said.contains("give --wipe"))
    };
    assert_eq!(bench("--keep-keys"), (Some(0), 20, false));
    assert_eq!(bench("--keep-keys"), (Some(0), 20, false));
    assert_eq!(bench(""), (Some(1), 20, true));
    assert_eq!(bench("--wipe"), (Some(0), 0, false));
}

/// Runs that would each write many times the quota.
fn greedy_runs() -> [String; 3] {
    let large = "--value-size 100000";
    [
        format!("{BENCH} --workload put {large} --duration 20s"),
        format!("{CAPACITY} {large} --first-rate 400 --trial 20s --compact-every 0s"),
        // Deleting these keys takes as much space as putting them.
        "bench --workload put --keys 2000 --key-size 20000 --value-size 0 --duration 1h".to_owned(),
    ]
}

pub fn with_small_quota(kind: Kind) -> Target {
    Target::start(kind, &["--quota-backend-bytes", &QUOTA.to_string()]).unwrap()
}

#[test]
#[ignore = "tests/run compat"]
fn commands_stop_below_quota_and_free_space() {
    for kind in Kind::Stoa(2).and_etcd() {
        let target = with_small_quota(kind);
        for words in greedy_runs() {
            let (_, said) = end(start(&target, &words));
            let after = status(&target);
            assert_eq!(after.errors, [""; 0], "{words}: {said}");
            assert!(said.contains("stopped short of"), "{words}: {said}");
            assert_eq!(keys(&target), [""; 0], "{words}");
            assert!(after.db_size < QUOTA / 4, "{words}: {}", after.db_size);
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_quota_that_is_too_small_is_named_before_anything_is_written() {
    let target = with_small_quota(Kind::Stoa(1));
    let quick = "capacity --value-size 1000 --max-rate 9 --trial 1s --hold 1s";
    for (words, exit, quota) in [
        ("kubernetes --nodes 1000".to_owned(), 3, "768 MiB"),
        // This fits the quota, but not the part that a run may use.
        (
            "kubernetes --nodes 75 --pod-bytes 2500".to_owned(),
            5,
            "256 MiB",
        ),
        (format!("{quick} --question 800~nodes"), 3, "512 MiB"),
        (
            format!("{quick} --plan-rate 500 --plan-keys 150000"),
            3,
            "1 GiB",
        ),
        (format!("{quick} --plan-keys 150000"), 3, "512 MiB"),
        (format!("{quick} --keys 150000"), 1, "512 MiB"),
        ("capacity --sweep --keys 5000".to_owned(), 1, "256 MiB"),
        ("bench --workload get --keys 99999".to_owned(), 1, "256 MiB"),
    ] {
        let (code, said) = end(start(&target, &words));
        let names_it = said
            .replace('\n', " ")
            .contains(&format!("a quota of {quota}"));
        assert!(code == Some(exit) && names_it, "{words}: {code:?} {said}");
        assert_eq!(status(&target).header.unwrap().revision, 1, "{words}");
    }
}

/// The oldest etcd reports its quota only as a metric.
#[test]
#[ignore = "tests/run compat"]
fn shared_store_keeps_history_and_headroom() {
    let oldest = peer::etcds().pop().unwrap();
    for kind in [Kind::Stoa(2), Kind::EtcdAt(oldest.path)] {
        let target = with_small_quota(kind);
        let revision = put(&target, "theirs");
        let [bench, .., large_keys] = greedy_runs();
        for words in [large_keys, bench] {
            let (_, said) = end(start(&target, &words));
            assert_eq!(status(&target).errors, [""; 0], "{words}: {said}");
            put(&target, "theirs");
            assert_eq!(keys(&target), ["theirs"]);
            assert_eq!(keys_at(&target, revision), ["theirs"]);
            if !said.contains("too little room") {
                let notes = &report(&target)["target"];
                assert_eq!(notes["quota_bytes"], QUOTA);
                assert_eq!(notes["stopped_at_quota"], true);
            }
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn existing_alarm_blocks_run_and_is_kept() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let request = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate as i32,
        member_id: status(&target).header.unwrap().member_id,
        alarm: pb::AlarmType::Nospace as i32,
    };
    ask(&target, async |client| client.alarm(&request).await).unwrap();
    let words = format!("{BENCH} --workload put --duration 100ms");
    let (code, said) = end(start(&target, &words));
    assert_eq!(code, Some(1), "{said}");
    assert!(said.contains("NOSPACE"), "{said}");
    assert_eq!(status(&target).errors.len(), 1);
}

#[test]
#[ignore = "tests/run system"]
fn run_stops_short_of_the_memory_and_the_disk() {
    let (memory, volume) = (Cgroup::new(128).unwrap(), Volume::mount(256).unwrap());
    let small_memory = Launch {
        cgroups: vec![memory.dir().to_owned()],
        ..Launch::default()
    };
    let small_disk = Launch {
        dir: volume.path().to_owned(),
        ..Launch::default()
    };
    for (launch, load, cause) in [
        (small_memory, "txn --txn-keys 100 --value-size 8", "index"),
        (small_disk, "put --value-size 20000", "volume"),
    ] {
        let mut target = Target::prepare_as(Kind::Stoa(1), &[], launch).unwrap();
        target.restart().unwrap();
        put(&target, "foreign");
        let (_, said) = end(start(
            &target,
            &format!("bench --keys 2000000 --duration 1h --workload {load}"),
        ));
        assert_eq!(status(&target).errors, [""; 0], "{said}");
        assert!(said.contains(cause), "{said}");
        put(&target, "foreign");
    }
}

#[test]
#[ignore = "tests/run system"]
fn run_that_leaves_an_alarm_fails() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    put(&target, "foreign");
    let mut process = start(&target, &format!("{BENCH} --workload put --duration 1h"));
    wait_until(&mut process, || {
        status(&target).header.unwrap().revision > 100
    });
    let alarm = pb::AlarmRequest {
        action: pb::alarm_request::AlarmAction::Activate.into(),
        member_id: 1,
        alarm: pb::AlarmType::Nospace.into(),
    };
    ask(&target, async |client| client.alarm(&alarm).await).unwrap();
    let (code, said) = end(process);
    assert_eq!(code, Some(1), "{said}");
    assert_eq!(report(&target)["target"]["left_alarm"], true);
}
