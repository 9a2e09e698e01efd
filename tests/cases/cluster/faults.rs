//! Double failures, every start order and mixed core counts, under client load. etcd passes the
//! tests that do not involve cores.
#![allow(clippy::unwrap_used)]

use std::net::SocketAddr;

use testkit::client::run;
use testkit::page::page;
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use tests::clients::Clients;

use super::{TIMEOUT, WRITERS};

/// The other members know only the second URL, so the member must serve more than the first.
fn restart_with_two_peer_urls(target: &mut Target) {
    let spare = SocketAddr::new(target.addr().ip(), free_port().unwrap());
    let urls = format!("http://{spare},{}", target.peer_url());
    target.set_extra(&["--listen-peer-urls", &urls]);
    target.restart().unwrap();
    // On a busy machine the peer port may close a connection before the request is sent.
    let members = (0..10).find_map(|_| page(spare, "/members").ok());
    let (_, members) = members.unwrap();
    assert!(members.contains(&target.peer_url()), "{members}");
}

#[test]
#[ignore = "tests/run release"]
fn five_members_survive_two_failures() {
    for kind in super::with_etcd_in_long_runs(Kind::Stoa(2)) {
        let mut targets = Target::cluster(&kind, 5, &[]).unwrap();
        let clients = Clients::start(&targets, WRITERS, TIMEOUT);
        // First the leader and a follower, then two followers.
        for first in [0, 1] {
            clients.more(50).unwrap();
            let leads = run(Target::leader(&targets));
            let gone = [(leads + first) % 5, (leads + 2) % 5];
            gone.iter().for_each(|at| targets[*at].kill());
            clients.more(100).unwrap();
            for at in gone {
                restart_with_two_peer_urls(&mut targets[at]);
            }
        }
        clients.more(50).unwrap();
        let told = clients.end().unwrap();
        run(told.check(&targets)).unwrap();
    }
}

#[test]
#[ignore = "tests/run release"]
fn killed_cluster_restarts_in_any_order() {
    const ORDERS: [[usize; 3]; 6] = [
        [0, 1, 2],
        [0, 2, 1],
        [1, 0, 2],
        [1, 2, 0],
        [2, 0, 1],
        [2, 1, 0],
    ];
    for kind in super::with_etcd_in_long_runs(Kind::Stoa(2)) {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        let clients = Clients::start(&targets, WRITERS, TIMEOUT);
        for order in ORDERS {
            clients.more(50).unwrap();
            targets.iter_mut().for_each(Target::kill);
            Target::restart_in(&mut targets, &order).unwrap();
        }
        clients.more(50).unwrap();
        let told = clients.end().unwrap();
        run(told.check(&targets)).unwrap();
    }
}

/// Each core connects to the same-numbered core on other members, which may have fewer.
#[test]
#[ignore = "tests/run release"]
fn members_may_have_different_core_counts() {
    let mut targets = Target::prepare_cluster(&Kind::Stoa(4), 3).unwrap();
    let give = |targets: &mut [Target], round: usize| {
        for (at, target) in targets.iter_mut().enumerate() {
            let cores = ["1", "2", "5"][(at + round) % 3];
            target.set_extra(&["--cores", cores]);
        }
    };
    give(&mut targets, 0);
    Target::restart_all(&mut targets).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for round in 1..=3 {
        clients.more(100).unwrap();
        let leads = run(Target::leader(&targets));
        targets[leads].kill();
        clients.more(100).unwrap();
        give(&mut targets, round);
        targets[leads].restart().unwrap();
    }
    clients.more(100).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

/// The clients include watchers, which must see every revision. `STOA_KILLS` sets how often.
#[test]
#[ignore = "tests/run system"]
fn shards_on_three_cores_survive_kills_of_the_leader() {
    let kills = std::env::var("STOA_KILLS").map_or(5, |kills| kills.parse().unwrap());
    let flags = ["--cores", "3", "--tuning-profile", "nvme-plp"];
    let mut targets = Target::cluster(&Kind::Stoa(8), 3, &flags).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for _ in 0..kills {
        let leads = run(Target::leader(&targets));
        clients.more(50).unwrap();
        targets[leads].kill();
        clients.more(50).unwrap();
        targets[leads].restart().unwrap();
    }
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}
