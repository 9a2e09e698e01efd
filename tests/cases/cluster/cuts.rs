//! Three members on separate hosts go through network partitions of every shape and process pauses
//! while clients use all of them. etcd passes the same tests.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use testkit::client::{pb, run};
use testkit::target::{Kind, Launch, Target};
use tests::clients::Clients;
use tests::partitions::{Cluster, FAULTS};

use super::{WRITERS, answered, connect, put};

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

#[test]
fn a_member_that_is_behind_hashes_only_the_revisions_that_it_has() {
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let Some(cluster) = Cluster::start(&kind, Launch::default()).unwrap() else {
            return;
        };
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
