//! Kills all members and starts one with `--force-new-cluster`. However its logs differ, it has to
//! serve, and every key that it has with a lease has to have that lease. Acknowledged writes may be
//! lost, so the model does not apply.

use std::time::Duration;

use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::{PutRequest, RangeRequest};

use super::{Cluster, ClusterPlan, load, requests};
use crate::sim::client::Recorder;
use crate::sim::exec;
use crate::sim::member::Member;
use crate::sim::node::SimCore;
use crate::sim::tasks::{sleep, spawn_in};

/// The number of the client whose requests the survivor partly misses.
const CLIENT: u64 = 99;

/// Election timeouts within which the survivor serves.
const START_TIMEOUTS: u32 = 60;

impl Cluster {
    /// Forces a random member, after writes of which one of its connections delivered nothing.
    pub(super) fn force_any_survivor(&self, plan: &ClusterPlan) -> Result<(), String> {
        let leader = self.await_members()?;
        let survivor = self.any_member();
        if survivor.id != leader.id {
            self.stall_connection(survivor, leader, self.any_core(leader), false);
        }
        let mut work = load::workload(CLIENT, plan.seed);
        // The model has not followed a cluster that grew old, so it cannot judge these responses.
        let book = if plan.grows_old {
            Recorder::of_cluster()
        } else {
            self.book.clone()
        };
        let count = self.fate.borrow_mut().between(20, 100);
        for request in (0..count).map(|_| work.draw()).filter(|it| !it.is_local()) {
            self.send_to(leader, self.any_core(leader), request, &book);
            self.pass_up_to(4)?;
        }
        self.pass(self.commit_time())?;
        self.force(survivor)
    }

    pub(super) fn force(&self, survivor: &Member) -> Result<(), String> {
        for member in self.members().filter(|it| it.life.get() != 0) {
            self.crash(member, self.fate.borrow_mut().one_in(2));
            member.is_member.set(member.id == survivor.id);
        }
        self.net.resume_connections(false);
        // The survivor may use terms and indexes again that only the others knew of.
        self.summary.borrow_mut().leaders += self.leaders.take().epochs();
        self.logs.take();
        self.summary.borrow_mut().forced += 1;
        self.forces.set(true);
        self.start(survivor);
        // A disk operation may last until the next timer, and nothing else may have one by now.
        drop(spawn_in(survivor.life.get(), async {
            loop {
                sleep(Duration::from_millis(10)).await;
            }
        }));
        let (id, limit) = (survivor.id, START_TIMEOUTS * self.election_timeout());
        if !self.pass_until(limit, || survivor.leads())? {
            let state = self.describe();
            return Err(format!(
                "forced node {id} does not serve in {limit:?}\n{state}"
            ));
        }
        self.pass(2 * self.election_timeout())?;
        let cores = self.net.serving(id).ok_or("the forced node has stopped")?;
        let shards = self.shards();
        let checked = spawn_in(survivor.life.get(), async move {
            check_writes(&cores[0], shards).await?;
            check_leases(&cores[0]).await
        });
        let checked = self.drive("the forced node", checked)?;
        checked.map_err(|error| format!("forced node {id}: {error}"))
    }
}

async fn check_writes(core: &SimCore, shards: u16) -> Result<(), String> {
    for shard in 0..shards {
        // The keys that are there stay, for the check of their leases.
        let key = (0..).map(|number| format!("forced{number}"));
        let put = PutRequest {
            key: requests::first_in(shard, shards, key).into(),
            ..PutRequest::default()
        };
        let written = core.writes.put(&put).await;
        written.map_err(|error| format!("a write to shard {shard} failed: {error}"))?;
    }
    Ok(())
}

async fn check_leases(core: &SimCore) -> Result<(), String> {
    let failed = |error: Error| format!("a read failed: {error}");
    // The leases first: one that expires meanwhile takes its keys along.
    let (_, leases) = core.leases.list().await.map_err(failed)?;
    let all = RangeRequest::all(KeyRange::From("\0".into()));
    let pairs = exec::decode(&core.reads.range(&all).await.map_err(failed)?)?;
    let mut leased = pairs.iter().filter(|kv| kv.lease != 0);
    match leased.find(|kv| !leases.contains(&kv.lease)) {
        Some(kv) => Err(format!(
            "{:?} has lease {}, which does not exist",
            kv.key, kv.lease
        )),
        None => Ok(()),
    }
}
