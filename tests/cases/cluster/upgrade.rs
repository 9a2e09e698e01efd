//! A cluster of each release, which `tests/peer/released` builds, is upgraded to this build a
//! member at a time while clients use it.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use testkit::client::{Client, pair, pb, put_op, range_op, run, txn};
use testkit::limit::Deadline;
use testkit::target::{Kind, Launch, Target};
use testkit::{node, peer};
use tests::clients::Clients;
use tests::snapshots::{LEVEL, command, said, tools};
use tests::users;

use super::{TIMEOUT, WRITERS, answered, ask, connect, lead};

mod calls;

const KIND: Kind = Kind::Stoa(4);

const LEASE: i64 = 7;
const TTL: i64 = 60;

/// Enough values of 100 kB that a response with all of them does not fit one message of a peer.
const LARGE_VALUES: usize = 8;

fn released(version: &str) -> PathBuf {
    let given = std::env::var_os("STOA_RELEASED_BIN").map(PathBuf::from);
    let built = format!("released/{version}/stoa");
    let path = given.unwrap_or_else(|| peer::built().unwrap().join(built));
    path.canonicalize().unwrap_or_else(|why| {
        let remedy = "run tests/peer/released, or set STOA_RELEASED_BIN to the path of one";
        panic!("no released Stoa at {}: {why}: {remedy}", path.display())
    })
}

fn launch_of(version: &str) -> Launch {
    Launch {
        program: Some(released(version)),
        ..Launch::default()
    }
}

/// Grants the lease, and puts its key and the large values. The clients' check needs every value to
/// be unique.
async fn fill(client: &Client) {
    let grant = pb::LeaseGrantRequest {
        id: LEASE,
        ttl: TTL,
    };
    client.lease_grant(&grant).await.unwrap();
    let held = pb::PutRequest {
        lease: LEASE,
        ..pair("held", "by the lease")
    };
    client.put(&held).await.unwrap();
    for n in 0..LARGE_VALUES {
        let put = client.put_pair(format!("large/{n}"), n.to_string().repeat(100_000));
        put.await.unwrap();
    }
}

/// Renews the lease through one member. Returns whether it answered.
async fn renew(addr: SocketAddr) -> bool {
    let renewal = async {
        let client = Client::connect(addr).await.ok()?;
        let (mut requests, mut responses) = client.keep_alive().await.ok()?;
        let request = pb::LeaseKeepAliveRequest { id: LEASE };
        requests.send(&request).ok()?;
        responses.next().await.ok()?
    };
    let Ok(Some(renewed)) = tokio::time::timeout(TIMEOUT, renewal).await else {
        return false;
    };
    assert_eq!(renewed.ttl, TTL, "{addr} did not renew the lease");
    true
}

/// Renews the lease through each member in turn, until the sender of `until` is dropped.
fn keep_alive(addrs: &[SocketAddr], until: &Receiver<()>) {
    for addr in addrs.iter().cycle() {
        run(renew(*addr));
        if until.recv_timeout(Duration::from_millis(100)) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// The background clients avoid a member that fails them, so this asks one member for what a
/// follower passes on to the leader: a renewal, a lease's keys and a write with a large response.
async fn serves(member: &Target) {
    let (addr, deadline) = (member.addr(), Deadline::start());
    while !renew(addr).await {
        deadline.check();
    }
    let client = connect(member).await;
    let question = pb::LeaseTimeToLiveRequest {
        id: LEASE,
        keys: true,
    };
    let lease = answered(async || client.lease_time_to_live(&question).await).await;
    assert_eq!(lease.keys, ["held"], "{addr}");
    let held = answered(async || client.get("held", "").await).await;
    assert_eq!(held.kvs.first().map(|kv| kv.lease), Some(LEASE), "{addr}");

    let large = pb::RangeRequest {
        key: "large/".into(),
        range_end: "large0".into(),
        ..Default::default()
    };
    let write = async || {
        let put = put_op(pair("asked", format!("{:x}", rand::random::<u128>())));
        client.txn(&txn(vec![put, range_op(large.clone())])).await
    };
    let found = answered(write).await.responses.pop().unwrap().response;
    let Some(pb::response_op::Response::ResponseRange(found)) = found else {
        panic!("{addr} answered a range with {found:?}");
    };
    let sizes: Vec<usize> = found.kvs.iter().map(|kv| kv.value.len()).collect();
    assert_eq!(sizes, [100_000; LARGE_VALUES], "{addr}");
}

/// Upgrades the members in their order. The last one leads at first, and `leader` after each step.
fn upgrade_under(version: &str, leader: usize) {
    let launch = launch_of(version);
    // A long timeout prevents spurious elections on a busy machine.
    let patient = ["--election-timeout", "5000"];
    let mut targets = Target::cluster_as(&KIND, 3, &patient, &launch).unwrap();
    run(async { fill(&connect(&targets[0]).await).await });
    let addrs: Vec<SocketAddr> = targets.iter().map(Target::addr).collect();
    let (keeps, until) = channel();
    let keeper = std::thread::spawn(move || keep_alive(&addrs, &until));
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    let all_serve_under = |targets: &[Target], leader| {
        run(lead(targets, leader));
        clients.more(200).unwrap();
        for (at, member) in targets.iter().enumerate() {
            run(serves(member));
            run(calls::through(member, &targets[(at + 1) % 3]));
        }
    };

    all_serve_under(&targets, 2);
    for at in 0..3 {
        let ended = targets[at].stop().unwrap().unwrap();
        assert!(ended.success(), "member {at} ended with {ended}");
        // These need both other members, whatever their builds, and this one must catch up on them.
        clients.more(100).unwrap();
        targets[at].become_kind(KIND).unwrap();
        targets[at].restart().unwrap();
        all_serve_under(&targets, leader);
    }

    drop(keeps);
    keeper.join().expect("the lease is kept");
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

#[test]
#[ignore = "tests/run release"]
fn members_of_0_1_are_upgraded_under_an_old_leader() {
    upgrade_under("0.1.0", 2);
}

#[test]
#[ignore = "tests/run release"]
fn members_of_0_1_are_upgraded_under_a_new_leader() {
    upgrade_under("0.1.0", 0);
}

#[test]
#[ignore = "tests/run release"]
fn members_of_0_2_are_upgraded_under_an_old_leader() {
    upgrade_under("0.2.0", 2);
}

#[test]
#[ignore = "tests/run release"]
fn members_of_0_2_are_upgraded_under_a_new_leader() {
    upgrade_under("0.2.0", 0);
}

#[test]
#[ignore = "tests/run release"]
fn members_of_0_3_are_upgraded_under_an_old_leader() {
    upgrade_under("0.3.0", 2);
}

#[test]
#[ignore = "tests/run release"]
fn members_of_0_3_are_upgraded_under_a_new_leader() {
    upgrade_under("0.3.0", 0);
}

#[test]
#[ignore = "tests/run release"]
fn members_of_0_4_are_upgraded_under_an_old_leader() {
    upgrade_under("0.4.0", 2);
}

#[test]
#[ignore = "tests/run release"]
fn members_of_0_4_are_upgraded_under_a_new_leader() {
    upgrade_under("0.4.0", 0);
}

/// Apart from the upgrades under load, whose clients do not log in.
#[test]
#[ignore = "tests/run release"]
fn permissions_change_at_once_in_a_mixed_cluster() {
    for version in ["0.1.0", "0.2.0", "0.3.0", "0.4.0"] {
        let flags = ["--election-timeout=5000", "--bcrypt-cost=4"];
        let mut targets =
            Target::prepare_cluster_as(&KIND, 3, &flags, &launch_of(version)).unwrap();
        targets[0].become_kind(KIND).unwrap();
        Target::restart_all(&mut targets).unwrap();
        run(async {
            users::secure(&connect(&targets[0]).await).await;
            for leader in [0, 2] {
                // `lead` does not log in.
                let root = calls::as_user(&targets[0], "root").await;
                let () = ask(&root, "Auth/AuthDisable", &()).await;
                // It asks each member for its status, which does not wait for the leader.
                for target in &targets {
                    connect(target).await.get("k", "l").await.unwrap();
                }
                lead(&targets, leader).await;
                let () = ask(&connect(&targets[0]).await, "Auth/AuthEnable", &()).await;
                calls::change_permissions(&targets).await;
            }
        });
    }
}

/// The new index format is written only once all members can read it, and not after a downgrade.
#[test]
#[ignore = "tests/run release"]
fn members_can_return_to_0_1() {
    let launch = launch_of("0.1.0");
    let mut targets = Target::cluster_as(&KIND, 3, &["--election-timeout=5000"], &launch).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    let [etcdctl, ..] = tools(LEVEL);
    let ask = |target: &Target, args: &[&str]| {
        let mut asked = command(
            &etcdctl,
            &["--command-timeout=3m", "--endpoints", &target.endpoint()],
        );
        asked.args(args);
        said(asked).unwrap();
    };
    let manifest_version =
        |it: &Target| std::fs::read(it.store_dir().join("checkpoint/MANIFEST")).unwrap()[8];
    let switch = |target: &mut Target, program: PathBuf| {
        target.stop().unwrap();
        target.set_program(program);
        target.restart().unwrap();
        clients.more(50).unwrap();
        ask(target, &["defrag"]);
    };
    for target in &mut targets[..2] {
        switch(target, node::stoa().unwrap());
        assert_eq!(manifest_version(target), 2);
    }
    switch(&mut targets[2], node::stoa().unwrap());
    let deadline = Deadline::start();
    while let Some(target) = targets.iter().find(|it| manifest_version(it) != 3) {
        deadline.check();
        ask(target, &["defrag"]);
    }
    ask(&targets[0], &["downgrade", "enable", "3.7"]);
    for target in &mut targets {
        while !target
            .process()
            .log_text()
            .contains("the previous release can open")
        {
            deadline.check();
            clients.more(10).unwrap();
        }
        switch(target, released("0.1.0"));
    }
    run(clients.end().unwrap().check(&targets)).unwrap();
}

#[test]
#[ignore = "tests/run release"]
fn founders_take_the_shard_count_of_a_released_one() {
    let launch = launch_of("0.1.0");
    let kind = Kind::StoaByDefault;
    let mut targets = Target::prepare_cluster_as(&kind, 3, &["--cores=1"], &launch).unwrap();
    for target in &mut targets[1..] {
        target.become_kind(kind.clone()).unwrap();
    }
    Target::restart_all(&mut targets[..2]).unwrap();
    targets[2].restart().unwrap();
    super::founders::all_serve_with(&targets, 4);
}
