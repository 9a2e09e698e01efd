//! Members that re-execute themselves, as they do to install a checkpoint.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use testkit::client::{pb, run};
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::process::READY;
use testkit::target::{Kind, Target};
use tests::clients::Clients;

use super::behind::{self, Acknowledged, INSTALLED};
use super::members::admit;
use super::{TIMEOUT, WRITERS, connect};
use crate::reexec::{require_debug_build, status_of};

#[test]
#[ignore = "tests/run system"]
fn members_that_re_execute_under_load_lose_nothing() {
    require_debug_build();
    let mut targets = Target::cluster(&Kind::Stoa(4), 3, &[]).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for after_leader in [0, 1, 0, 2] {
        clients.more(50).unwrap();
        let at = (run(Target::leader(&targets)) + after_leader) % 3;
        targets[at].reexec().unwrap();
    }
    clients.more(50).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

/// Waits until the member serves again after installing a checkpoint.
fn until_installed(target: &Target) {
    let begun = Instant::now();
    let serves = |log: String| {
        log.split_once(INSTALLED)
            .is_some_and(|it| it.1.contains(READY))
    };
    while !serves(target.process().log_text()) {
        assert!(begun.elapsed() < WAIT_TIMEOUT, "nothing was installed");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
#[ignore = "tests/run release"]
fn reexec_does_not_repeat_force_new_cluster() {
    let mut targets = Target::cluster(&Kind::Stoa(1), 1, &[]).unwrap();
    targets[0].set_extra(&[
        "--force-new-cluster",
        "--strict-reconfig-check=false",
        "--pin-cores=always",
        "--cores=1",
    ]);
    targets[0].restart().unwrap();
    for at in [1, 2] {
        targets.push(Target::newcomer(&targets[0]).unwrap());
        admit(&mut targets, at);
    }
    let seen = |target: &Target| {
        let list = pb::MemberListRequest { linearizable: true };
        let members = run(async {
            let client = connect(target).await;
            super::answered(async || client.member_list(&list).await).await
        });
        let pid = target.process().pid().to_string();
        let process = ["Name", "Cpus_allowed_list"].map(|field| status_of(&pid, field));
        (members.members.len(), process)
    };
    let before = seen(&targets[0]);
    let mut all = Acknowledged::new();
    run(async {
        // The last member has a vote once the other two can go on alone.
        behind::put_more(&targets[2], &mut all, 1).await;
        let deadline = Deadline::start();
        while Target::leader(&targets).await != 2 {
            deadline.check();
            let _ = Target::move_leader(&targets).await;
        }
        let [had, _] = behind::log_entries(&targets[0]);
        targets[0].process().signal(libc::SIGSTOP).unwrap();
        behind::write_much(&targets[1..], &mut all).await;
        for target in &targets[1..] {
            behind::until_purged(target, had).await;
        }
    });
    targets[0].process().signal(libc::SIGCONT).unwrap();
    until_installed(&targets[0]);
    assert_eq!(seen(&targets[0]), before);
    run(async {
        behind::caught_up(&targets[0], &all).await;
        super::check(&targets, &all).await.unwrap();
    });
}
