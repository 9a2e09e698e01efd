//! Three members on separate hosts go through network partitions of every shape and process pauses
//! while clients use all of them. etcd passes the same tests.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use testkit::client::run;
use testkit::target::{Kind, Launch};
use tests::clients::Clients;
use tests::partitions::{Cluster, FAULTS};

use super::WRITERS;

/// Timeout after which a client abandons a partitioned member.
const TIMEOUT: Duration = Duration::from_secs(1);

fn goes_on_whatever_is_cut(kind: &Kind) {
    let Some(cluster) = Cluster::start(kind, Launch::default()).unwrap() else {
        return;
    };
    let clients = Clients::start(&cluster.members, WRITERS, TIMEOUT);
    for (what, fault) in FAULTS {
        clients.more(50).unwrap();
        cluster.inject(fault).unwrap();
        let went_on = clients.more(200);
        went_on.unwrap_or_else(|why| panic!("{kind:?}, {what}: {why}"));
        cluster.heal().unwrap();
    }
    clients.more(50).unwrap();
    let log = clients.end().unwrap();
    run(log.check(&cluster.members)).unwrap();
}

#[test]
fn stoa_goes_on_whatever_is_cut() {
    goes_on_whatever_is_cut(&Kind::Stoa(4));
}

#[test]
fn etcd_goes_on_whatever_is_cut() {
    goes_on_whatever_is_cut(&Kind::Etcd);
}
