//! Mixed-version clusters of this release and an emulated next one. The newer format is written
//! only after all members have upgraded, and no longer after a downgrade.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use testkit::client::{Client, pb, run};
use testkit::page::page;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::clients::Clients;
use tests::snapshots::{LEVEL, command, said, text, tools};

use super::{TIMEOUT, WRITERS, with_etcd_in_long_runs};

/// The minor version by which clients know this release, and the next.
const OWN: u16 = 7;
const NEXT: u16 = 8;

/// The exit code of a release that is too old.
const OUTDATED: i32 = 25;

fn etcdctl() -> PathBuf {
    let [etcdctl, ..] = tools(LEVEL);
    etcdctl
}

fn downgrade(etcdctl: &Path, target: &Target, args: &[&str]) -> Command {
    let mut command = command(etcdctl, &["--endpoints", &target.endpoint(), "downgrade"]);
    command.args(args);
    command
}

/// Polls a member's HTTP endpoint until the body contains `part`.
fn until(target: &Target, path: &str, part: &str) {
    wait::until(|| {
        let (_, found) = page(target.addr(), path).unwrap();
        wait::check(found.contains(part), format!("never {part}: {found}"))
    });
}

fn is_at(targets: &[Target], minor: u16) {
    for target in targets {
        until(
            target,
            "/version",
            &format!(r#""etcdcluster":"3.{minor}.0""#),
        );
        until(target, "/version", &format!(r#""storage":"3.{minor}.0""#));
        let metric = format!(r#"etcd_cluster_version{{cluster_version="3.{minor}"}} 1"#);
        until(target, "/metrics", &metric);
    }
}

/// Waits until every member reports that the downgrade has finished.
async fn is_back(targets: &[Target]) {
    let begun = std::time::Instant::now();
    for target in targets {
        let client = Client::connect(target.addr()).await.unwrap();
        loop {
            let path = "/etcdserverpb.Maintenance/Status";
            let status = client.unary(path, &pb::StatusRequest {}).await;
            let status: pb::StatusResponse = status.unwrap();
            if status.downgrade_info.is_some_and(|info| !info.enabled) {
                break;
            }
            assert!(
                begun.elapsed() < testkit::limit::WAIT_TIMEOUT,
                "it never ended"
            );
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
}

/// Makes `target` start as the last release that clients know as 3.`minor`.
fn play(target: &mut Target, minor: u16) {
    target.play(engine::level::LEVEL + minor - OWN);
}

fn restart_as(target: &mut Target, minor: u16) {
    target.stop().unwrap();
    play(target, minor);
    target.restart().unwrap();
}

/// Runs a command that must fail and returns its output.
fn refused(mut command: Command) -> String {
    let out = command.output().unwrap();
    assert!(!out.status.success(), "{command:?}");
    text(&out)
}

#[test]
#[ignore = "tests/run release"]
fn cluster_upgrades_and_downgrades_under_load() {
    let etcdctl = etcdctl();
    let mut targets = Target::cluster(&Kind::Stoa(3), 3, &[]).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for at in 0..3 {
        // The cluster stays at the old level until the last member upgrades.
        is_at(&targets, OWN);
        clients.more(50).unwrap();
        restart_as(&mut targets[at], NEXT);
    }
    is_at(&targets, NEXT);
    clients.more(50).unwrap();

    // The old release can no longer join.
    targets[0].stop().unwrap();
    play(&mut targets[0], OWN);
    let (status, output) = targets[0].refused().unwrap();
    assert_eq!(status.code(), Some(OUTDATED), "{output}");
    assert!(output.contains("etcdctl downgrade enable 3.7"), "{output}");
    play(&mut targets[0], NEXT);
    targets[0].restart().unwrap();

    let ask = |args: &[&str]| downgrade(&etcdctl, &targets[1], args);
    for wrong in ["3.6", "3.8", "3.9", "4.7"] {
        let why = refused(ask(&["validate", wrong]));
        assert!(why.contains("invalid downgrade target version"), "{why}");
    }
    let told = said(ask(&["validate", "3.7.0"])).unwrap();
    assert_eq!(told, "Downgrade validate success, cluster version 3.8\n");
    let told = said(ask(&["enable", "3.7"])).unwrap();
    assert!(told.starts_with("Downgrade enable success"), "{told}");
    // Cancelling the downgrade restores the level.
    let told = said(ask(&["cancel"])).unwrap();
    assert!(told.starts_with("Downgrade cancel success"), "{told}");
    is_at(&targets, NEXT);
    said(ask(&["enable", "3.7"])).unwrap();

    for at in 0..3 {
        clients.more(50).unwrap();
        // The previous release can now read the data.
        is_at(&targets, OWN);
        restart_as(&mut targets[at], OWN);
    }
    clients.more(50).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
    // As in etcd, upgrading before the downgrade has finished would leave the old level in force.
    run(is_back(&targets));
    for target in &mut targets {
        restart_as(target, NEXT);
    }
    is_at(&targets, NEXT);
}

/// At startup a member may read a recorded level for itself that is older than the one in its log.
#[test]
#[ignore = "tests/run compat"]
fn killed_members_report_their_level_again() {
    let etcdctl = etcdctl();
    let mut targets = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
    let kill_as = |targets: &mut [Target], minor| {
        for target in targets {
            target.kill();
            play(target, minor);
            target.restart().unwrap();
        }
    };
    kill_as(&mut targets, NEXT);
    is_at(&targets, NEXT);
    for target in &targets {
        // Record the level in a checkpoint too.
        said(command(
            &etcdctl,
            &["--endpoints", &target.endpoint(), "defrag"],
        ))
        .unwrap();
    }
    said(downgrade(&etcdctl, &targets[1], &["enable", "3.7"])).unwrap();
    is_at(&targets, OWN);
    kill_as(&mut targets, OWN);
    run(is_back(&targets));
    kill_as(&mut targets, NEXT);
    is_at(&targets, NEXT);
}

#[test]
#[ignore = "tests/run compat"]
fn single_node_upgrades_and_downgrades() {
    let etcdctl = etcdctl();
    let mut target = Target::start(Kind::Stoa(2), &[]).unwrap();
    is_at(std::slice::from_ref(&target), OWN);
    restart_as(&mut target, NEXT);
    is_at(std::slice::from_ref(&target), NEXT);
    target.stop().unwrap();
    play(&mut target, OWN);
    let (status, output) = target.refused().unwrap();
    assert_eq!(status.code(), Some(OUTDATED), "{output}");
    play(&mut target, NEXT);
    target.restart().unwrap();
    said(downgrade(&etcdctl, &target, &["enable", "3.7"])).unwrap();
    is_at(std::slice::from_ref(&target), OWN);
    restart_as(&mut target, OWN);
    is_at(std::slice::from_ref(&target), OWN);
}

/// Validates, enables and cancels a downgrade of a single member that is at version 3.`minor`.
fn check_downgrade_answers(etcdctl: &Path, target: &Target, minor: u16) {
    let answers = |typed: &str, expected: &str| {
        let args: Vec<&str> = typed.split(' ').collect();
        let mut asked = downgrade(etcdctl, target, &args);
        let timeout = testkit::limit::WAIT_TIMEOUT.as_secs();
        asked.arg(format!("--command-timeout={timeout}s"));
        let told = text(&asked.output().unwrap());
        let kind = &target.kind;
        assert!(told.contains(expected), "{kind:?}, {typed}: {told}");
    };
    let success = |action: &str| format!("Downgrade {action} success, cluster version 3.{minor}");
    let malformed = "Error: etcdserver: wrong downgrade target version format";
    let invalid = "Error: etcdserver: invalid downgrade target version";
    let (members, previous) = (std::slice::from_ref(target), minor - 1);

    is_at(members, minor);
    answers("cancel", &success("cancel"));
    answers("validate x", malformed);
    answers("validate 3", malformed);
    answers(&format!("validate 3.{}", minor - 2), invalid);
    answers(&format!("validate 3.{minor}"), invalid);
    answers(&format!("enable 3.{}", minor + 1), invalid);
    answers(&format!("validate 4.{previous}"), invalid);
    answers(&format!("validate 3.{previous}.5"), &success("validate"));
    // etcd changes its version in the background, so `enable` and `cancel` may report either one.
    answers(&format!("enable 3.{previous}"), "Downgrade enable success");
    is_at(members, previous);
    answers(&format!("validate 3.{previous}"), invalid);
    answers(&format!("enable 3.{previous}"), invalid);
    answers("cancel", "Downgrade cancel success");
    is_at(members, minor);
}

/// Stoa emulates its next release, because this one and its predecessor are both 3.7 to clients.
#[test]
#[ignore = "tests/run compat"]
fn downgrade_responses_match_etcd() {
    let etcdctl = etcdctl();
    for kind in with_etcd_in_long_runs(Kind::Stoa(1)) {
        let mut target = Target::prepare(kind, &[]).unwrap();
        let minor = if target.is_stoa() { NEXT } else { OWN };
        play(&mut target, minor);
        target.restart().unwrap();
        check_downgrade_answers(&etcdctl, &target, minor);
    }
}
