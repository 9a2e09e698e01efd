//! Runs `stoa-loadgen kubernetes` against real servers: the load matches its model, no restart or
//! crash loses an event, and every verdict is earned.
#![allow(clippy::unwrap_used)]

pub(crate) mod real;
mod recorder;

use std::io::{Read, Write};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use serde_json::{Value, json};
use testkit::client::{Client, pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::process::Process;
use testkit::proxy::{Direction, intercept};
use testkit::raw::{frame, kind};
use testkit::target::{Kind, Target};

use crate::loadgen_guard::{closed_endpoint, keys, wait_until};

const SMALL: &str = "--nodes 20 --changes 20 --node-bytes 2000";
/// Objectives that a busy machine meets too.
const LAX: &str = "--write-objective 1h --lag-objective 1h --list-objective 1h --read-every 0s \
                   --count-every 0s";

struct Run(Process, tempfile::TempDir);

impl Run {
    fn start(endpoints: &str, flags: &str) -> Run {
        let dir = tempfile::tempdir().unwrap();
        let words = format!("kubernetes --json json --html html --endpoints {endpoints} {flags}");
        let mut command = Command::new(testkit::node::loadgen().unwrap());
        command.args(words.split_whitespace()).current_dir(&dir);
        let log = dir.path().join("log");
        Run(Process::spawn(&mut command, &log).unwrap(), dir)
    }

    /// Waits for the measured load, which shows in a pod of the second generation.
    fn under_load(mut self, target: &Target) -> Run {
        let is_new = |key: &String| key.contains("-00000001-");
        wait_until(&mut self.0, || keys(target).iter().any(is_new));
        self
    }

    /// The JSON report, with the `exit` code and what the program `said`.
    fn end(mut self) -> Value {
        let exit = self.0.wait_exit(WAIT_TIMEOUT).unwrap().code();
        let json = std::fs::read(self.1.path().join("json")).unwrap_or_default();
        let mut json: Value = serde_json::from_slice(&json).unwrap_or_default();
        (json["exit"], json["said"]) = (json!(exit), json!(self.0.log_text()));
        json
    }
}

fn play(target: &Target, flags: &str) -> Run {
    Run::start(&target.endpoint(), &format!("{SMALL} {flags}"))
}

/// Asserts a report's values, and that the program said `words`.
#[track_caller]
fn expect(json: &Value, values: Value, words: &str) {
    let said = json["said"].as_str().unwrap();
    for (key, value) in values.as_object().unwrap() {
        assert_eq!(json[key], *value, "{key}: {said}");
    }
    assert!(said.contains(words), "{words}: {said}");
}

#[track_caller]
fn assert_consistent(json: &Value) {
    let consistent = json!({"caches_equal": true, "gaps": 0, "lost": 0});
    expect(json, consistent, "");
    assert_eq!(json["caches"].as_array().unwrap().len(), 2 * 6);
}

/// The sum of `key` over the entries of a list that have all of the comma-separated `values`.
fn sum(list: &Value, values: &str, key: &str) -> u64 {
    let has = |one: &&Value| values.split(',').all(|v| one.to_string().contains(v));
    let entries = list.as_array().unwrap().iter().filter(has);
    entries.map(|one| one[key].as_f64().unwrap() as u64).sum()
}

#[test]
#[ignore = "tests/run release"]
fn load_follows_model_and_caches_match_lists() {
    for kind in [Kind::Stoa(4).and_etcd(), vec![Kind::Stoa(1)]].concat() {
        let target = Target::start(kind, &[]).unwrap();
        // The pods take two pages.
        let flags = "--duration 8s --restart-apiserver-every 0s --threads 3 --pods-per-node 510";
        let json = play(&target, &format!("{flags} --pod-bytes 16")).end();
        assert_consistent(&json);
        expect(&json, json!({"errors": 0, "conflicts": 0}), "no relists");
        assert_eq!(sum(&json["caches"], "pods", "objects"), 2 * 10_200);
        let done = |what| sum(&json["by_resource"], what, "count");
        let replaced = done("pods,create");
        assert!((40..140).contains(&replaced), "{replaced} of about 80");
        let steps = ["pods,update", "pods,delete", "events", "deployments"];
        assert_eq!(steps.map(done), [6, 1, 5, 2].map(|each| each * replaced));
        assert!((1..=20).contains(&done("leases")));
        let watched = done("") - done("events");
        assert_eq!(json["watch_lag_us"]["count"], 2 * watched);
        assert!(json["server_rss_bytes"].as_u64() > Some(1 << 20));
    }
}

#[test]
#[ignore = "tests/run release"]
fn a_default_run_has_the_hard_parts() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let json = play(&target, "--duration 20s --keep-keys").end();
    assert_eq!(sum(&json["apiservers"], "", "compactions"), 1);
    expect(&json, json!({"left_out": []}), "");
    assert_consistent(&json);
    let again = |flags| play(&target, &format!("--duration 1s {flags}")).end();
    expect(&again(""), json!({"exit": 1}), "give --wipe");
    let young = again("--wipe --age 0s --compact-every 0s");
    expect(&young, json!({}), "no compactions and no expired events");
}

#[test]
#[ignore = "tests/run release"]
fn storms_leave_the_caches_consistent() {
    for kind in Kind::Stoa(2).and_etcd() {
        let target = Target::start(kind, &[]).unwrap();
        let flags = "--nodes 6 --changes 0 --duration 1s --threads 2 --range-stream --storm";
        let json = Run::start(&target.endpoint(), &format!("{flags} create,zone,restart")).end();
        assert_consistent(&json);
        expect(&json, json!({"errors": 0}), "writes in the zone failure");
        assert_eq!(sum(&json["caches"], "pods", "objects"), 2 * (180 + 6));
        let updates = sum(&json["by_resource"], "pods,update", "count");
        assert_eq!(updates, 4 * 6 + 2 * 180 / 3);
        assert!(sum(&json["apiservers"], "", "lists") >= (2 + 1 + 2) * 61);
    }
}

#[test]
#[ignore = "tests/run release"]
fn crashes_among_compactions_lose_no_events() {
    for kind in Kind::Stoa(3).and_etcd() {
        let mut target = Target::start(kind, &[]).unwrap();
        let flags = "--duration 1h --compact-every 1s --read-every 50ms --threads 2";
        let mut played = play(&target, flags).under_load(&target);
        for _ in 0..3 {
            target.kill();
            target.restart().unwrap();
            let revision = || run(target.status()).unwrap().header.unwrap().revision;
            let goal = revision() + 700;
            wait_until(&mut played.0, || revision() > goal);
        }
        played.0.signal(libc::SIGINT).unwrap();
        let json = played.end();
        assert_consistent(&json);
        expect(&json, json!({"exit": 5, "ended_early": true}), "UNAVAIL");
        assert!(sum(&json["apiservers"], "", "resumes") >= 2 * 61);
        assert!(sum(&json["apiservers"], "", "compactions") > 0);
    }
}

#[test]
#[ignore = "tests/run release"]
fn apiservers_leave_a_dead_leader() {
    let mut members = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
    let leader = run(Target::leader(&members));
    members.swap(0, leader);
    let endpoints: Vec<_> = members.iter().map(Target::endpoint).collect();
    let flags = format!("{SMALL} --duration 10s --compact-every 0s");
    let played = Run::start(&endpoints.join(","), &flags).under_load(&members[0]);
    members[0].kill();
    let json = played.end();
    assert_consistent(&json);
    expect(&json, json!({"exit": 3}), "UNAVAILABLE");
    // Two starts and a restart. Broken watches go on without a list.
    assert_eq!(sum(&json["apiservers"], "", "lists"), 3 * 61);
}

#[test]
#[ignore = "tests/run system"]
fn a_lost_object_is_a_violation_although_nobody_writes_it_again() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let played = play(&target, "--duration 1h --threads 2").under_load(&target);
    let key = "/registry/minions/node-000001".into();
    let request = pb::DeleteRangeRequest {
        key,
        ..Default::default()
    };
    let connect = async || Client::connect(target.addr()).await.unwrap();
    run(async { connect().await.delete_range(&request).await }).unwrap();
    played.0.signal(libc::SIGINT).unwrap();
    expect(&played.end(), json!({"exit": 4}), "Consistency violation");
}

#[test]
#[ignore = "tests/run release"]
fn a_search_that_is_stopped_or_capped_says_at_least() {
    let target = Target::start(Kind::Stoa(1), &["--quota-backend-bytes", "16777216"]).unwrap();
    let capped = "--max-nodes 30 --changes 40 --age 0s";
    for (flags, exit) in [("", 5), ("--threads 4", 5), (capped, 0)] {
        let flags = format!("--find-nodes --nodes 30 --duration 1s {LAX} {flags}");
        let json = Run::start(&target.endpoint(), &flags).end();
        expect(&json, json!({"exit": exit}), "met for at least");
        assert!(run(target.status()).unwrap().errors.is_empty() && keys(&target).is_empty());
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_consistent_read_may_take_three_seconds() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let json = play(&target, "--duration 1s --read-every 50ms").end();
    assert_eq!(sum(&json["objectives"], "read of pods", "limit"), 3000);
}

#[test]
#[ignore = "tests/run system"]
fn a_few_writes_earn_no_pass() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let json = Run::start(
        &target.endpoint(),
        &format!("--nodes 50 --duration 1s {LAX}"),
    )
    .end();
    expect(&json, json!({"exit": 5, "held": false}), "takes 100 writes");
}

#[test]
#[ignore = "tests/run compat"]
fn a_change_of_leader_is_counted_and_marked_on_the_plots() {
    for kind in [Kind::Stoa(2), Kind::Etcd] {
        let three = Target::cluster(&kind, 3, &[]).unwrap();
        let mut played = play(&three[0], &format!("--duration 1h {LAX}")).under_load(&three[0]);
        let leader = run(Target::move_leader(&three)).unwrap();
        let status = || run(three[leader].status()).unwrap();
        let (id, revision) = (status().leader, status().header.unwrap().revision);
        // Two seconds of the load, so that the plots reach beyond the change.
        wait_until(&mut played.0, || {
            status().header.unwrap().revision > revision + 400
        });
        played.0.signal(libc::SIGINT).unwrap();
        played.0.wait_exit(WAIT_TIMEOUT).unwrap();
        let html = std::fs::read_to_string(played.1.path().join("html")).unwrap();
        let json = played.end();
        let change = json["leader_changes"].as_array().unwrap().last().unwrap();
        assert_eq!(change["leader"], format!("{id:x}"), "{kind:?}");
        assert!(change["to_seconds"].as_f64() > Some(0.0), "{change}");
        assert!(html.contains("The leader changed"), "{kind:?}");
        assert!(html.contains(&format!("s: new leader, term {}</li>", change["term"])));
    }
}

#[test]
#[ignore = "tests/run system"]
fn play_answers_data_with_pings_as_the_go_client_does() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let pings = Arc::new(AtomicUsize::new(0));
    let (seen, ping) = (pings.clone(), frame(kind::PING, 0, 0, &[0; 8]));
    let relay = intercept(target.addr(), move |direction, mut from, mut to| {
        let mut bytes = vec![0; 1 << 16];
        while let len @ 1.. = from.read(&mut bytes)? {
            if direction == Direction::Requests {
                let heads = bytes[..len].windows(9).filter(|head| *head == &ping[..9]);
                seen.fetch_add(heads.count(), Ordering::Relaxed);
            }
            to.write_all(&bytes[..len])?;
        }
        Ok(())
    });
    let flags = format!("{SMALL} {LAX} --duration 2s");
    let json = Run::start(&relay.unwrap().to_string(), &flags).end();
    expect(&json, json!({"errors": 0}), "");
    // At least each cache's connection has had data.
    assert!(pings.load(Ordering::Relaxed) >= 2 * 61);
}

#[test]
#[ignore = "tests/run system"]
fn the_server_is_not_blamed_for_too_few_pods() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let flags = format!("--nodes 1 --pods-per-node 1 --changes 99 --duration 1s {LAX}");
    let json = Run::start(&target.endpoint(), &flags).end();
    expect(&json, json!({"exit": 5}), "too few pods");
}

#[test]
#[ignore = "tests/run system"]
fn the_server_is_not_blamed_for_a_stalled_generator() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let flags = format!("--duration 12s {}", LAX.replacen("1h", "7s", 1));
    let played = play(&target, &flags).under_load(&target);
    played.0.signal(libc::SIGSTOP).unwrap();
    std::thread::sleep(std::time::Duration::from_secs(9));
    played.0.signal(libc::SIGCONT).unwrap();
    expect(&played.end(), json!({"exit": 5}), "generator was the limit");
}

#[test]
#[ignore = "tests/run system"]
fn bad_arguments_give_clear_errors() {
    let (_socket, gone) = closed_endpoint();
    for (flags, exit, words) in [
        ("--nodes 0", 2, "--nodes"),
        ("--duration 5", 2, "500ms, 60s, 5m or 1h"),
        ("--duration 10ms", 1, "at least 1s"),
        ("--read-every 1us", 1, "at least 1ms"),
        ("--changes=-1", 1, "--changes must be"),
        ("--endpoints ftp://localhost", 1, "http or https"),
        ("", 1, "cannot connect to 127.0.0.1:"),
    ] {
        let json = Run::start(&gone, flags).end();
        expect(&json, json!({"exit": exit}), words);
    }
}

/// One write after the other, the failure of a node with 300 pods would take 30 s, and its return
/// twice that.
#[test]
#[ignore = "tests/run release"]
fn a_distant_server_gets_the_whole_storm_in_time() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let delay = std::time::Duration::from_millis(50);
    let relay = testkit::proxy::Proxy::start(target.addr(), delay).unwrap();
    let flags = "--nodes 1 --pods-per-node 300 --changes 0 --duration 1s --storm zone";
    let json = Run::start(&relay.addr().to_string(), flags).end();
    assert_eq!(sum(&json["by_resource"], "pods,update", "count"), 600);
    assert!(sum(&json["storms"], "", "seconds") < 80);
    assert_eq!(sum(&json["objectives"], "overrun", "limit"), 5000);
}

#[test]
#[ignore = "tests/run system"]
fn a_report_leads_with_few_figures_and_names_the_storms_that_never_ran() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let played = play(&target, "--duration 1h --storm zone,create").under_load(&target);
    played.0.signal(libc::SIGINT).unwrap();
    let json = played.end();
    let (left_out, said) = (json["left_out"].to_string(), json["said"].as_str().unwrap());
    let lead = said.lines().skip_while(|it| !it.starts_with("objective"));
    let mut lists = said.lines().filter(|it| it.starts_with("list of pods "));
    let found = (
        left_out.contains(r#""zone failure","mass creation""#),
        (2..=6).contains(&lead.take_while(|it| !it.is_empty()).count()),
        // Two lists have neither a p99 nor a p99.9.
        lists.next().unwrap().matches('–').count(),
    );
    assert_eq!(found, (true, true, 2), "{said}");
}

#[test]
#[ignore = "tests/run system"]
fn play_writes_in_no_order_calls_every_endpoint_and_streams_periodic_lists() {
    let (target, runtime) = (
        Target::start(Kind::Stoa(2), &[]).unwrap(),
        tokio::runtime::Runtime::new().unwrap(),
    );
    let recorders = [(); 3].map(|()| recorder::start(&runtime, target.addr()));
    let endpoints = recorders.each_ref().map(|it| it.0.as_str()).join(",");
    let flags =
        "--duration 2s --apiservers 1 --list-every 1s --restart-apiserver-every 0s --keep-keys";
    let json = Run::start(
        &endpoints,
        &format!("{SMALL} {LAX} {flags} --compact-every 0s"),
    )
    .end();
    expect(
        &json,
        json!({"gaps": 0, "errors": 0, "kubernetes_version": "1.38", "pod_bytes": 4000}),
        "1.38",
    );
    // Each of the six caches that have objects lists at its start, and again.
    assert!(json["list_us"]["count"].as_u64() >= Some(2 * 6));
    for (_, requests) in recorders {
        let shapes = &requests.lock().unwrap().shapes;
        let streams = || shapes.keys().filter(|it| it.starts_with("RangeStream"));
        // Only the list that fills a cache is one stream, and only that requires a leader.
        assert!(streams().any(|it| it.contains("limit:10000")), "{shapes:?}");
        assert!(streams().all(|it| it.contains("limit:") != it.ends_with("hasleader")));
        for start in ["Txn compare", "RangeStream"] {
            assert!(
                shapes.keys().any(|it| it.starts_with(start)),
                "{start}: {shapes:?}"
            );
        }
    }
    let pods = run(async {
        Client::connect(target.addr())
            .await
            .unwrap()
            .get("/registry/pods/", "/registry/pods0")
            .await
    });
    let pods = pods.unwrap().kvs;
    assert!(
        pods.windows(2)
            .filter(|it| it[0].create_revision > it[1].create_revision)
            .count()
            > pods.len() / 4
    );
}
