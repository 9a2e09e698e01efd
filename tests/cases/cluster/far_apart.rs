//! Members on high-latency links that break repeatedly. etcd passes the same test.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use testkit::client::run;
use testkit::target::{Kind, Launch, Target};
use tests::clients::Clients;

use super::{TIMEOUT, WRITERS};

/// One-way latency: a fifth of the heartbeat interval.
const WAY: Duration = Duration::from_millis(20);

fn goes_on(kind: &Kind) {
    let launch = Launch {
        peer_delay: Some(WAY),
        ..Launch::default()
    };
    let targets = Target::cluster_as(kind, 3, &[], &launch).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for round in 0..6 {
        clients.more(30).unwrap();
        targets[round % 3].cut_peers();
    }
    clients.more(30).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn survives_high_latency_and_broken_connections() {
    for kind in super::with_etcd_in_long_runs(Kind::Stoa(4)) {
        goes_on(&kind);
    }
}
