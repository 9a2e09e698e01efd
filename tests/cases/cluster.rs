//! Three-process clusters: every node serves every request, and no acknowledged write is lost when
//! members are killed, stopped or restarted. etcd passes the same tests.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::time::Duration;

use prost::Message;
use testkit::client::{Client, Status, create, pair, pb, put_op, run, txn};
use testkit::env::number;
use testkit::limit::Deadline;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::clients::{Clients, check};
use tests::history::all_keys;

mod age;
mod bad_disks;
mod behind;
mod cuts;
mod discovery;
mod divergence;
mod etcdctl;
mod failover;
mod far_apart;
mod faults;
mod forwarded;
mod founders;
mod go_client;
mod hand_over;
mod healing;
mod hung;
mod interrupted;
mod late_network;
mod leaderless;
mod learners;
mod leases;
mod locks;
mod logged;
mod members;
mod mistakes;
mod new_token;
mod operators;
mod peers;
mod recovery;
mod reexec;
mod refusals;
mod rejoin;
mod releases;
mod renewals;
mod secured;
mod slips;
mod slow_disks;
mod transport;
mod unstarted;
mod upgrade;

/// Number of 1 MiB values that exceeds the maximum request size plus the peer send queue.
const LARGE: usize = 130;

const WRITERS: u64 = 6;
/// Timeout after which a writer tries another member.
const TIMEOUT: Duration = Duration::from_secs(20);

/// gRPC's code for a retryable error.
const UNAVAILABLE: u32 = 14;

/// For a test that compares Stoa's answers with etcd's.
const COMPARED: [Kind; 3] = [Kind::Etcd, Kind::Stoa(1), Kind::Stoa(4)];

/// For a test that asserts the same of each kind; see [`Kind::and_etcd`].
fn kinds() -> Vec<Kind> {
    [Kind::Stoa(1).and_etcd(), vec![Kind::Stoa(4)]].concat()
}

/// Whether `STOA_CLUSTER_ROUNDS` is set.
fn is_long_run() -> bool {
    number("STOA_CLUSTER_ROUNDS", 0) > 0
}

/// `stoa`, and also etcd in a long run. For tests that take long with etcd.
fn with_etcd_in_long_runs(stoa: Kind) -> impl Iterator<Item = Kind> {
    std::iter::once(stoa).chain(is_long_run().then_some(Kind::Etcd))
}

/// As [`kinds`], with etcd only in a long run. For faults, where etcd's run says nothing of Stoa.
fn kinds_for_faults() -> impl Iterator<Item = Kind> {
    std::iter::once(Kind::Stoa(1)).chain(with_etcd_in_long_runs(Kind::Stoa(4)))
}

async fn connect(target: &Target) -> Client {
    Client::connect(target.addr()).await.unwrap()
}

/// Passes the leadership on until the member at `at` has it.
async fn lead(targets: &[Target], at: usize) {
    let deadline = Deadline::start();
    while Target::leader(targets).await != at {
        deadline.check();
        Target::move_leader(targets).await.unwrap();
    }
}

/// Retries on `UNAVAILABLE`. On a busy machine the leader may change at any time and lose a
/// response, as in etcd.
async fn answered<A>(call: impl AsyncFn() -> Result<A, Status>) -> A {
    let deadline = Deadline::start();
    loop {
        deadline.check();
        match call().await {
            Err(lost) if lost.code == UNAVAILABLE => {}
            done => return done.unwrap(),
        }
    }
}

/// Puts a key, with retries.
async fn put(
    client: &Client,
    key: impl Into<Vec<u8>>,
    value: impl Into<Vec<u8>>,
) -> pb::PutResponse {
    let (key, value) = (key.into(), value.into());
    answered(async || client.put_pair(key.clone(), value.clone()).await).await
}

async fn ask<A: Message + Default>(client: &Client, call: &str, request: &impl Message) -> A {
    let path = format!("/etcdserverpb.{call}");
    client.unary(&path, request).await.unwrap()
}

#[test]
#[ignore = "tests/run compat"]
fn every_member_serves_all_requests() {
    for kind in kinds() {
        let targets = Target::cluster(&kind, 3, &[]).unwrap();
        run(async {
            let leader = Target::leader(&targets).await;
            let near = connect(&targets[(leader + 1) % 3]).await;
            let far = connect(&targets[(leader + 2) % 3]).await;
            let own = connect(&targets[leader]).await;
            // An acknowledged write is immediately visible on all members and reaches their
            // watchers.
            let (mut watch, mut events) = far.watch().await.unwrap();
            watch.send(&create(all_keys(1))).unwrap();
            for (at, client) in [&near, &far, &own].into_iter().enumerate() {
                let key = format!("k{at}");
                put(client, key.clone(), "v").await;
                for other in [&near, &far, &own] {
                    let found = other.get(key.clone(), "").await.unwrap();
                    assert_eq!(found.kvs.len(), 1, "{kind:?}");
                }
            }
            let mut seen = 0;
            while seen < 3 {
                let response = events.next().await.unwrap().unwrap();
                seen += response.events.len();
            }
            // A multi-key transaction.
            let ops = vec![put_op(pair("k0", "w")), put_op(pair("k3", "w"))];
            assert!(near.txn(&txn(ops)).await.unwrap().succeeded);
            // Any member can grant, query and revoke leases.
            let grant = pb::LeaseGrantRequest { id: 0, ttl: 60 };
            let lease: pb::LeaseGrantResponse = ask(&near, "Lease/LeaseGrant", &grant).await;
            let question = pb::LeaseTimeToLiveRequest {
                id: lease.id,
                keys: true,
            };
            let left: pb::LeaseTimeToLiveResponse =
                ask(&far, "Lease/LeaseTimeToLive", &question).await;
            assert!(left.ttl > 0 && left.granted_ttl == 60, "{left:?}");
            let revoke = pb::LeaseRevokeRequest { id: lease.id };
            let _: pb::LeaseRevokeResponse = ask(&far, "Lease/LeaseRevoke", &revoke).await;
            // All return the same member list, each with its own id in the header.
            let list = pb::MemberListRequest { linearizable: true };
            let mut lists = Vec::new();
            let mut named = Vec::new();
            for client in [&near, &far, &own] {
                let mut told: pb::MemberListResponse;
                let deadline = Deadline::start();
                loop {
                    deadline.check();
                    told = ask(client, "Cluster/MemberList", &list).await;
                    if told.members.iter().all(|it| it.client_urls.len() == 1) {
                        break;
                    }
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                named.push(told.header.unwrap().member_id);
                told.members.sort_by_key(|member| member.id);
                lists.push(told.members);
            }
            named.sort_unstable();
            let ids: Vec<u64> = lists[0].iter().map(|member| member.id).collect();
            assert_eq!(named, ids, "{kind:?}");
            assert!(lists.iter().all(|list| *list == lists[0]), "{lists:?}");
            has_one_hash([&near, &far, &own]).await;
        });
    }
}

/// All members have the same hash at a revision. As in etcd, a future revision is an error.
async fn has_one_hash(members: [&Client; 3]) {
    let put = put(members[0], "last", "v").await;
    let revision = put.header.unwrap().revision;
    let mut hashes = Vec::new();
    for member in members {
        let later = pb::HashKvRequest {
            revision: revision + 1000,
        };
        let refused = member.hash_kv(&later).await.unwrap_err();
        let text = "etcdserver: mvcc: required revision is a future revision";
        assert_eq!((refused.code, &*refused.message), (11, text));
        let now = pb::HashKvRequest { revision };
        let deadline = Deadline::start();
        hashes.push(loop {
            deadline.check();
            match member.hash_kv(&now).await {
                Ok(told) => break told.hash,
                Err(status) => assert_eq!(status.message, text),
            }
        });
    }
    assert!(hashes.iter().all(|hash| *hash == hashes[0]), "{hashes:x?}");
}

fn goes_on_after(kind: &Kind, rounds: u64, end: fn(&mut Target)) {
    let mut targets = Target::cluster(kind, 3, &[]).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for _ in 0..rounds {
        clients.more(50).unwrap();
        let at = run(Target::leader(&targets));
        end(&mut targets[at]);
        clients.more(50).unwrap();
        targets[at].restart().unwrap();
    }
    clients.more(50).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

#[test]
#[ignore = "tests/run release"]
fn leader_kill_loses_no_writes() {
    for kind in kinds_for_faults() {
        goes_on_after(&kind, number("STOA_CLUSTER_ROUNDS", 3), Target::kill);
    }
}

#[test]
#[ignore = "tests/run release"]
fn stopping_leader_transfers_leadership() {
    for kind in kinds_for_faults() {
        goes_on_after(&kind, 2, |target| {
            target.stop().unwrap();
        });
    }
}

#[test]
#[ignore = "tests/run release"]
fn killing_all_members_loses_no_writes() {
    for kind in kinds_for_faults() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        let clients = Clients::start(&targets, WRITERS, TIMEOUT);
        for _ in 0..2 {
            clients.more(100).unwrap();
            targets.iter_mut().for_each(Target::kill);
            Target::restart_all(&mut targets).unwrap();
        }
        clients.more(100).unwrap();
        let told = clients.end().unwrap();
        run(told.check(&targets)).unwrap();
    }
}

/// Stoa only: etcd either readmits such a member as if it had lost nothing, or panics.
#[test]
#[ignore = "tests/run system"]
fn wiped_member_rejoins_only_with_state_existing() {
    let mut targets = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    let (acknowledged, next) = (RefCell::new(BTreeMap::new()), Cell::new(0));
    let put = async |target: &Target, count: usize| {
        let client = connect(target).await;
        let goal = acknowledged.borrow().len() + count;
        while acknowledged.borrow().len() < goal {
            let key = format!("w/{}", next.replace(next.get() + 1));
            // The response may be lost when the leader dies.
            if let Ok(told) = client.put_pair(key.clone(), "v").await {
                let revision = told.header.unwrap().revision;
                acknowledged.borrow_mut().insert(revision, key);
            }
        }
    };
    run(async {
        put(&targets[0], 20).await;
        let lost = (Target::leader(&targets).await + 1) % 3;
        // Wait until the member's name is in the log.
        let client = connect(&targets[lost]).await;
        let list = pb::MemberListRequest { linearizable: true };
        let is_known = async || {
            let told: pb::MemberListResponse = ask(&client, "Cluster/MemberList", &list).await;
            told.members.iter().all(|it| it.client_urls.len() == 1)
        };
        wait::until_async(async || is_known().await).await;
        targets[lost].kill();
        std::fs::remove_dir_all(targets[lost].data_dir()).unwrap();
        let (status, output) = targets[lost].refused().unwrap();
        assert!(!status.success());
        assert!(
            output.contains("--initial-cluster-state existing"),
            "{output}"
        );
        targets[lost].set_extra(&["--initial-cluster-state", "existing"]);
        targets[lost].restart().unwrap();
        put(&targets[lost], 20).await;
        // It counts towards the quorum again: the cluster survives losing another member.
        let leads = Target::leader(&targets).await;
        targets[leads].kill();
        put(&targets[lost], 20).await;
        targets[leads].restart().unwrap();
        check(&targets, &acknowledged.take()).await.unwrap();
    });
}

/// The response to a forwarded request may exceed any request's size, and responses queued behind
/// it must not be lost.
#[test]
#[ignore = "tests/run release"]
fn large_responses_are_forwarded() {
    // Long timeouts prevent spurious elections on a busy machine.
    let timers = ["--heartbeat-interval=300", "--election-timeout=4000"];
    for kind in Kind::Stoa(2).and_etcd() {
        let targets = Target::cluster(&kind, 3, &timers).unwrap();
        run(async {
            let leader = Target::leader(&targets).await;
            let near = connect(&targets[(leader + 1) % 3]).await;
            let value = vec![b'v'; 1 << 20];
            for n in 0..LARGE {
                put(&near, format!("large/{n}"), value.clone()).await;
            }
            let delete = pb::DeleteRangeRequest {
                key: "large/".into(),
                range_end: "large0".into(),
                prev_kv: true,
            };
            let others = async {
                for n in 0..300 {
                    put(&near, format!("small/{n}"), "v").await;
                }
            };
            let (deleted, ()) = futures::join!(near.delete_range(&delete), others);
            assert_eq!(deleted.unwrap().prev_kvs.len(), LARGE);
        });
    }
}
