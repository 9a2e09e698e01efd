//! Members that lost their data or were restored, with flags that name only part of the cluster,
//! as kubeadm writes them. Stoa only: etcd needs such a member to be removed and added again.
#![allow(clippy::unwrap_used)]

use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use testkit::client::{pb, run};
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::node::stoa;
use testkit::process::{Process, READY};
use testkit::target::{Kind, Launch, Target};
use tests::snapshots::{LEVEL, restore_command, said, save_command, tools};

use super::connect;
use super::members::{add, admit, change, id};
use super::unstarted::{assert_has, write};

const IDENTITY: i32 = 14;
const EXISTING: &str = "--initial-cluster-state=existing";
const KIND: Kind = Kind::Stoa(1);

/// Makes a member listen long enough to hear every caller on a busy machine.
const PATIENT: [&str; 2] = ["--heartbeat-interval=10000", "--election-timeout=50000"];

/// A snapshot with the key `k`, and the server whose directory holds it.
fn snapshot() -> (Target, PathBuf) {
    let [etcdctl, _, _] = tools(LEVEL);
    let mut source = Target::start(KIND, &[]).unwrap();
    write(&source, "k");
    let file = source.home().join("saved.db");
    said(save_command(&source, &etcdctl, &file)).unwrap();
    source.kill();
    (source, file)
}

fn restore(target: &Target, file: &Path, token: &str) {
    let more = ["--shards=1", "--initial-cluster-token", token];
    said(restore_command(target, &stoa().unwrap(), file, &more)).unwrap();
}

/// Three running members restored with `token`. The flags of each name it and those before it.
fn restored(file: &Path, token: &str, flags: &[&str], launch: &Launch) -> Vec<Target> {
    let mut targets = Target::prepare_cluster_as(&KIND, 3, flags, launch).unwrap();
    let all: Vec<String> = targets.iter().map(Target::named_url).collect();
    for (at, target) in targets.iter_mut().enumerate() {
        restore(target, file, token);
        target.set_members(&all[..=at]);
    }
    Target::restart_all(&mut targets).unwrap();
    targets
}

fn wipe(target: &mut Target) {
    target.kill();
    std::fs::remove_dir_all(target.data_dir()).unwrap();
}

fn spawn(target: &Target) -> Process {
    static NUMBER: AtomicU32 = AtomicU32::new(0);
    let log = format!("{}.log", NUMBER.fetch_add(1, Ordering::Relaxed));
    Process::spawn(&mut target.command(), &target.home().join(log)).unwrap()
}

/// Asserts that the member exits with `code` instead of serving, and returns its output.
fn assert_refused(target: &Target, code: i32) -> String {
    let mut process = spawn(target);
    let served = process.wait_for_line(READY, 0, WAIT_TIMEOUT).is_ok();
    let output = process.log_text();
    assert!(!served, "{output}");
    let status = process.wait_exit(WAIT_TIMEOUT).unwrap();
    assert_eq!(status.code(), Some(code), "{output}");
    output
}

/// With the default token the callers expect the ID that the flags give, and otherwise another.
#[test]
#[ignore = "tests/run release"]
fn wiped_founder_of_restored_cluster_must_rejoin() {
    let (_source, file) = snapshot();
    for (token, peers_secured) in [("etcd-cluster", false), ("other", true)] {
        let launch = Launch {
            peers_secured,
            ..Launch::default()
        };
        let tls = &["--peer-auto-tls"][..usize::from(peers_secured)];
        let mut targets = restored(&file, token, tls, &launch);
        wipe(&mut targets[0]);
        targets[0].set_extra(&[tls, &PATIENT].concat());
        let output = assert_refused(&targets[0], IDENTITY);
        assert!(output.contains("--initial-cluster-state existing"));
        assert!(!targets[0].store_dir().exists(), "{output}");
        targets[0].set_extra(&[tls, &[EXISTING]].concat());
        targets[0].restart().unwrap();
        assert_has(&targets[0], "k");
        // It restarts with its original flags, and counts toward the quorum.
        targets[1].kill();
        targets[0].set_extra(tls);
        targets[0].restart().unwrap();
        write(&targets[0], "later");
    }
}

#[test]
#[ignore = "tests/run compat"]
fn wiped_founder_exits_when_a_peer_connects() {
    let (_source, file) = snapshot();
    for token in ["etcd-cluster", "other"] {
        let mut targets = restored(&file, token, &[], &Launch::default());
        // The caller has to know that the first member served.
        write(&targets[1], "later");
        assert_has(&targets[1], "later");
        targets.iter_mut().for_each(Target::kill);
        wipe(&mut targets[0]);
        targets[0].restart().unwrap();
        let _caller = spawn(&targets[1]);
        let status = targets[0].wait_exit(WAIT_TIMEOUT).unwrap().unwrap();
        assert_eq!(status.code(), Some(IDENTITY));
    }
}

#[test]
#[ignore = "tests/run compat"]
fn wiped_majority_does_not_bootstrap_second_cluster() {
    let (_source, file) = snapshot();
    let mut targets = restored(&file, "other", &[], &Launch::default());
    let all: Vec<String> = targets.iter().map(Target::named_url).collect();
    // The last member has to know that the others served.
    write(&targets[2], "later");
    assert_has(&targets[2], "later");
    for target in &mut targets[..2] {
        wipe(target);
        target.set_members(&all);
        target.set_extra(&PATIENT);
    }
    for mut process in [0, 1].map(|at| spawn(&targets[at])) {
        let status = process.wait_exit(WAIT_TIMEOUT).unwrap();
        assert_eq!(status.code(), Some(IDENTITY), "{}", process.log_text());
    }
}

/// The second member's flags name only the first, which in the second round has moved.
#[test]
#[ignore = "tests/run system"]
fn wiped_member_rejoins_with_partial_initial_cluster() {
    let mut targets = Target::cluster(&KIND, 3, &[]).unwrap();
    write(&targets[0], "k");
    let gone = Target::newcomer(&targets[0]).unwrap().named_url();
    for other in [targets[0].named_url(), gone] {
        let named = [other, targets[1].named_url()];
        wipe(&mut targets[1]);
        targets[1].set_members(&named);
        targets[1].set_extra(&[EXISTING]);
        targets[1].restart().unwrap();
        assert_has(&targets[1], "k");
    }
}

#[test]
#[ignore = "tests/run compat"]
fn lone_restored_member_yields_only_to_majority() {
    let (_source, file) = snapshot();
    let mut targets = Target::cluster(&KIND, 1, &[]).unwrap();
    for at in 1..3 {
        let newcomer = Target::newcomer(&targets[0]).unwrap();
        targets.push(newcomer);
        admit(&mut targets, at);
    }
    wipe(&mut targets[0]);
    restore(&targets[0], &file, "etcd-cluster");
    targets[0].set_extra(&PATIENT);
    let output = assert_refused(&targets[0], IDENTITY);
    assert!(output.contains("stop the other members"), "{output}");
    // One member that is left over cannot take writes, and does not stop it at any start.
    targets[2].kill();
    targets[0].set_extra(&[]);
    for _ in 0..2 {
        let mut first = spawn(&targets[0]);
        for line in [READY, "pre-restore cluster is still running"] {
            first.wait_for_line(line, 0, WAIT_TIMEOUT).unwrap();
        }
        write(&targets[0], "later");
        first.kill();
    }
    targets[0].restart().unwrap();
    let _second = spawn(&targets[2]);
    let status = targets[0].wait_exit(WAIT_TIMEOUT).unwrap().unwrap();
    assert_eq!(status.code(), Some(IDENTITY));
}

#[test]
#[ignore = "tests/run compat"]
fn stale_member_does_not_stop_restored_majority() {
    let (_source, file) = snapshot();
    let mut targets = Target::cluster(&KIND, 3, &[]).unwrap();
    for target in &mut targets[..2] {
        wipe(target);
        restore(target, &file, "etcd-cluster");
    }
    let mut first = spawn(&targets[0]);
    let refused = first.wait_for_line("the same snapshot", 0, WAIT_TIMEOUT);
    refused.unwrap();
    let mut second = spawn(&targets[1]);
    for member in [&mut first, &mut second] {
        member.wait_for_line(READY, 0, WAIT_TIMEOUT).unwrap();
    }
    assert_has(&targets[0], "k");
}

/// The operator mistypes the URL of a new member.
#[test]
#[ignore = "tests/run system"]
fn foreign_cluster_does_not_stop_single_member() {
    let [single, stranger] = [(); 2].map(|()| Target::start(KIND, &[]).unwrap());
    run(async { add(&connect(&stranger).await, &single, true).await }).unwrap();
    let refusals = || {
        let log = std::fs::read_to_string(single.log_path()).unwrap();
        log.matches("cluster ID mismatch").count()
    };
    let deadline = Deadline::start();
    while refusals() < 4 {
        deadline.check();
        write(&single, "k");
    }
    write(&single, "k");
}

/// Answers `GET /members` with `members`, as a member without a leader does. Returns its URL and
/// the number of its answers.
fn stale_peer(members: String) -> (String, Arc<AtomicU32>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let answers = Arc::new(AtomicU32::new(0));
    let counted = answers.clone();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = Vec::new();
            let mut byte = [0];
            while !request.ends_with(b"\r\n\r\n") && stream.read_exact(&mut byte).is_ok() {
                request.extend(byte);
            }
            let head = "HTTP/1.1 200 OK\r\nX-Etcd-Cluster-ID: 1\r\nX-Stoa-Shards: 1\r\n\
                        X-Stoa-Level: 9\r\nX-Stoa-Protocol: 7\r\nX-Stoa-Stale: true\r\n\r\n";
            let _ = write!(stream, "{head}{members}");
            counted.fetch_add(1, Ordering::Relaxed);
        }
    });
    (url, answers)
}

/// The peer has missed that the member was added, or that it took the place of a removed one.
#[test]
#[ignore = "tests/run system"]
fn a_new_member_is_not_misled_by_a_stale_peer() {
    let first = Target::start(KIND, &[]).unwrap();
    write(&first, "k");
    for lists_predecessor in [false, true] {
        let mut newcomer = Target::newcomer(&first).unwrap();
        let url = match lists_predecessor {
            true => newcomer.peer_url(),
            false => Target::newcomer(&first).unwrap().peer_url(),
        };
        let listed = format!(r#"[{{"id":5,"peerURLs":["{url}"],"clientURLs":["{url}"]}}]"#);
        let (stale, answers) = stale_peer(listed);
        newcomer.set_members(&[format!("stale={stale}"), newcomer.named_url()]);
        let mut process = spawn(&newcomer);
        // It asks ten times a second, and believes a leader's list after two seconds.
        let deadline = Deadline::start();
        while answers.load(Ordering::Relaxed) < 30 {
            deadline.check();
            assert!(
                process.try_wait().unwrap().is_none(),
                "{}",
                process.log_text()
            );
            std::thread::sleep(std::time::Duration::from_millis(20));
        }
        let client = || connect(&first);
        let id = run(async { add(&client().await, &newcomer, true).await }).unwrap();
        process.wait_for_line(READY, 0, WAIT_TIMEOUT).unwrap();
        let request = pb::MemberRemoveRequest { id };
        run(async {
            change::<pb::MemberRemoveResponse>(&client().await, "MemberRemove", &request).await
        })
        .unwrap();
    }
}

#[test]
#[ignore = "tests/run system"]
fn log_identifies_unreachable_and_dropped_members() {
    let mut targets = Target::cluster(&KIND, 2, &[]).unwrap();
    let id = format!("{:x}", run(id(&targets[1])));
    let facts = [id, "\"m2\"".to_owned(), targets[1].peer_url()];
    targets.iter_mut().for_each(Target::kill);
    let check = |mut process: Process, until: &str, event: &str| {
        process.wait_for_line(until, 0, WAIT_TIMEOUT).unwrap();
        let log = process.log_text();
        let line = log.lines().find(|line| line.contains(event));
        let has_facts = |line: &str| facts.iter().all(|fact| line.contains(fact));
        assert!(line.is_some_and(has_facts), "{log}");
        process.kill();
    };
    let unreachable = "no connection to a member";
    check(spawn(&targets[0]), unreachable, unreachable);
    targets[0].set_extra(&["--force-new-cluster"]);
    check(spawn(&targets[0]), READY, "dropped a member");
}
