//! Runs several generators against one server, as if on several machines, and merges their reports.
#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};
use testkit::node::loadgen;
use testkit::process::Process;
use testkit::target::{Kind, Target};

use crate::loadgen_guard::{QUOTA, end, keys, keys_at, put, status, wait_until, with_small_quota};

/// Runs the program in the server's folder, where it writes `NAME.json`.
fn start(target: &Target, name: &str, words: &str) -> Process {
    let (mut command, log) = (Command::new(loadgen().unwrap()), target.home().join(name));
    let _ = std::fs::remove_file(&log);
    command
        .current_dir(target.home())
        .args(words.split_whitespace());
    Process::spawn(command.arg(format!("--json={name}.json")), &log).unwrap()
}

fn report(target: &Target, name: &str) -> Value {
    let bytes = std::fs::read(target.home().join(format!("{name}.json")));
    serde_json::from_slice(&bytes.unwrap()).unwrap()
}

/// Starts generators `a` and `b`, which begin in `lead` seconds.
fn start_both(target: &Target, lead: u64, words: [&str; 2]) -> [Process; 2] {
    let at = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap()
        .as_secs()
        + lead;
    let both = format!(
        "bench --endpoints {} --warmup 0s --threads 2",
        target.endpoint()
    );
    [("a", 1), ("b", 2)].map(|(name, share)| {
        let own = words[share - 1];
        start(
            target,
            name,
            &format!("{both} --start-at {at} --share {share}/2 {own}"),
        )
    })
}

/// Runs both to their end. Returns the store's revision before that.
fn run_both(target: &Target, words: [&str; 2]) -> i64 {
    // A generator that misses the start says so, and a slower machine then gets more time.
    for lead in [3, 15, 60] {
        let before = status(target).header.unwrap().revision;
        let ended = start_both(target, lead, words).map(end);
        if ended.iter().all(|(_, said)| !said.contains("--start-at")) {
            return before;
        }
    }
    panic!("the generators never started in time");
}

#[test]
#[ignore = "tests/run system"]
fn merged_counts_are_the_servers_own() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let load = "--workload put --keys 20 --duration 1s --check --keep-keys";
    let before = run_both(&target, [&format!("{load} --clients 2"), load]);
    let (code, said) = end(start(&target, "sum", "merge b.json a.json"));
    assert_eq!(code, Some(0), "{said}");
    let [a, b, sum] = ["a", "b", "sum"].map(|name| report(&target, name));
    assert_eq!(
        sum["operations"],
        status(&target).header.unwrap().revision - before
    );
    assert_eq!(sum["generator"]["threads"], 4);
    let all = |path: &str| [&a, &b, &sum].map(|it| it.pointer(path).unwrap().as_f64().unwrap());
    for path in [
        "/latency_us/count",
        "/operations_per_second",
        "/check/compared",
    ] {
        let [a, b, sum] = all(path);
        assert_eq!(a + b, sum, "{path}");
    }
    let [slow_a, slow_b, slowest] = all("/latency_us/max");
    assert_eq!(slow_a.max(slow_b), slowest);
    for (words, wanted, says) in [
        ("compare a.json sum.json", 0, "generators"),
        (
            "merge a.json b.json --objective p50<1us",
            3,
            "missed p50<1us",
        ),
        ("merge a.json", 5, "share 2/2 is missing"),
        ("merge a.json b.json a.json", 1, "both share 1/2"),
        ("merge a.json sum.json", 1, "merged already"),
        ("merge a.json b.json --html b.json", 1, "another file"),
    ] {
        let (code, said) = end(start(&target, "out", words));
        assert!(
            code == Some(wanted) && said.contains(says),
            "{words}: {code:?} {said}"
        );
    }
    for (path, value, says) in [
        (
            "/mergeable/load/start_at/secs_since_epoch",
            json!(1),
            "differ in --start-at",
        ),
        (
            "/mergeable/load/value_size",
            json!(1.0),
            "differ in --value-size",
        ),
        (
            "/mergeable/outcome/results/lateness",
            json!("HISTF"),
            "other.json is damaged",
        ),
        ("/mergeable", Value::Null, "without --share"),
        ("/server/cluster_id", json!("1"), "different clusters"),
    ] {
        let mut other = b.clone();
        *other.pointer_mut(path).unwrap() = value;
        std::fs::write(target.home().join("other.json"), other.to_string()).unwrap();
        let (code, said) = end(start(&target, "out", "merge a.json other.json"));
        assert!(code == Some(1) && said.contains(says), "{path}: {said}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_generator_removes_only_its_share_of_the_keys() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let load = "--workload get --keys 21";
    let [mut a, b] = start_both(&target, 3000, [load, &format!("{load} --wipe")]);
    wait_until(&mut a, || keys(&target).len() == 21);
    for (generator, left) in [(a, 10), (b, 0)] {
        generator.signal(libc::SIGINT).unwrap();
        let (_, said) = end(generator);
        assert_eq!(keys(&target).len(), left, "{said}");
    }
}

#[test]
#[ignore = "tests/run compat"]
fn generators_together_stop_below_the_quota() {
    let greedy = "--workload put --keys 20 --value-size 100000 --duration 1h";
    for kind in Kind::Stoa(2).and_etcd() {
        let target = with_small_quota(kind);
        run_both(&target, [greedy; 2]);
        let (code, said) = end(start(&target, "sum", "merge a.json b.json"));
        assert!(
            code == Some(5) && said.contains("stopped short of"),
            "{said}"
        );
        assert!(!said.contains("NOSPACE"), "{said}");
        assert!(status(&target).db_size < QUOTA / 4, "{said}");
        let revision = put(&target, "theirs");
        run_both(&target, [greedy; 2]);
        put(&target, "theirs");
        assert_eq!([keys(&target), keys_at(&target, revision)], [["theirs"]; 2]);
    }
}

#[test]
#[ignore = "tests/run compat"]
fn runs_that_a_wrong_clock_kept_apart_do_not_add_up() {
    for kind in Kind::Stoa(1).and_etcd() {
        let target = Target::start(kind, &[]).unwrap();
        let at = UNIX_EPOCH.elapsed().unwrap().as_secs() + 15;
        let both = [("+0", 1), ("-4", 2)].map(|(error, share)| {
            let words = format!(
                "bench --workload get --keys 2 --rate 9 --warmup 0s --duration 2s --start-at {at} \
                 --share {share}/2 --json {share}.json --endpoints {}",
                target.endpoint()
            );
            let mut command = Command::new("faketime");
            command.args(["--exclude-monotonic", "-f", error]);
            command.arg(loadgen().unwrap()).args(words.split(' '));
            let log = target.home().join(error);
            Process::spawn(command.current_dir(target.home()), &log).unwrap()
        });
        assert_eq!(both.map(|one| end(one).0), [Some(0); 2]);
        let (code, said) = end(start(&target, "sum", "merge 1.json 2.json"));
        assert!(code == Some(1) && said.contains("s apart"), "{said}");
    }
}
