//! Runs in which members have little memory, small volumes or a small quota. A client hoards keys
//! until it meets the limit. No member may then keep its clients waiting, and a remedy must help.

use std::time::Duration;

use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::{Op, PutRequest, RangeRequest, TxnRequest};
use testkit::random::Random;

use super::settings::Settings;
use super::{Cluster, Shortage, remedies};
use crate::sim::balancer::Balancer;
use crate::sim::client::attempt;
use crate::sim::coverage::Rare;
use crate::sim::member::Member;
use crate::sim::tasks::JoinHandle;
use crate::sim::workload::{Request, key};

/// Puts in each burst, and after the faults. Together they exceed every limit.
const BURST_PUTS: u32 = 12;
const FINAL_PUTS: u32 = 400;

/// The deadline of a client that has other endpoints.
const DEADLINE: Duration = Duration::from_secs(5);

/// A change of leader can cost a member one or two calls.
const ATTEMPTS: usize = 3;

/// Limits one member or all. Call it before any starts.
pub(super) fn impose(cluster: &mut Cluster, shortage: Shortage, random: &mut Random) {
    cluster.net.bytes_per_s.set(None);
    if shortage == Shortage::Volume {
        // As in the server, it holds a segment for each lane and the rewrite of a page file.
        cluster.shape.reserve_bytes = 3 << 19;
    }
    let limited = if random.one_in(2) { 1 } else { usize::MAX };
    for member in cluster.net.members.iter().take(limited) {
        match shortage {
            Shortage::Memory => member
                .memory_bytes
                .set(Some(memory_bytes(cluster, random.between(200, 400)))),
            Shortage::Volume => member
                .volume_bytes
                .set(Some(random.between(5 << 8, 6 << 8) << 12)),
            Shortage::Quota => cluster.settings.update(|it| Settings {
                quota_bytes: 1 << 20,
                ..it
            }),
        }
    }
}

/// The memory in which about `keys_kib` of keys fit. The index may take a third of it.
pub(super) fn memory_bytes(cluster: &Cluster, keys_kib: u64) -> u64 {
    (3 * (keys_kib + 48 * u64::from(cluster.shards()))) << 10
}

/// A new key in [`remedies::UNNEEDED`].
fn hoarded(shortage: Shortage, random: &mut Random) -> Request {
    let (key_bytes, value_bytes) = match shortage {
        Shortage::Memory => (random.between(1000, 5000), 10),
        Shortage::Volume | Shortage::Quota => (30, random.between(4000, 30_000)),
    };
    let mut key = format!("{}{:x}", remedies::UNNEEDED, random.bits()).into_bytes();
    key.resize(key_bytes as usize, b'.');
    let value = vec![1; value_bytes as usize];
    Request::Put(PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    })
}

pub(super) async fn hoard(client: &mut Balancer, shortage: Shortage) {
    for _ in 0..BURST_PUTS {
        let put = hoarded(shortage, &mut client.random);
        if attempt(&client.any().await, put, &client.net.book)
            .await
            .is_err()
        {
            return;
        }
        client.pause(40).await;
    }
}

/// Ends all other faults, reaches the limit, and applies a remedy.
pub(super) fn exhaust_and_end(
    cluster: &Cluster,
    shortage: Shortage,
    clients: &mut Vec<JoinHandle<()>>,
) -> Result<(), String> {
    cluster.heal();
    cluster.net.loss.set(u64::MAX);
    // Whoever does not start in its limits stays down until they are raised.
    cluster.is_healed.set(shortage == Shortage::Quota);
    cluster.start_all();
    if shortage == Shortage::Quota {
        cluster.heal_and_settle(std::mem::take(clients))?;
    }
    let last_put = exhaust(cluster, shortage)?;
    check_nobody_waits(cluster)?;
    let all_serve = cluster.members().all(|it| it.serves.get()) && cluster.sole_leader().is_some();
    let (can_delete, freed) = match shortage {
        Shortage::Quota => (true, Rare::QuotaFreed),
        Shortage::Memory => (
            all_serve && last_put != Err(Error::NoMemoryForQuorum),
            Rare::MemoryFreed,
        ),
        Shortage::Volume => (all_serve, Rare::VolumeFreed),
    };
    if can_delete && (shortage == Shortage::Quota || !cluster.fate.borrow_mut().one_in(3)) {
        let deleted = remedies::delete_unneeded(cluster);
        deleted.map_err(|error| format!("after a put got {last_put:?}: {error}"))?;
        cluster.book.reach_if(last_put.is_err(), freed);
    } else if let Some(spare) = cluster
        .members()
        .filter(|it| it.serves.get() && it.is_fit() && !it.leads())
        .last()
    {
        // The quorum may now need a member that is full.
        cluster.crash(spare, false);
        cluster.pass(3 * cluster.election_timeout())?;
        check_nobody_waits(cluster)?;
    }
    remedies::raise_limits(cluster);
    Ok(())
}

/// Hoards keys at the leader until a few puts have failed. Returns how the last one ended.
pub(super) fn exhaust(cluster: &Cluster, shortage: Shortage) -> Result<Result<(), Error>, String> {
    let mut failures = 0;
    for _ in 0..FINAL_PUTS {
        cluster.pass_up_to(40)?;
        cluster.pass_until(2 * DEADLINE, || cluster.sole_leader().is_some())?;
        let Some(leader) = cluster.sole_leader() else {
            return Ok(Err(Error::NoLeader));
        };
        let put = hoarded(shortage, &mut cluster.fate.borrow_mut());
        if let Err(error) = cluster.outcome_of(leader, put, DEADLINE)? {
            failures += 1;
            if failures == ATTEMPTS {
                return Ok(Err(error));
            }
        }
    }
    Ok(Ok(()))
}

/// Whatever the leader answers in time, every other member answers or refuses in time too.
pub(super) fn check_nobody_waits(cluster: &Cluster) -> Result<(), String> {
    let get = RangeRequest::all(KeyRange::One(key(0)));
    let txn = TxnRequest {
        success: vec![Op::Range(get.clone())],
        ..TxnRequest::default()
    };
    for request in [
        cluster.put_to(0, 0),
        Request::Range(get),
        Request::ReadTxn(txn),
    ] {
        let waits = |member: &Member| {
            let outcome = cluster.outcome_of(member, request.clone(), DEADLINE);
            outcome.map(|it| it == Err(Error::Timeout))
        };
        for member in cluster.members() {
            let mut timeouts = 0;
            while waits(member)? {
                if cluster.sole_leader().map_or(Ok(true), waits)? {
                    return Ok(());
                }
                timeouts += 1;
                if timeouts == ATTEMPTS {
                    let state = cluster.describe();
                    return Err(format!(
                        "node {} keeps {request:?} waiting\n{state}",
                        member.id
                    ));
                }
            }
        }
    }
    Ok(())
}
