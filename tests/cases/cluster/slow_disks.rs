//! A leader's or follower's stalled or failed disk does not block clients. Stoa only: etcd's writes
//! wait for its leader's disk.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use rustix::process::{Pid, Resource, Rlimit, prlimit};
use testkit::client::run;
use testkit::target::{Kind, Target, disk_dir};
use testkit::throttle::Throttle;
use testkit::wait;
use tests::clients::Clients;

use super::WRITERS;

/// Write IOPS limit. A test that waited for this disk would not finish.
const RATE: u32 = 1;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Throttles one member's disk and checks that clients progress. `what` waits for the expected
/// reaction.
fn goes_on_beside(pick: fn(usize) -> usize, what: fn(&[Target], usize)) {
    let throttle = Throttle::new(&disk_dir(), RATE).unwrap();
    let targets = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    clients.more(100).unwrap();
    let slow = pick(run(Target::leader(&targets)));
    let pid = targets[slow].process().pid();
    throttle.slow(pid).unwrap();
    clients.more(1000).unwrap();
    what(&targets, slow);
    clients.more(1000).unwrap();
    throttle.release(pid).unwrap();
    clients.more(50).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

#[test]
#[ignore = "tests/run release"]
fn leader_with_stalled_disk_transfers_leadership() {
    goes_on_beside(
        |leader| leader,
        |targets, slow| {
            wait::until(|| run(Target::leader(targets)) != slow);
        },
    );
}

#[test]
#[ignore = "tests/run release"]
fn follower_with_stalled_disk_blocks_no_writes() {
    // The cause is logged in etcd's wording.
    let says_so = |targets: &[Target], slow: usize| {
        wait::until(|| {
            targets[slow]
                .process()
                .log_text()
                .contains("slow fdatasync")
        });
    };
    goes_on_beside(|leader| (leader + 1) % 3, says_so);
}

/// Makes every write past the first MiB of a file fail, which leaves space for the server's output.
fn fail_disk(target: &Target) {
    let few = Rlimit {
        current: Some(1 << 20),
        maximum: Some(1 << 20),
    };
    let pid = Pid::from_raw(target.process().pid() as i32);
    prlimit(pid, Resource::Fsize, few).unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn leader_with_failed_disk_transfers_leadership() {
    let mut targets = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    clients.more(100).unwrap();
    let failing = run(Target::leader(&targets));
    fail_disk(&targets[failing]);
    let ended = targets[failing]
        .wait_exit(testkit::limit::WAIT_TIMEOUT)
        .unwrap();
    assert!(!ended.unwrap().success());
    let log = targets[failing].process().log_text();
    assert!(log.contains("leadership before stopping"), "{log}");
    clients.more(200).unwrap();
    targets[failing].restart().unwrap();
    clients.more(50).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}
