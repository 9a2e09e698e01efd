//! Three members on separate hosts go through network partitions of every shape and process pauses
//! while clients use all of them. etcd passes the same tests.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use testkit::client::run;
use testkit::hosts::Hosts;
use testkit::target::{Kind, Launch, Target};
use tests::clients::Clients;

use super::WRITERS;

/// Timeout after which a client abandons a partitioned member.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Injects a fault. The first of the three hosts is the leader's.
type Fault = fn(&Hosts, &[Target], [usize; 3]);

fn cut_both(hosts: &Hosts, one: usize, other: usize) {
    hosts.cut(one, other).unwrap();
    hosts.cut(other, one).unwrap();
}

const FAULTS: [(&str, Fault); 8] = [
    ("the leader is alone", |hosts, _, [leader, a, b]| {
        cut_both(hosts, leader, a);
        cut_both(hosts, leader, b);
    }),
    ("the leader reaches nobody", |hosts, _, [leader, a, b]| {
        hosts.cut(leader, a).unwrap();
        hosts.cut(leader, b).unwrap();
    }),
    ("nobody reaches the leader", |hosts, _, [leader, a, b]| {
        hosts.cut(a, leader).unwrap();
        hosts.cut(b, leader).unwrap();
    }),
    ("a follower is alone", |hosts, _, [leader, a, b]| {
        cut_both(hosts, a, leader);
        cut_both(hosts, a, b);
    }),
    (
        "one follower does not reach the leader",
        |hosts, _, [leader, a, _]| {
            cut_both(hosts, a, leader);
        },
    ),
    (
        "followers do not reach each other",
        |hosts, _, [_, a, b]| {
            cut_both(hosts, a, b);
        },
    ),
    ("the leader stands still", |_, targets, [leader, ..]| {
        targets[leader].process().signal(libc::SIGSTOP).unwrap();
    }),
    ("a follower stands still", |_, targets, [_, a, _]| {
        targets[a].process().signal(libc::SIGSTOP).unwrap();
    }),
];

fn goes_on_whatever_is_cut(kind: &Kind) {
    let Some(hosts) = Hosts::new(3).unwrap() else {
        return;
    };
    let launch = Launch {
        hosts: Some(hosts.clone()),
        ..Launch::default()
    };
    let Some(targets) = Target::cluster_as(kind, 3, &[], &launch).unwrap() else {
        return;
    };
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for (what, fault) in FAULTS {
        clients.more(50).unwrap();
        let leader = run(Target::leader(&targets));
        fault(
            &hosts,
            &targets,
            [leader, (leader + 1) % 3, (leader + 2) % 3],
        );
        let went_on = clients.more(200);
        went_on.unwrap_or_else(|why| panic!("{kind:?}, {what}: {why}"));
        hosts.heal().unwrap();
        for target in &targets {
            target.process().signal(libc::SIGCONT).unwrap();
        }
    }
    clients.more(50).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

#[test]
fn stoa_goes_on_whatever_is_cut() {
    goes_on_whatever_is_cut(&Kind::Stoa(4));
}

#[test]
fn etcd_goes_on_whatever_is_cut() {
    goes_on_whatever_is_cut(&Kind::Etcd);
}
