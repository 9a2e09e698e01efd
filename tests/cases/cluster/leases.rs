//! Leases across fail-overs: a new leader resets the TTL, any member can renew or revoke, and
//! leases still expire. etcd passes the same tests.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use testkit::client::{Client, create, pair, pb, run};
use testkit::limit::Deadline;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::history::all_keys;

use super::{UNAVAILABLE, answered, connect};

fn kinds() -> Vec<Kind> {
    Kind::Stoa(3).and_etcd()
}

/// Grants a lease and attaches `keys` to it.
async fn grant(client: &Client, ttl: i64, keys: &[&str]) -> i64 {
    let grant = pb::LeaseGrantRequest { id: 0, ttl };
    let lease = answered(async || client.lease_grant(&grant).await).await.id;
    for key in keys {
        let put = pb::PutRequest {
            lease,
            ..pair(*key, "v")
        };
        answered(async || client.put(&put).await).await;
    }
    lease
}

/// Returns the remaining TTL in seconds, retrying until the member has a leader.
async fn left(client: &Client, lease: i64) -> i64 {
    let question = pb::LeaseTimeToLiveRequest {
        id: lease,
        keys: true,
    };
    let told = wait::until_async(async || client.lease_time_to_live(&question).await).await;
    told.ttl
}

async fn until(client: &Client, lease: i64, is_so: impl Fn(i64) -> bool) {
    wait::until_async(async || is_so(left(client, lease).await)).await;
}

/// Renews a lease through this member, retrying on a new stream.
async fn renew(client: &Client, lease: i64) -> i64 {
    let once = async || {
        let (mut requests, mut answers) = client.keep_alive().await.ok()?;
        requests
            .send(&pb::LeaseKeepAliveRequest { id: lease })
            .ok()?;
        Some(answers.next().await.ok()??.ttl)
    };
    wait::until_async(once).await
}

/// Kills the leader. Returns its index, followed by those of the other two.
async fn lose_leader(targets: &mut [Target]) -> [usize; 3] {
    let gone = Target::leader(targets).await;
    targets[gone].kill();
    [gone, (gone + 1) % 3, (gone + 2) % 3]
}

#[test]
#[ignore = "tests/run compat"]
fn failover_resets_lease_ttl() {
    const TTL: i64 = 12;
    for kind in kinds() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        run(async {
            let leads = Target::leader(&targets).await;
            let near = connect(&targets[(leads + 1) % 3]).await;
            let (mut watch, mut events) = near.watch().await.unwrap();
            watch.send(&create(all_keys(1))).unwrap();
            let lease = grant(&near, TTL, &["a", "b"]).await;
            // Use up half the TTL, so that a reset shows, and leave half as slack for a busy
            // machine.
            until(&near, lease, |left| left <= TTL / 2).await;
            let lost = Instant::now();
            lose_leader(&mut targets).await;
            let mut deleted = Vec::new();
            while deleted.len() < 2 {
                let told = events.next().await.unwrap().unwrap();
                let deletes = told.events.into_iter().filter(|event| event.r#type == 1);
                deleted.extend(deletes.map(|event| event.kv.unwrap().mod_revision));
            }
            let held = lost.elapsed();
            assert!(
                held >= Duration::from_secs(TTL as u64),
                "{kind:?}: {held:?}"
            );
            assert_eq!(deleted[0], deleted[1], "both keys go at once");
            until(&near, lease, |left| left == -1).await;
        });
    }
}

#[test]
#[ignore = "tests/run compat"]
fn lease_calls_work_through_followers_after_failover() {
    const TTL: i64 = 60;
    for kind in kinds() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        run(async {
            let lease = grant(&connect(&targets[0]).await, TTL, &["a", "b"]).await;
            for _ in 0..2 {
                let [gone, next, other] = lose_leader(&mut targets).await;
                let follows = match Target::leader(&targets).await == next {
                    true => other,
                    false => next,
                };
                let near = connect(&targets[follows]).await;
                until(&near, lease, |left| left < TTL - 1).await;
                // The remaining TTL never rises without a renewal.
                let before = left(&near, lease).await;
                let deadline = Deadline::start();
                while left(&near, lease).await <= before {
                    deadline.check();
                    assert_eq!(renew(&near, lease).await, TTL, "{kind:?}");
                }
                targets[gone].restart().unwrap();
            }
            let question = pb::LeaseTimeToLiveRequest {
                id: lease,
                keys: true,
            };
            for target in &targets {
                let client = connect(target).await;
                let told = answered(async || client.lease_time_to_live(&question).await);
                let mut told = told.await;
                told.keys.sort();
                assert_eq!(
                    (told.granted_ttl, &told.keys[..]),
                    (TTL, &["a", "b"].map(Into::into)[..])
                );
            }
            let [gone, next, _] = lose_leader(&mut targets).await;
            let near = connect(&targets[next]).await;
            let revoke = pb::LeaseRevokeRequest { id: lease };
            // If a leader change loses the response, the retry finds the lease gone.
            let deadline = Deadline::start();
            while let Err(status) = near.lease_revoke(&revoke).await {
                deadline.check();
                if status.message.contains("lease not found") {
                    break;
                }
            }
            targets[gone].restart().unwrap();
            for target in &targets {
                let client = connect(target).await;
                let found = answered(async || client.get("a", "c").await).await;
                assert_eq!(found.count, 0, "{kind:?}");
                assert_eq!(left(&client, lease).await, -1, "{kind:?}");
                let all = pb::LeaseLeasesRequest {};
                let leases = answered(async || client.lease_leases(&all).await).await;
                assert_eq!(leases.leases, []);
            }
        });
    }
}

/// Otherwise the second revoke could hit a new lease that reuses the id.
#[test]
#[ignore = "tests/run compat"]
fn concurrent_revokes_succeed_once() {
    for kind in kinds() {
        let targets = Target::cluster(&kind, 3, &[]).unwrap();
        run(async {
            let (one, other) = (connect(&targets[0]).await, connect(&targets[1]).await);
            for _ in 0..20 {
                let id = grant(&one, 600, &["a", "b", "c"]).await;
                let revoke = pb::LeaseRevokeRequest { id };
                let (one, other) = tokio::join!(
                    answered_or_refused(&one, &revoke),
                    answered_or_refused(&other, &revoke)
                );
                if let (Some(one), Some(other)) = (one, other) {
                    assert!(one != other, "{kind:?}: both were told {one}");
                }
            }
        });
    }
}

/// Returns whether the lease existed, or `None` if a leader change lost the response.
async fn answered_or_refused(client: &Client, revoke: &pb::LeaseRevokeRequest) -> Option<bool> {
    match client.lease_revoke(revoke).await {
        Ok(_) => Some(true),
        Err(lost) if lost.code == UNAVAILABLE => None,
        Err(refused) => {
            assert_eq!(refused.message, "etcdserver: requested lease not found");
            Some(false)
        }
    }
}

/// A lock's holder keeps renewing its lease. If that outlived the key, the lock had two holders.
#[test]
#[ignore = "tests/run release"]
fn lease_and_keys_expire_atomically_across_leader_kill() {
    for (kind, size) in [(Kind::Etcd, 3), (Kind::Stoa(1), 1), (Kind::Stoa(3), 3)] {
        let mut targets = Target::cluster(&kind, size, &[]).unwrap();
        let leases = run(async {
            let leads = Target::leader(&targets).await;
            let client = connect(&targets[leads]).await;
            let mut leases = Vec::new();
            for key in (0..100).map(|number| format!("lock/{number}")) {
                leases.push((grant(&client, 600, &[&key]).await, key));
            }
            let (mut watch, mut events) = client.watch().await.unwrap();
            watch.send(&create(all_keys(0))).unwrap();
            assert!(events.next().await.unwrap().unwrap().created);
            let revoke = async |id| client.lease_revoke(&pb::LeaseRevokeRequest { id }).await;
            let revokes = futures::future::join_all(leases.iter().map(|it| revoke(it.0)));
            let kill = async {
                events.next().await.unwrap().unwrap();
                targets[leads].kill();
            };
            tokio::join!(kill, revokes);
            leases
        });
        Target::restart_all(&mut targets).unwrap();
        run(async {
            let client = connect(&targets[0]).await;
            for (lease, key) in leases {
                let found = answered(async || client.get(key.clone(), "").await).await;
                let is_renewed = renew(&client, lease).await > 0;
                assert_eq!(is_renewed, found.count == 1, "{kind:?}: {key}");
            }
        });
    }
}
