//! Members on unequal machines agree on a shard count without flags. A used store keeps its own.
#![allow(clippy::unwrap_used)]

use testkit::client::run;
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::page::of_each_core;
use testkit::process::Process;
use testkit::target::{Kind, Target};

use super::unstarted::{assert_has, write};
use super::{connect, put};

const YIELDS: &str = "restarting with a peer's shard count";

/// No member campaigns, or gives up waiting for the last founder.
const PATIENT: &str = "--election-timeout=50000";

/// Stopped founders with these numbers of executors.
fn founders(cores: &[u16]) -> Vec<Target> {
    let mut targets = Target::prepare_cluster(&Kind::StoaByDefault, cores.len()).unwrap();
    for (target, cores) in targets.iter_mut().zip(cores) {
        target.set_extra(&["--cores", &cores.to_string()]);
    }
    targets
}

/// Starts a member with one more flag, and waits until it logs `line`.
fn run_until(target: &Target, flag: &str, line: &str) -> Process {
    let from = target.log_path().metadata().map_or(0, |it| it.len());
    let mut process = Process::spawn(target.command().arg(flag), &target.log_path()).unwrap();
    process.wait_for_line(line, from, WAIT_TIMEOUT).unwrap();
    process
}

fn shards_of(target: &Target) -> u64 {
    let each = of_each_core(target.addr(), "stoa_core_shards").unwrap();
    each.iter().sum()
}

fn all_serve_with(targets: &[Target], shards: u64) {
    run(async {
        let client = connect(&targets[0]).await;
        for n in 0..20 {
            put(&client, format!("all/{n}"), "v").await;
        }
    });
    for target in targets {
        assert_has(target, "all/19");
        assert_eq!(shards_of(target), shards);
    }
}

#[test]
#[ignore = "tests/run release"]
fn unequal_founders_agree_in_any_order() {
    for order in [&[][..], &[0, 1, 2], &[2, 1, 0]] {
        let mut targets = founders(&[1, 3, 5]);
        match order {
            [] => Target::restart_all(&mut targets).unwrap(),
            _ => Target::restart_in(&mut targets, order).unwrap(),
        }
        // The larger two may begin without the smallest.
        let shards = shards_of(&targets[0]);
        assert!(shards <= 2, "{shards} shards");
        all_serve_with(&targets, shards);
    }
}

#[test]
#[ignore = "tests/run release"]
fn quorum_takes_its_lowest_count_and_keeps_it() {
    let mut targets = founders(&[5, 3, 1]);
    Target::restart_all(&mut targets[..2]).unwrap();
    write(&targets[0], "k");
    drop(run_until(&targets[2], "--shards=7", "has 7 shards"));
    targets[2].restart().unwrap();
    all_serve_with(&targets, 2);
    Target::restart_all(&mut targets).unwrap();
    all_serve_with(&targets, 2);
    assert_has(&targets[2], "k");
}

#[test]
#[ignore = "tests/run system"]
fn one_founders_flag_decides() {
    let mut targets = founders(&[1, 1, 3]);
    targets[0].set_extra(&["--shards=5"]);
    Target::restart_all(&mut targets[..2]).unwrap();
    targets[2].restart().unwrap();
    all_serve_with(&targets, 5);
}

#[test]
#[ignore = "tests/run release"]
fn founder_that_is_killed_while_it_yields_starts_again() {
    let mut targets = founders(&[3, 5, 5]);
    let first = run_until(&targets[0], PATIENT, "serving peer traffic");
    drop((run_until(&targets[1], PATIENT, YIELDS), first));
    Target::restart_all(&mut targets[..2]).unwrap();
    targets[2].restart().unwrap();
    all_serve_with(&targets, 2);
}

#[test]
#[ignore = "tests/run system"]
fn founder_whose_quorum_moved_on_follows_the_election() {
    let mut targets = founders(&[3, 3, 1]);
    let patient = run_until(&targets[1], PATIENT, "serving peer traffic");
    let hasty = run_until(
        &targets[0],
        "--election-timeout=500",
        "serving peer traffic",
    );
    let deadline = Deadline::start();
    while targets[0].store_dir().join("JOINING").exists() {
        deadline.check();
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    drop((patient, hasty));
    Target::restart_all(&mut targets[1..]).unwrap();
    targets[0].restart().unwrap();
    all_serve_with(&targets, 1);
}

#[test]
#[ignore = "tests/run system"]
fn wiped_founder_with_another_count_is_still_recognized() {
    let mut targets = founders(&[3, 3]);
    Target::restart_all(&mut targets).unwrap();
    write(&targets[0], "k");
    targets[1].kill();
    std::fs::remove_dir_all(targets[1].data_dir()).unwrap();
    targets[1].set_extra(&["--cores=1"]);
    let (_, output) = targets[1].refused().unwrap();
    assert!(output.contains("has served in cluster"), "{output}");
}
