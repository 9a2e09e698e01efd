//! etcd's own Go client goes through faults and changes the membership as it does with etcd.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::LazyLock;
use std::time::Duration;

use testkit::client::run;
use testkit::target::{Kind, Launch, Target};
use tests::clients::Clients;
use tests::partitions::{Cluster, FAULTS, Fault};

use super::members::{of_one, start};
use super::{WRITERS, kinds, lead};
use crate::clients::go_story;

/// Errors that etcd's client sees during fail-overs.
const REFUSALS: [&str; 11] = [
    "connection error",
    "context deadline exceeded",
    "error reading from server",
    "etcdserver: leader changed",
    "etcdserver: no leader",
    "etcdserver: request timed out",
    "etcdserver: request timed out, possibly due to connection lost",
    "etcdserver: request timed out, possibly due to previous leader failure",
    "etcdserver: server stopped",
    // The lock session's 5 s TTL may expire on a busy machine.
    "etcdserver: requested lease not found",
    "mutex: session is expired",
];

/// Runs the Go program, calling `inject` whenever it is ready for the next of `faults`.
fn drive(program: &Path, endpoints: &str, faults: &[&str], mut inject: impl FnMut(&str)) {
    let mut child = Command::new(program)
        .arg(endpoints)
        .args(faults)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        if let Some(why) = line.strip_prefix("refused: ") {
            assert!(REFUSALS.contains(&why), "{why}");
        } else {
            inject(&line);
            input.write_all(b"\n").unwrap();
        }
    }
    assert!(child.wait().unwrap().success());
}

/// Built once, since the tests run concurrently.
static PROGRAM: LazyLock<PathBuf> = LazyLock::new(|| go_story("failover"));

fn endpoints(targets: &[Target]) -> String {
    let endpoints: Vec<String> = targets.iter().map(|it| it.addr().to_string()).collect();
    endpoints.join(",")
}

#[test]
#[ignore = "tests/run release"]
fn go_client_survives_failovers() {
    let program = &*PROGRAM;
    for kind in kinds() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        let mut gone = 0;
        let faults = ["kill", "start", "stop", "start", "kill", "start"];
        drive(program, &endpoints(&targets), &faults, |fault| {
            if fault == "start" {
                return targets[gone].restart().unwrap();
            }
            gone = run(Target::leader(&targets));
            match fault {
                "kill" => targets[gone].kill(),
                _ => drop(targets[gone].stop().unwrap()),
            }
        });
    }
}

/// The client keeps sending every third request to a member that is cut off, so it makes too little
/// progress to wait for. Each fault lasts until other clients have written past it.
#[test]
#[ignore = "tests/run release"]
fn go_client_survives_partitions() {
    let program = &*PROGRAM;
    let cuts = FAULTS
        .iter()
        .filter(|(_, fault)| matches!(fault, Fault::Cut(_)));
    let (names, cuts): (Vec<_>, Vec<_>) = cuts.copied().unzip();
    for kind in super::with_etcd_in_long_runs(Kind::Stoa(2)) {
        let cluster = Cluster::start(&kind, 3, Launch::default()).unwrap();
        let mut cuts = cuts.iter();
        drive(program, &endpoints(&cluster.members), &names, |_| {
            cluster.inject(*cuts.next().unwrap()).unwrap();
            let others = Clients::start(&cluster.members, WRITERS, Duration::from_secs(1));
            others.more(50).unwrap();
            cluster.heal().unwrap();
            others.end().unwrap();
        });
    }
}

/// Leases run in real time, so `tests/nextest.toml` gives this test the machine to itself.
#[test]
#[ignore = "tests/run release"]
fn go_client_keeps_many_leases_at_a_distant_follower() {
    let program = go_story("leases");
    let launch = Launch {
        peer_delay: Some(Duration::from_millis(10)),
        ..Launch::default()
    };
    let mut targets = Target::cluster_as(&Kind::Stoa(8), 3, &["--cores", "2"], &launch).unwrap();
    run(lead(&targets, 2));
    drive(&program, &endpoints(&targets[..1]), &["kill"], |_| {
        run(lead(&targets, 2));
        targets[2].kill();
        // The client's member hands over if it wins.
        run(lead(&targets[..2], 1));
    });
}

/// Runs the Go program that adds and removes a second member, and returns its transcript.
fn change_members(program: &Path, kind: &Kind) -> Vec<String> {
    let mut targets = of_one(kind, 1);
    let mut command = Command::new(program);
    for target in &targets {
        let named = target.named_url();
        let (name, peer_url) = named.split_once('=').unwrap();
        command.arg(name).arg(target.endpoint()).arg(peer_url);
    }
    // The client would log every expected refusal.
    command.env("ETCD_CLIENT_DEBUG", "error");
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.spawn().unwrap();
    let mut input = child.stdin.take().unwrap();
    let mut transcript = Vec::new();
    for line in BufReader::new(child.stdout.take().unwrap()).lines() {
        let line = line.unwrap();
        if line == "start" {
            start(&mut targets, 1);
            input.write_all(b"\n").unwrap();
        }
        transcript.push(line);
    }
    let status = child.wait().unwrap();
    assert!(status.success(), "{kind:?}: {transcript:#?}");
    transcript
}

#[test]
#[ignore = "tests/run compat"]
fn go_client_changes_membership() {
    let program = go_story("members");
    // Concurrently, because both wait five seconds before they remove a new member.
    let (etcd, stoa) = std::thread::scope(|scope| {
        let etcd = scope.spawn(|| change_members(&program, &Kind::Etcd));
        let stoa = change_members(&program, &Kind::Stoa(2));
        (etcd.join().unwrap(), stoa)
    });
    assert_eq!(etcd, stoa);
}
