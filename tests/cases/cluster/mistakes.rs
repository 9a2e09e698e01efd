//! Operator mistakes: a copied data directory, a duplicate name, a member restored twice. Stoa
//! refuses with a specific error and the cluster keeps a single history.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::client::{pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::node::stoa;
use testkit::process::Process;
use testkit::target::{Kind, Target};
use tests::clients::Clients;
use tests::snapshots::{LEVEL, restore_command, said, save_command, tools};

use super::members::{admit, change, id, of_one};
use super::unstarted::{assert_has, write};
use super::{TIMEOUT, WRITERS, connect, put, with_etcd_in_long_runs};

/// The exit code for data that belongs to another member.
const IDENTITY: i32 = 14;
/// The exit code for wrong flags.
const BAD_CONFIG: i32 = 10;

/// Starts a duplicate of member `of` at another address, under client load, and expects it to exit.
pub(super) fn has_to_end(targets: &[Target], of: usize, prepare: impl FnOnce(&Path)) {
    let clients = Clients::start(targets, WRITERS, TIMEOUT);
    clients.more(100).unwrap();
    let mut double = Target::newcomer(&targets[of]).unwrap();
    double.impersonate(&targets[of]);
    prepare(&double.data_dir());
    let (status, output) = double.refused().unwrap();
    if double.is_stoa() {
        assert_eq!(status.code(), Some(IDENTITY), "{output}");
        assert!(output.contains("already running as member"), "{output}");
    } else {
        // If the others answer too slowly, etcd starts anyway and then panics on its empty log.
        let reasons = ["has already been bootstrapped", "is out of range"];
        assert!(reasons.iter().any(|why| output.contains(why)), "{output}");
    }
    clients.more(100).unwrap();
    let told = clients.end().unwrap();
    run(told.check(targets)).unwrap();
}

/// Stops `target`, copies its data directory and starts it again. Returns the copy.
pub(super) fn copy_data(target: &mut Target) -> PathBuf {
    target.stop().unwrap();
    let copy = target.home().join("copy");
    let mut copying = Command::new("cp");
    copying.arg("-r").arg(target.data_dir()).arg(&copy);
    assert!(copying.status().unwrap().success());
    target.restart().unwrap();
    copy
}

/// The first control plane node of kubeadm keeps such flags. Stoa only: etcd rejoins by itself.
#[test]
#[ignore = "tests/run release"]
fn wiped_sole_founder_is_rejected_unless_forced() {
    let mut targets = of_one(&Kind::Stoa(1), 2);
    admit(&mut targets[..2], 1);
    admit(&mut targets, 2);
    write(&targets[0], "k");
    let all: Vec<String> = targets.iter().map(Target::named_url).collect();
    targets.iter_mut().for_each(Target::kill);
    std::fs::remove_dir_all(targets[0].data_dir()).unwrap();
    targets[0].restart().unwrap();
    Target::restart_all(&mut targets[1..]).unwrap();
    let status = targets[0].wait_exit(WAIT_TIMEOUT).unwrap().unwrap();
    assert_eq!(status.code(), Some(IDENTITY));
    // The next start is refused before any member calls.
    let (status, output) = targets[0].refused().unwrap();
    assert_eq!(status.code(), Some(IDENTITY), "{output}");
    assert!(output.contains("bootstrapped a new cluster"), "{output}");
    assert!(!output.contains("connected and expects"), "{output}");
    // The operator may choose this data, and then it stays chosen whoever calls.
    for flags in [&["--force-new-cluster"][..], &[]] {
        targets[0].set_extra(flags);
        targets[0].restart().unwrap();
        targets[1].kill();
        let log = targets[1].home().join(format!("{}.log", flags.len()));
        let mut former = Process::spawn(&mut targets[1].command(), &log).unwrap();
        let rejected = former.wait_for_line("is not a member of cluster", 0, WAIT_TIMEOUT);
        rejected.unwrap();
        write(&targets[0], "forced");
    }
    targets[0].kill();
    targets[1].restart().unwrap();
    std::fs::remove_dir_all(targets[0].data_dir()).unwrap();
    targets[0].set_members(&all);
    targets[0].set_extra(&["--initial-cluster-state", "existing"]);
    targets[0].restart().unwrap();
    assert_has(&targets[0], "k");
}

#[test]
#[ignore = "tests/run system"]
fn a_mistyped_peer_url_can_be_corrected_in_a_cluster_of_two() {
    for kind in with_etcd_in_long_runs(Kind::Stoa(2)) {
        let targets = Target::cluster(&kind, 2, &[]).unwrap();
        for url in ["http://127.0.0.1:1".to_owned(), targets[1].peer_url()] {
            run(async {
                let (id, peer_urls) = (id(&targets[1]).await, vec![url]);
                let request = pb::MemberUpdateRequest { id, peer_urls };
                let client = connect(&targets[0]).await;
                change::<pb::MemberUpdateResponse>(&client, "MemberUpdate", &request)
                    .await
                    .unwrap();
            });
            write(&targets[1], "k");
        }
    }
}

/// Stoa only: etcd admits the copy, which panics if its log is behind.
#[test]
#[ignore = "tests/run release"]
fn a_copy_of_a_data_directory_has_no_vote() {
    let mut targets = Target::cluster(&Kind::Stoa(4), 3, &[]).unwrap();
    run(async { put(&connect(&targets[1]).await, "k", "v").await });
    let copy = copy_data(&mut targets[1]);
    has_to_end(&targets, 1, |dir| std::fs::rename(&copy, dir).unwrap());
}

#[test]
#[ignore = "tests/run release"]
fn a_second_member_of_the_same_name_has_no_vote() {
    for kind in with_etcd_in_long_runs(Kind::Stoa(4)) {
        let targets = Target::cluster(&kind, 3, &[]).unwrap();
        has_to_end(&targets, 2, |_| {});
    }
}

/// One member never started, another lost its data, and the only one with data is down.
/// Stoa only: etcd does not support restarting a member without its data.
#[test]
#[ignore = "tests/run system"]
fn empty_members_do_not_bootstrap_again() {
    let mut targets = Target::prepare_cluster(&Kind::Stoa(4), 3).unwrap();
    Target::restart_all(&mut targets[..2]).unwrap();
    run(async { put(&connect(&targets[0]).await, "k", "v").await });
    targets[..2].iter_mut().for_each(Target::kill);
    std::fs::remove_dir_all(targets[1].data_dir()).unwrap();
    targets[1].set_extra(&["--initial-cluster-state", "existing"]);
    let begin = |target: &Target| {
        let log = target.home().join("empty.log");
        Process::spawn(&mut target.command(), &log).unwrap()
    };
    let mut empty = [2, 1].map(|at| begin(&targets[at]));
    empty[1]
        .wait_for_line("member of the existing cluster", 0, WAIT_TIMEOUT)
        .unwrap();
    empty.iter_mut().for_each(Process::kill);
    Target::restart_all(&mut targets).unwrap();
    for target in &targets {
        let found = run(async { connect(target).await.get("k", "").await }).unwrap();
        assert_eq!(found.kvs.len(), 1);
    }
}

/// Stoa only: etcd panics if the member is restored from the same snapshot, and may serve different
/// data than the others if it is restored from another.
#[test]
#[ignore = "tests/run release"]
fn second_restore_of_member_is_rejected() {
    let [etcdctl, _, _] = tools(LEVEL);
    let restore = |target: &Target, file: &Path| {
        said(restore_command(
            target,
            &stoa().unwrap(),
            file,
            &["--shards", "3"],
        ))
        .unwrap();
    };
    let first = Target::start(Kind::Stoa(3), &[]).unwrap();
    run(async { put(&connect(&first).await, "k", "v").await });
    let file = first.home().join("saved.db");
    said(save_command(&first, &etcdctl, &file)).unwrap();
    let mut targets = Target::prepare_cluster(&Kind::Stoa(3), 3).unwrap();
    targets.iter().for_each(|target| restore(target, &file));
    Target::restart_all(&mut targets).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    clients.more(100).unwrap();

    targets[2].kill();
    std::fs::remove_dir_all(targets[2].data_dir()).unwrap();
    restore(&targets[2], &file);
    let (status, output) = targets[2].refused().unwrap();
    assert_eq!(status.code(), Some(IDENTITY), "{output}");
    assert!(
        output.contains("--initial-cluster-state existing"),
        "{output}"
    );
    // It has a prefix of the cluster's history and copies the rest.
    targets[2].set_extra(&["--initial-cluster-state", "existing"]);
    targets[2].restart().unwrap();
    clients.more(100).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();

    // Restored from a different snapshot, it belongs to a different cluster.
    run(async { put(&connect(&first).await, "k", "w").await });
    let later = first.home().join("later.db");
    said(save_command(&first, &etcdctl, &later)).unwrap();
    targets[2].kill();
    std::fs::remove_dir_all(targets[2].data_dir()).unwrap();
    restore(&targets[2], &later);
    let log = targets[2].home().join("stranger.log");
    let mut stranger = Process::spawn(&mut targets[2].command(), &log).unwrap();
    stranger
        .wait_for_line("the same snapshot", 0, WAIT_TIMEOUT)
        .unwrap();
    stranger.kill();
    run(told.check(&targets[..2])).unwrap();

    // Two members that lost the restored data must not form their own cluster.
    targets[1].kill();
    for target in &mut targets[1..] {
        std::fs::remove_dir_all(target.data_dir()).unwrap();
        target.set_extra(&[]);
        let (status, output) = target.refused().unwrap();
        assert_eq!(status.code(), Some(IDENTITY), "{output}");
    }
}

/// Members 0 and 1 are running, 2 has never started, and 3 was never added.
#[test]
#[ignore = "tests/run system"]
fn mismatched_join_flags_are_explained() {
    const JOIN: &str = "--initial-cluster-state=existing";
    /// The node, the members that it names, its flags and what it is told.
    type Case = (
        usize,
        &'static [usize],
        &'static [&'static str],
        &'static str,
    );
    const CASES: [Case; 3] = [
        (
            3,
            &[0, 1, 2, 3],
            &[JOIN],
            "add it first: etcdctl member add",
        ),
        (
            2,
            &[0, 1, 2],
            &[JOIN, "--shards=2"],
            "--shards is 2, and the cluster has 1",
        ),
        (
            2,
            &[0, 1, 2],
            &["--initial-cluster-token=other"],
            "--initial-cluster-token must be the same",
        ),
    ];
    let mut targets = Target::prepare_cluster(&Kind::Stoa(1), 3).unwrap();
    Target::restart_all(&mut targets[..2]).unwrap();
    let stranger = Target::newcomer(&targets[0]).unwrap();
    targets.push(stranger);
    for (case, (at, named, flags, why)) in CASES.into_iter().enumerate() {
        let members: Vec<String> = named.iter().map(|at| targets[*at].named_url()).collect();
        targets[at].set_members(&members);
        targets[at].set_extra(flags);
        let log = targets[at].home().join(format!("{case}.log"));
        let mut node = Process::spawn(&mut targets[at].command(), &log).unwrap();
        node.wait_for_line(why, 0, WAIT_TIMEOUT).unwrap();
        // A founding member keeps trying, because the mistake may be the others'.
        if flags.contains(&JOIN) {
            let status = node.wait_exit(WAIT_TIMEOUT).unwrap();
            assert_eq!(status.code(), Some(BAD_CONFIG), "{why}");
        }
    }
    std::fs::remove_dir_all(targets[2].data_dir()).unwrap();
    targets[2].set_extra(&[JOIN]);
    targets[2].restart().unwrap();
    run(async { put(&connect(&targets[2]).await, "k", "v").await });
}
