//! Refusals and counts fit one history on members of four executors, while clients revoke the
//! leases that others put with, and members are killed and paused.
#![allow(clippy::unwrap_used)]

use testkit::client::run;
use testkit::env::number;
use testkit::target::{Kind, Target};
use tests::rivals::check_during;

/// Answers between two faults.
const ANSWERS: u64 = 500;

fn fit_one_history(members: usize, fault: impl Fn(&mut [Target], u64, &dyn Fn(u64))) {
    let mut targets = Target::cluster(&Kind::Stoa(8), members, &["--cores", "4"]).unwrap();
    let addrs = Vec::from_iter(targets.iter().map(Target::addr));
    let checked = check_during(&addrs, |more| {
        for round in 0..number("STOA_CLUSTER_ROUNDS", 2) {
            more(ANSWERS);
            fault(&mut targets, round, more);
        }
        more(ANSWERS);
    });
    checked.unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn answers_of_one_member_fit_one_history() {
    fit_one_history(1, |targets, _, _| targets[0].restart().unwrap());
}

#[test]
#[ignore = "tests/run release"]
fn answers_of_three_members_fit_one_history() {
    fit_one_history(3, |targets, round, more| {
        // The leader is paused, then killed, and then a follower likewise.
        let at = run(Target::leader(targets)) + usize::from(round % 4 >= 2);
        let target = &mut targets[at % 3];
        more(ANSWERS / 10);
        if round % 2 == 0 {
            target.process().signal(libc::SIGSTOP).unwrap();
            more(ANSWERS / 2);
            target.process().signal(libc::SIGCONT).unwrap();
        } else {
            target.kill();
            more(ANSWERS / 2);
            target.restart().unwrap();
        }
    });
}
