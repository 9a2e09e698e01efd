//! The plan of `stoa-loadgen capacity` against real servers, with and without a member down.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use serde_json::{Value, json};
use testkit::client::run;
use testkit::limit::WAIT_TIMEOUT;
use testkit::node::loadgen;
use testkit::process::Process;
use testkit::target::{Kind, Target};

const QUICK: &str = "capacity --trial 300ms --hold 300ms --objective p50<20s --first-rate 150 \
                     --max-rate 300 --keys 1500 --value-size 1000 --dial-timeout 30s";

fn start(targets: &[Target], words: &str) -> Process {
    let home = targets[0].home();
    let _ = std::fs::remove_file(home.join("run.log"));
    let endpoints: Vec<String> = targets.iter().map(Target::endpoint).collect();
    let mut command = Command::new(loadgen().unwrap());
    command
        .args(words.split_whitespace())
        .args(["--endpoints", &endpoints.join(",")]);
    command.arg("--json").arg(home.join("run.json"));
    Process::spawn(&mut command, &home.join("run.log")).unwrap()
}

/// The output and the report of a run that must succeed.
fn finish(mut process: Process, targets: &[Target]) -> (String, Value) {
    assert!(
        process.wait_exit(WAIT_TIMEOUT).unwrap().success(),
        "{}",
        process.log_text()
    );
    let json = std::fs::read(targets[0].home().join("run.json")).unwrap();
    (process.log_text(), serde_json::from_slice(&json).unwrap())
}

fn refusal(targets: &[Target], more: &str) -> String {
    let mut process = start(targets, &format!("{QUICK} {more}"));
    assert_eq!(process.wait_exit(WAIT_TIMEOUT).unwrap().code(), Some(1));
    process.log_text()
}

#[test]
#[ignore = "tests/run release"]
fn the_planned_store_size_comes_true() {
    for (kind, product, shards) in [(Kind::Stoa(3), "stoa", 3), (Kind::Etcd, "etcd", 1)] {
        let one = [Target::start(kind, &[]).unwrap()];
        let words = format!("{QUICK} --plan-rate 100 --plan-keys 6000 --plan-history 20s");
        let (said, json) = finish(start(&one, &words), &one);
        let (server, plan) = (&json["server"], &json["searches"][0]["plan"]);
        assert_eq!(server["product"], product);
        assert_eq!([&server["members"], &server["shards"]], [1, shards]);
        assert!(server["cores"].as_u64() >= Some(1), "{server}");
        for key in ["quota_bytes", "memory_bytes", "disk_bytes", "copy_seconds"] {
            assert_eq!(plan[key]["basis"], "estimated", "{plan}");
        }
        // Twice the smallest quota, and about 1 GiB for the WALs of any number of cores.
        assert!(plan["disk_bytes"]["value"].as_f64() < Some(2.2e9), "{plan}");
        assert_eq!(plan["rejoin_seconds"]["basis"], "unknown");
        for words in [
            server["version"].as_str().unwrap(),
            "Latency against rate",
            "no quorum",
        ] {
            assert!(said.contains(words), "{words}: {said}");
        }
        // About as many versions as were planned for.
        let words = QUICK.replace("1500", "7800") + " --keep-keys";
        finish(start(&one, &words), &one);
        let size = run(one[0].status()).unwrap().db_size_in_use as f64;
        let ratio = plan["store_bytes"]["value"].as_f64().unwrap() / size;
        assert!((0.7..1.3).contains(&ratio), "{product}: {ratio}");
        assert!(refusal(&one, "--wipe --member-down").contains("at least 3 voting members"));
    }
}

#[test]
#[ignore = "tests/run release"]
fn a_member_that_the_operator_stops_is_measured() {
    for kind in Kind::Stoa(2).and_etcd() {
        let mut three = Target::cluster(&kind, 3, &[]).unwrap();
        let words = format!("{QUICK} --plan-rate 75 --plan-history 9s --member-down");
        let mut process = start(&three, &words);
        process
            .wait_for_line("stop one member now", 0, WAIT_TIMEOUT)
            .unwrap();
        let leader = run(Target::leader(&three));
        three[leader].kill();
        let asked = format!("start {} again now", three[leader].endpoint());
        process.wait_for_line(&asked, 0, WAIT_TIMEOUT).unwrap();
        three[leader].restart().unwrap();
        let (said, json) = finish(process, &three);
        let plan = &json["searches"][0]["plan"];
        for key in [
            "rejoin_seconds",
            "member_down_per_second",
            "member_down_spare",
        ] {
            assert_eq!(plan[key]["basis"], "measured", "{said}");
        }
        assert_eq!(plan["member_down_spare"]["value"], 0.75, "{said}");
        assert_eq!(json["target"]["cleaned_up"], true);
    }
}

#[test]
#[ignore = "tests/run system"]
fn no_member_is_stopped_if_the_operator_stops_none() {
    let three = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
    assert!(refusal(&three[..2], "--member-down").contains("each of the 3 voting members"));
    assert!(refusal(&three, "--member-down --workload put,get").contains("one workload"));
    let words = format!("{QUICK} --plan-rate 100 --plan-history 9s --member-down 200ms");
    let (said, json) = finish(start(&three, &words), &three);
    assert!(said.contains("no single member was stopped"), "{said}");
    let spare = &json["searches"][0]["plan"]["member_down_spare"];
    assert_eq!(
        json!([spare["value"], spare["basis"]]),
        json!([0.5, "estimated"])
    );
    assert!(three.iter().all(|member| run(member.status()).is_ok()));
}
