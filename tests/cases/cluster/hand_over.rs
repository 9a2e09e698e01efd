//! Leadership transfer is transparent to clients.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use testkit::client::{Client, Status, delete_op, pair, pb, put_op, run, txn};
use testkit::limit::Deadline;
use testkit::page::samples;
use testkit::target::{Kind, Target};
use testkit::wait;

use super::{connect, put};

/// Number of leadership transfers.
const MOVES: usize = 20;

/// A delete that finds nothing.
fn missing(n: usize) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: format!("missing/{n}").into(),
        ..Default::default()
    }
}

/// Sends writes, no-op writes and reads until `is_over`, counting the rounds.
async fn ask(
    client: &Client,
    name: usize,
    is_over: &Cell<bool>,
    rounds: &Cell<usize>,
) -> Result<(), Status> {
    let key = |n: usize| format!("{name}/{n}");
    while !is_over.get() {
        client.put_pair(key(0), "v").await?;
        assert_eq!(client.delete_range(&missing(0)).await?.deleted, 0);
        let many = (1..5).map(|n| put_op(pair(key(n), "v"))).collect();
        client.txn(&txn(many)).await?;
        let none = (0..5).map(|n| delete_op(missing(n))).collect();
        client.txn(&txn(none)).await?;
        assert_eq!(client.get(key(0), "").await?.kvs.len(), 1);
        rounds.set(rounds.get() + 1);
    }
    Ok(())
}

/// Stoa only: etcd drops proposals during a leadership transfer.
#[test]
#[ignore = "tests/run release"]
fn leader_transfer_fails_no_request() {
    // A long timeout prevents spurious elections on a busy machine.
    let patient = ["--election-timeout", "5000"];
    let targets = Target::cluster(&Kind::Stoa(2), 3, &patient).unwrap();
    let (is_over, rounds) = (Cell::new(false), Cell::new(0));
    run(async {
        let mut clients = Vec::new();
        for target in targets.iter().chain(&targets) {
            clients.push(connect(target).await);
        }
        let asking = clients.iter().enumerate();
        let asking = asking.map(|(name, client)| ask(client, name, &is_over, &rounds));
        let asking = futures::future::try_join_all(asking);
        let moving = async {
            for _ in 0..MOVES {
                let goal = rounds.get() + clients.len();
                let deadline = Deadline::start();
                while rounds.get() < goal {
                    deadline.check();
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                let next = Target::move_leader(&targets).await?;
                let former = (next + targets.len() - 1) % targets.len();
                assert_ne!(targets[former].status().await?.leader, 0);
            }
            is_over.set(true);
            Ok(())
        };
        let ended = futures::future::try_join(asking, moving).await;
        assert_eq!(ended.err(), None);
    });
    let says_why = |target: &Target| target.process().log_text().contains("transfer from");
    assert!(targets.iter().any(says_why));
}

/// Followers forward calls as soon as they know the new leader, which may not be ready for them.
#[test]
#[ignore = "tests/run release"]
fn new_leader_knows_all_granted_leases() {
    let patient = ["--election-timeout", "5000"];
    let targets = Target::cluster(&Kind::Stoa(2), 3, &patient).unwrap();
    run(async {
        let mut clients = Vec::new();
        for target in &targets {
            clients.push(connect(target).await);
        }
        for id in 1..=MOVES as i64 {
            let grant = pb::LeaseGrantRequest { id, ttl: 3600 };
            clients[0].lease_grant(&grant).await.unwrap();
            let is_moved = Cell::new(false);
            let attach = async |client: &Client| {
                let mut put = pair("k", "v");
                put.lease = id;
                while !is_moved.get() {
                    client.put(&put).await.unwrap();
                }
            };
            let attaching = futures::future::join_all(clients.iter().cycle().take(60).map(attach));
            let moving = async {
                Target::move_leader(&targets).await.unwrap();
                is_moved.set(true);
            };
            futures::join!(attaching, moving);
        }
    });
}

/// A member that has just died may be as up to date as the live ones.
#[test]
#[ignore = "tests/run system"]
fn stopping_leader_transfers_to_live_member() {
    // A transfer to a dead member would wait this long.
    let patient = ["--election-timeout", "5000"];
    let mut targets = Target::cluster(&Kind::Stoa(2), 5, &patient).unwrap();
    run(async {
        let leader = Target::leader(&targets).await;
        let client = super::connect(&targets[leader]).await;
        super::put(&client, "k", "v").await;
        let until = async |name: &str, value: f64| {
            wait::until_async(async || samples(targets[leader].addr())[name] == value).await;
        };
        until("stoa_peer_lag_entries", 0.0).await;
        let mut others = BTreeMap::new();
        for at in (0..5).filter(|at| *at != leader) {
            let status = targets[at].status().await.unwrap();
            others.insert(status.header.unwrap().member_id, at);
        }
        // Among equally up-to-date members, the leader picks the highest id.
        let last = others.pop_last().unwrap().1;
        until("etcd_network_active_peers", 4.0).await;
        targets[last].process().signal(libc::SIGKILL).unwrap();
        until("etcd_network_active_peers", 3.0).await;
    });
    let leader = run(Target::leader(&targets));
    targets[leader].stop().unwrap();
    let log = std::fs::read_to_string(targets[leader].log_path()).unwrap();
    assert!(!log.contains("leadership transfer failed"), "{log}");
}

/// Followers leave auto-compaction to the leader.
#[test]
#[ignore = "tests/run compat"]
fn auto_compaction_follows_the_leader() {
    let flags = [
        "--auto-compaction-mode=periodic",
        "--auto-compaction-retention=1s",
    ];
    for kind in Kind::Stoa(2).and_etcd() {
        let targets = Target::cluster(&kind, 3, &flags).unwrap();
        run(async {
            let client = connect(&targets[0]).await;
            // Check three successive leaders.
            for round in 0..3 {
                if round > 0 {
                    Target::move_leader(&targets).await.unwrap();
                }
                let old = put(&client, "k", "v").await.header.unwrap().revision;
                let read = pb::RangeRequest {
                    key: "k".into(),
                    revision: old,
                    ..Default::default()
                };
                let compacted = "etcdserver: mvcc: required revision has been compacted";
                let is_there = async || {
                    let read = client.range(&read).await;
                    read.map_or_else(|refused| refused.message != compacted, |_| true)
                };
                let deadline = Deadline::start();
                while is_there().await {
                    deadline.check();
                    put(&client, "k", "v").await;
                }
            }
        });
        for target in targets.iter().filter(|it| it.is_stoa()) {
            let log = std::fs::read_to_string(target.log_path()).unwrap();
            assert!(!log.contains("auto compaction failed"), "{log}");
        }
    }
}
