//! Members on separate hosts go through network partitions of many shapes and process pauses
//! while clients use all of them. etcd passes the same tests.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use testkit::client::{pb, run};
use testkit::target::{Kind, Launch, Target};
use tests::clients::Clients;
use tests::partitions::{Cluster, FAULTS, Fault};

use super::{WRITERS, answered, connect, put, with_etcd_in_long_runs};

/// Timeout after which a client abandons a partitioned member.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Faults of five members. A cut in one direction is enough to break a connection.
const FAULTS_OF_FIVE: [(&str, Fault); 3] = [
    (
        "leader among two",
        Fault::Cut(&[(0, 2), (0, 3), (0, 4), (1, 2), (1, 3), (1, 4)]),
    ),
    (
        "leader among three",
        Fault::Cut(&[(3, 0), (3, 1), (3, 2), (4, 0), (4, 1), (4, 2)]),
    ),
    (
        "one member links two pairs",
        Fault::Cut(&[(0, 3), (0, 4), (1, 3), (1, 4)]),
    ),
];

fn goes_on_despite(kind: &Kind, size: usize, faults: &[(&str, Fault)]) {
    let cluster = Cluster::start(kind, size, Launch::default()).unwrap();
    let clients = Clients::start(&cluster.members, WRITERS, TIMEOUT);
    for &(what, fault) in faults {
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
#[ignore = "tests/run release"]
fn stoa_survives_partitions_with_quorum() {
    for kind in with_etcd_in_long_runs(Kind::Stoa(4)) {
        goes_on_despite(&kind, 3, &FAULTS);
    }
}

#[test]
#[ignore = "tests/run release"]
fn five_members_survive_partitions() {
    for kind in with_etcd_in_long_runs(Kind::Stoa(2)) {
        goes_on_despite(&kind, 5, &FAULTS_OF_FIVE);
    }
}

#[test]
#[ignore = "tests/run compat"]
fn lagging_member_rejects_hash_of_future_revision() {
    for kind in Kind::Stoa(2).and_etcd() {
        let cluster = Cluster::start(&kind, 3, Launch::default()).unwrap();
        let follower = (run(Target::leader(&cluster.members)) + 1) % 3;
        let [behind, other] = [follower, (follower + 1) % 3].map(|at| &cluster.members[at]);
        let write = |target| run(async { put(&connect(target).await, "k", "v").await });
        let hash = |target, revision| {
            let request = pb::HashKvRequest { revision };
            let told = run(async { connect(target).await.hash_kv(&request).await });
            told.map(|told| (told.hash, told.hash_revision))
        };
        let shared = write(behind).header.unwrap().revision;
        cluster.isolate(follower).unwrap();
        let missed = write(other).header.unwrap().revision;
        let refused = hash(behind, missed).unwrap_err();
        let text = "etcdserver: mvcc: required revision is a future revision";
        assert_eq!((refused.code, &*refused.message), (11, text), "{kind:?}");
        assert_eq!(hash(behind, 0).unwrap(), hash(other, shared).unwrap());
        cluster.heal().unwrap();
        run(answered(async || connect(behind).await.get("k", "").await));
        assert_eq!(hash(behind, missed).unwrap(), hash(other, missed).unwrap());
    }
}
