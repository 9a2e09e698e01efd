//! Another `--initial-cluster-token` begins a new cluster where the former one still runs.

use std::time::Duration;

use testkit::client::run;
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::process::{Process, READY};
use testkit::target::{Kind, Target};

use super::connect;
use super::unstarted::{assert_has, write};

/// Members with the key `k`, which all know that all have served.
fn former_cluster() -> Vec<Target> {
    let targets = Target::cluster(&Kind::Stoa(1), 3, &["--initial-cluster-token=old"]).unwrap();
    write(&targets[0], "k");
    targets.iter().for_each(|it| assert_has(it, "k"));
    targets
}

fn start_empty(target: &mut Target, token: &str) -> Process {
    target.kill();
    std::fs::remove_dir_all(target.data_dir()).unwrap();
    target.set_extra(&["--initial-cluster-token", token]);
    Process::spawn(&mut target.command(), &target.home().join(token)).unwrap()
}

/// Waits until the member has judged and refused both former members.
fn assert_outlasts_calls(process: &mut Process) {
    let deadline = Deadline::start();
    while process
        .log_text()
        .matches("refused a peer connection")
        .count()
        < 2
    {
        deadline.check();
        assert!(process.try_wait().unwrap().is_none());
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "tests/run system"]
fn cluster_is_replaced_member_by_member() {
    let mut targets = former_cluster();
    let status = start_empty(&mut targets[0], "old").wait_exit(WAIT_TIMEOUT);
    assert_eq!(status.unwrap().code(), Some(14));
    let mut first = start_empty(&mut targets[0], "new");
    assert_outlasts_calls(&mut first);
    let mut second = start_empty(&mut targets[1], "new");
    for member in [&mut first, &mut second] {
        member.wait_for_line(READY, 0, WAIT_TIMEOUT).unwrap();
    }
    write(&targets[0], "later");
    let mut third = start_empty(&mut targets[2], "new");
    third.wait_for_line(READY, 0, WAIT_TIMEOUT).unwrap();
    assert_has(&targets[2], "later");
    let found = run(async { connect(&targets[2]).await.get("k", "").await });
    assert_eq!(found.unwrap().count, 0);
}

#[test]
#[ignore = "tests/run system"]
fn new_cluster_may_begin_with_one_member() {
    let mut targets = former_cluster();
    let alone = [targets[0].named_url()];
    targets[0].set_members(&alone);
    let mut first = start_empty(&mut targets[0], "new");
    first.wait_for_line(READY, 0, WAIT_TIMEOUT).unwrap();
    assert_outlasts_calls(&mut first);
    write(&targets[0], "later");
}
