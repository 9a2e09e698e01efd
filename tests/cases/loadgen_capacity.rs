//! Runs `stoa-loadgen capacity` against real servers: the reported rate was sustained, `--question`
//! is answered from it, and no keys are left behind.
#![allow(clippy::unwrap_used)]

use std::process::Command;
use std::time::Duration;

use serde_json::{Value, json};
use testkit::node::loadgen;
use testkit::proxy::Proxy;
use testkit::target::{Kind, Target};

use crate::loadgen_guard::{self as guard, keys, keys_at, put, status, with_small_quota};

/// A loose objective, since the machine may be busy.
const QUICK: &str = "--trial 300ms --hold 1s --objective p50<20s,errors=0";

/// The report of a run that must exit with `code` and have `words` in its verdict.
fn capacity(target: &Target, args: &str, code: i32, words: &str) -> Value {
    let process = guard::start(target, &format!("capacity {args}"));
    ended(target, process, code, words)
}

fn ended(target: &Target, process: testkit::process::Process, code: i32, words: &str) -> Value {
    let (exit, said) = guard::end(process);
    assert_eq!(exit, Some(code), "{said}");
    let json = guard::report(target);
    let verdict = json["summary"]["verdict"].to_string();
    assert!(verdict.contains(words), "{said}");
    json
}

#[test]
#[ignore = "tests/run release"]
fn reported_rate_passed_its_hold_trial() {
    for kind in Kind::Stoa(2).and_etcd() {
        let target = Target::start(kind, &[]).unwrap();
        let args = "--workload put,get,range --value-size 100,2000 --keys 500 --max-rate 400";
        let json = capacity(&target, &format!("{QUICK} {args}"), 0, "at least 400/s");
        assert_eq!(json["met"], true);
        let searches = json["searches"].as_array().unwrap();
        assert_eq!(searches.len(), 6, "each workload with each size");
        for search in searches {
            // Trials at 100, 200 and 400, then 400 for the hold time.
            assert_eq!(search["operations_per_second"], 400.0, "{search}");
            let steps = search["steps"].as_array().unwrap();
            assert_eq!(steps.len(), 4, "{search}");
            let last = steps.last().unwrap();
            assert_eq!(json!([last["met"], last["errors"]]), json!([true, 0]));
            assert_eq!(last["operations"], 400, "all that was due in 1 s");
        }
        assert_eq!(keys(&target), [""; 0], "its keys are gone");
    }
}

#[test]
#[ignore = "tests/run system"]
fn unreachable_objective_exits_with_3() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let args = "--hold 1s --objective max<1us --first-rate 4 --question 1~node --keys 9";
    let json = capacity(&target, args, 3, "does not fit");
    assert_eq!(json["searches"][0]["operations_per_second"], 0.0);
    // The first and the last failure are confirmed.
    let steps = json["searches"][0]["steps"].as_array().unwrap().iter();
    let mut rates: Vec<f64> = steps.map(|step| step["rate"].as_f64().unwrap()).collect();
    rates.dedup();
    assert_eq!(rates, [4.0, 2.0, 1.0]);
    assert_eq!(json["met"], false);
}

#[test]
#[ignore = "tests/run release"]
fn a_cluster_fits_only_at_its_size_and_rate() {
    let target = Target::start(Kind::Stoa(2), &[]).unwrap();
    let args = format!("{QUICK} --question 51~nodes,30~pods,0.4~changes --max-rate");
    capacity(&target, &format!("{args} 100 --keys 9"), 5, "held only");
    capacity(&target, &format!("{args} 5"), 5, "not tested");
    // 5 renewals, 0.17 status updates and 0.2 pod replacements of 23 operations a second.
    let fits = "fits with at least 90% to spare";
    let json = capacity(
        &target,
        &format!("{args} 100 --threads 2 --keep-keys"),
        0,
        fits,
    );
    assert_eq!(keys(&target).len(), 2 * 51 + 30 + 3 * 2 + 3600);
    let planned = json["searches"][0]["plan"]["store_bytes"]["value"].as_f64();
    let ratio = status(&target).db_size_in_use as f64 / planned.unwrap();
    assert!((0.8..1.2).contains(&ratio), "{ratio}");
}

#[test]
#[ignore = "tests/run system"]
fn a_cluster_above_the_quota_does_not_fit() {
    let target = with_small_quota(Kind::Stoa(1));
    for keys in ["--keys 10", ""] {
        let args = format!("{QUICK} --question 500~nodes --max-rate 100 {keys}");
        capacity(&target, &args, 3, "does not fit");
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_question_gets_the_same_sizes_without_a_server_as_from_every_command() {
    // In a network of its own, nothing listens at the default endpoint.
    let mut command = Command::new("unshare");
    command.arg("--net").arg(loadgen().unwrap());
    let words = ["capacity", "--question", "10,000 nodes", "--json", "-"];
    let out = command.args(words).output().unwrap();
    let said = String::from_utf8_lossy(&out.stderr);
    assert!(
        out.status.success() && said.contains("Disk's random reads"),
        "{said}"
    );
    let alone: Value = serde_json::from_slice(&out.stdout).unwrap();
    assert_eq!(alone["question"]["fits"], Value::Null);

    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let advice = format!("--quota-backend-bytes={}", 6_u64 << 30);
    let checked = capacity(&target, "--question 10000~nodes", 3, &advice);
    for key in [
        "memory_bytes",
        "cores",
        "quota_bytes",
        "disk_bytes",
        "disk_sync_p99_us",
    ] {
        let [alone, checked] = [&alone, &checked].map(|it| &it["searches"][0]["plan"][key]);
        assert_eq!(alone["basis"], "estimated", "{key}");
        assert_eq!(alone["value"], checked["value"], "{key}");
    }
    let play = guard::start(&target, "kubernetes --nodes 10000");
    assert!(guard::end(play).1.contains(&advice));
}

#[test]
#[ignore = "tests/run compat"]
fn a_search_may_write_more_than_the_quota() {
    for target in Kind::Stoa(2).and_etcd().into_iter().map(with_small_quota) {
        let args = "--objective p50<20s --keys 9 --value-size 20000 --max-rate 100 --trial 1s";
        let json = capacity(&target, &format!("{args} --hold 9s"), 0, "at least 100/s");
        assert_eq!(json["searches"][0]["steady_state"], true);
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_search_that_the_quota_stops_gives_a_lower_bound() {
    let target = with_small_quota(Kind::Stoa(1));
    let revision = put(&target, "theirs");
    let args = "--objective p50<20s --keys 9 --value-size 50000 --max-rate 100 --trial 100ms";
    let sentence = "load met the objective (p50<20s) with at least 100/s";
    let json = capacity(&target, args, 5, sentence);
    assert_eq!(json["searches"][0]["steady_state"], false);
    assert_eq!(keys_at(&target, revision), ["theirs"]);
}

#[test]
#[ignore = "tests/run release"]
fn a_foreign_key_ends_the_compactions() {
    for key in ["theirs", "/stoa-loadgen/capacity/keys/theirs"] {
        let target = Target::start(Kind::Stoa(1), &[]).unwrap();
        let args = "capacity --keys 9 --value-size 30000 --trial 1h --compact-every 20ms";
        let mut process = guard::start(&target, args);
        let newest = || status(&target).header.unwrap().revision;
        guard::wait_until(&mut process, || newest() > 20);
        let revision = put(&target, key);
        guard::wait_until(&mut process, || newest() > revision + 50);
        process.signal(libc::SIGINT).unwrap();
        ended(&target, process, 5, "ended early");
        assert!(keys_at(&target, revision).iter().any(|it| it == key));
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_sweep_repeats_every_load() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let before = put(&target, "theirs");
    let args = "--sweep --keys 9 --clients 1,3 --threads 2 --rounds 2 --trial 1s --value-size 999";
    let json = capacity(
        &target,
        &format!("{args} --read-percent 0,100"),
        0,
        "not in a steady state",
    );
    // Only the two loads without reads have written, for a second in each round.
    let rate = |n: usize| json["sweep"][n]["operations_per_second"].as_f64().unwrap();
    let written = (status(&target).header.unwrap().revision - before) as f64;
    // The rest is two fills of 256 KiB, and what was in flight.
    let uncounted = written - 2.0 * (rate(0) + rate(1));
    assert!((0.0..530.0).contains(&uncounted), "{uncounted}");
}

#[test]
#[ignore = "tests/run system"]
fn bad_arguments_give_clear_errors() {
    let (_socket, gone) = crate::loadgen_guard::closed_endpoint();
    for (args, words) in [
        (["--objective", "fast"], "p99<10ms,errors=0"),
        (["--question", "many nodes"], "5000 nodes, 150000 pods"),
        (["--question", "1 node, 1.500 changes"], "ambiguous"),
        (["--hold", "0s"], "longer than 0s"),
        (["--value-size", "1,024"], "write 1024, not 1,024"),
        (["--value-size", "16,384"], "For one number, write 16384"),
        (
            ["--question", "10000 nodes"],
            "an estimated 4 GiB of memory",
        ),
        (["--conns", "1"], "cannot connect to 127.0.0.1:"),
        (["--seed", "1"], "cannot connect to 127.0.0.1:"),
    ] {
        let mut command = Command::new(loadgen().unwrap());
        command.args(["capacity", "--endpoints", &gone]);
        let out = command.args(args).output().unwrap();
        assert!(!out.status.success());
        let text = String::from_utf8_lossy(&out.stderr).into_owned();
        assert!(text.contains(words), "{args:?}: {text}");
        assert!(!text.contains("panicked"), "{text}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn one_pause_does_not_decide_a_search() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let args = "capacity --keys 9 --value-size 30000 --objective max<8s --first-rate 10 \
                --max-rate 20 --trial 4s --hold 5s";
    let mut process = guard::start(&target, args);
    // Filling the store takes one revision.
    guard::wait_until(&mut process, || {
        status(&target).header.unwrap().revision > 2
    });
    target.process().signal(libc::SIGSTOP).unwrap();
    std::thread::sleep(Duration::from_secs(10));
    target.process().signal(libc::SIGCONT).unwrap();
    let json = ended(&target, process, 0, "at least 20/s");
    let steps = json["searches"][0]["steps"].as_array().unwrap();
    assert!(steps.iter().any(|step| step["met"] == false));
}

#[test]
#[ignore = "tests/run release"]
fn a_plan_passes_only_if_its_rate_was_met_and_its_store_fits() {
    let target = with_small_quota(Kind::Stoa(1));
    for (plan, code, words) in [
        ("--plan-rate 50", 5, "50/s were not tested"),
        ("--plan-rate 20", 0, "fits with at least 50%"),
        ("--plan-rate 20 --plan-keys 150000", 3, "too little room"),
    ] {
        capacity(
            &target,
            &format!("{QUICK} --keys 9 --max-rate 40 --plan-history 9s {plan}"),
            code,
            words,
        );
    }
}

#[test]
#[ignore = "tests/run release"]
fn a_question_is_judged_as_the_play_is() {
    let target = Target::start(Kind::Stoa(1), &[]).unwrap();
    let relay = Proxy::start(target.addr(), Duration::from_millis(10)).unwrap();
    let run = |words| {
        guard::end(guard::start_at(&relay.addr().to_string(), &target, words));
        guard::report(&target)
    };
    let limits = |json: &Value| {
        let all = json["objectives"].as_array().unwrap().iter();
        let of_pods = all.filter(|it| it["name"].to_string().contains("of pods"));
        let limit = |it: &Value| format!("{} {}", it["name"], it["limit"]);
        std::collections::BTreeSet::from_iter(of_pods.map(limit))
    };
    let played = run("kubernetes --nodes 5 --duration 1s");
    // A real cluster's keys are in no question's way.
    let revision = put(&target, "/registry/minions/node-000001");
    let asked = run("capacity --question 5~nodes --hold 1s --max-rate 100");
    assert_eq!(asked["objective"], "p99<1s,errors=0");
    assert_eq!(limits(&asked["question"]), limits(&played));
    assert_eq!(keys(&target), keys_at(&target, revision));
}
