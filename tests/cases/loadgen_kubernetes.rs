//! Runs `stoa-loadgen kubernetes` against real servers: the load matches its model, its caches
//! match the server's lists, and neither an apiserver restart nor a server crash loses an event.
#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;
use testkit::node::loadgen;
use testkit::process::Process;
use testkit::target::{Kind, Target};

/// How long a run may take beyond its own duration. Long, because the machine may be busy.
const LIMIT: Duration = testkit::limit::WAIT_TIMEOUT;

/// Exit code for missed objectives, which a busy machine can cause.
const NOT_HELD: i32 = 3;
const NO_VERDICT: i32 = 5;

/// One run of the program.
struct Run {
    target: Target,
    process: Process,
}

impl Run {
    /// Starts a run against a fresh server.
    fn begin(kind: Kind, args: &[&str]) -> Run {
        let target = Target::start(kind, &[]).unwrap();
        let process = play(&target, args);
        Run { target, process }
    }

    /// Waits for the run to exit. Returns its exit code and JSON report.
    fn end(&mut self) -> (i32, Value) {
        let status = self.process.wait_exit(LIMIT).unwrap();
        let json = std::fs::read(self.target.home().join("found.json"));
        let log = self.process.log_text();
        let json = json.unwrap_or_else(|e| panic!("{status}, no JSON ({e}):\n{log}"));
        (
            status.code().unwrap_or(-1),
            serde_json::from_slice(&json).unwrap(),
        )
    }

    /// Waits for the measured phase, which shows in the first Kubernetes events.
    fn wait_for_events(&mut self) {
        let began = Instant::now();
        while count(&self.target, "/registry/events/") == 0 {
            assert!(began.elapsed() < LIMIT, "{}", self.process.log_text());
            let ended = self.process.try_wait().unwrap();
            assert!(ended.is_none(), "{}", self.process.log_text());
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn play(target: &Target, args: &[&str]) -> Process {
    let mut command = Command::new(loadgen().unwrap());
    command
        .arg("kubernetes")
        .args(["--endpoints", &target.endpoint()]);
    command.arg("--json").arg(target.home().join("found.json"));
    command
        .args(["--html"])
        .arg(target.home().join("found.html"));
    command.args(args);
    Process::spawn(&mut command, &target.home().join("loadgen.log")).unwrap()
}

fn count(target: &Target, prefix: &str) -> i64 {
    use testkit::client::{Client, pb, run};
    run(async {
        let Ok(client) = Client::connect(target.addr()).await else {
            return 0;
        };
        let mut end = prefix.as_bytes().to_vec();
        *end.last_mut().unwrap() += 1;
        let request = pb::RangeRequest {
            key: prefix.as_bytes().to_vec().into(),
            range_end: end.into(),
            count_only: true,
            ..Default::default()
        };
        client
            .with_timeout(LIMIT)
            .range(&request)
            .await
            .map_or(0, |answer| answer.count)
    })
}

fn number(json: &Value, key: &str) -> f64 {
    json[key]
        .as_f64()
        .unwrap_or_else(|| panic!("{key}: {}", json[key]))
}

/// Asserts that every cache matches the server's list and saw no gaps.
fn assert_caches(json: &Value, apiservers: usize) {
    let caches = json["caches"].as_array().unwrap();
    assert_eq!(caches.len(), apiservers * 7);
    for cache in caches {
        assert_eq!(cache["equal"], true, "{cache}");
    }
    assert_eq!(json["caches_equal"], true);
    assert_eq!(number(json, "gaps"), 0.0);
    assert_eq!(number(json, "lost"), 0.0);
}

fn kinds() -> Vec<Kind> {
    Kind::Stoa(2).and_etcd()
}

/// Arguments that simulate a small cluster for `duration`.
fn small(duration: &'static str, more: &[&'static str]) -> Vec<&'static str> {
    let mut args = vec![
        "--nodes",
        "20",
        "--pods-per-node",
        "15",
        "--apiservers",
        "2",
    ];
    args.extend(["--changes", "20", "--node-bytes", "2000", "--seed", "7"]);
    args.extend(["--duration", duration]);
    args.extend(more);
    args
}

#[test]
#[ignore = "tests/run compat"]
fn load_follows_model_and_caches_match_lists() {
    for kind in kinds() {
        let more = ["--compact-every", "2s", "--keep-keys"];
        let mut game = Run::begin(kind, &small("8s", &more));
        let (code, json) = game.end();
        assert!(
            code == 0 || code == NOT_HELD,
            "{code}: {}",
            game.process.log_text()
        );
        assert_eq!(json["command"], "kubernetes");
        assert_eq!(
            (number(&json, "nodes"), number(&json, "pods")),
            (20.0, 300.0)
        );
        assert_caches(&json, 2);
        assert_eq!(number(&json, "errors"), 0.0, "{json:#}");
        // Each cache is complete: 20 leases, 20 nodes, 300 pods, 3 objects for each of 20 apps, and
        // events.
        let objects = |resource: &str| {
            let caches = json["caches"].as_array().unwrap();
            let of = caches.iter().filter(|c| c["resource"] == resource);
            of.map(|c| c["objects"].as_u64().unwrap())
                .collect::<Vec<_>>()
        };
        assert_eq!(objects("leases"), [20, 20]);
        assert_eq!(objects("pods"), [300, 300]);
        assert_eq!(objects("endpointslices"), [20, 20]);
        // Every pod replacement ran all of the model's steps. Their number is random.
        let by = json["by_resource"].as_array().unwrap();
        let done = |resource: &str, verb: &str| {
            let of = by
                .iter()
                .find(|w| w["resource"] == resource && w["verb"] == verb);
            of.map_or(0, |w| w["count"].as_u64().unwrap())
        };
        let replaced = done("pods", "create");
        assert!((20..200).contains(&replaced), "{replaced} of about 80");
        assert_eq!(done("pods", "update"), replaced * 6);
        assert_eq!(done("pods", "delete"), replaced);
        assert_eq!(done("events", "create"), replaced * 5);
        assert_eq!(objects("events"), [replaced * 5; 2]);
        assert_eq!(done("deployments", "update"), replaced * 2);
        // Every node renews its lease once in 10 s; 8 s are less than one round.
        assert!((1..=20).contains(&done("leases", "update")));
        // Every write is seen by every cache.
        let writes = number(&json, "writes");
        assert_eq!(
            json["watch_lag_us"]["count"].as_f64().unwrap(),
            writes * 2.0
        );
        // The first round only reads the present revision; one of two apiservers wins each turn.
        // On a busy machine there may be no second one.
        let compactions = json["apiservers"].as_array().unwrap().iter();
        let compactions: u64 = compactions
            .map(|a| a["compactions"].as_u64().unwrap())
            .sum();
        assert!(compactions <= 3, "{compactions}");
        assert_eq!(count(&game.target, "compact_rev_key"), 1, "none took turns");
        assert!(
            number(&json, "server_rss_bytes") > 1e6,
            "a local server is found"
        );
        let html = std::fs::read_to_string(game.target.home().join("found.html")).unwrap();
        assert!(html.contains("watch lag"));
    }
}

#[test]
#[ignore = "tests/run compat"]
fn restarted_apiserver_relists() {
    let more = ["--restart-apiserver-every", "2s", "--range-stream"];
    for kind in kinds() {
        let mut game = Run::begin(kind, &small("8s", &more));
        let (code, json) = game.end();
        assert!(
            code == 0 || code == NOT_HELD,
            "{code}: {}",
            game.process.log_text()
        );
        assert_caches(&json, 2);
        assert_eq!(number(&json, "errors"), 0.0, "{json:#}");
        let lists: u64 = (0..2)
            .map(|n| json["apiservers"][n]["lists"].as_u64().unwrap())
            .sum();
        // Two begin with 7 each; restarts after 2, 4 and 6 seconds.
        assert!(lists >= 14 + 7, "{lists}");
        assert_eq!(lists % 7, 0);
    }
}

#[test]
#[ignore = "tests/run compat"]
fn server_kill_loses_no_events() {
    for kind in kinds() {
        let mut game = Run::begin(kind, &small("12s", &[]));
        game.wait_for_events();
        game.target.kill();
        game.target.restart().unwrap();
        let (code, json) = game.end();
        assert_eq!(code, NOT_HELD, "{}", game.process.log_text());
        assert_caches(&json, 2);
        assert!(json["errors_by_code"]["UNAVAILABLE"].as_u64().unwrap() > 0);
        for apiserver in json["apiservers"].as_array().unwrap() {
            assert!(apiserver["resumes"].as_u64().unwrap() >= 7, "{apiserver}");
            assert_eq!(apiserver["lists"], 7, "watches went on without a list");
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn ctrl_c_reports_partial_results() {
    let args = small("10m", &[]);
    let mut game = Run::begin(Kind::Stoa(2), &args);
    game.wait_for_events();
    game.process.signal(libc::SIGINT).unwrap();
    let (code, json) = game.end();
    assert_eq!(code, NO_VERDICT);
    assert_eq!(json["ended_early"], true);
    assert!(number(&json, "measured_seconds") < 600.0);
    assert!(number(&json, "writes") > 0.0);
    assert_caches(&json, 2);
}

#[test]
#[ignore = "tests/run system"]
fn existing_registry_keys_require_wipe() {
    let mut game = Run::begin(Kind::Stoa(2), &small("1s", &["--keep-keys"]));
    let _ = game.end();
    let mut again = play(&game.target, &small("1s", &[]));
    assert_eq!(again.wait_exit(LIMIT).unwrap().code(), Some(1));
    let text = again.log_text();
    assert!(text.contains("keys below /registry/"), "{text}");
    assert!(text.contains("--wipe"), "{text}");
    let mut again = play(&game.target, &small("1s", &["--wipe"]));
    let code = again.wait_exit(LIMIT).unwrap().code();
    assert!(
        code == Some(0) || code == Some(NOT_HELD),
        "{}",
        again.log_text()
    );
    assert_eq!(count(&game.target, "/registry/"), 0);
}

#[test]
#[ignore = "tests/run system"]
fn bad_arguments_give_clear_errors() {
    let (_socket, gone) = crate::loadgen_guard::closed_endpoint();
    let bad = [
        (vec!["--nodes", "0"], "--nodes"),
        (vec!["--duration", "5"], "500ms, 60s, 5m or 1h"),
        (vec!["--duration", "10ms"], "at least 1s"),
        (vec!["--changes=-1"], "--changes must be"),
        (vec!["--endpoints", "ftp://localhost"], "http or https"),
        (vec![], "cannot connect to 127.0.0.1:"),
    ];
    for (args, words) in bad {
        let out = Command::new(loadgen().unwrap())
            .args(["kubernetes", "--endpoints", &gone])
            .args(&args)
            .output()
            .unwrap();
        assert!(!out.status.success());
        let text = String::from_utf8_lossy(&out.stderr).into_owned();
        assert!(text.contains(words), "{args:?}: {text}");
        assert!(!text.contains("panicked"), "{text}");
    }
}
