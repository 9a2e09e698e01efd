//! A cluster grows old under a light load of constant size, without a restart. All that it holds
//! and does must level off. Every cluster must come to rest once its clients have stopped.

use std::time::Duration;

use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::{PutRequest, RangeRequest};
use proto::v3lockpb::LockRequest;
use server::rpc::Method;
use testkit::client::{create, pb};

use super::{Cluster, ClusterPlan};
use crate::sim::balancer::Balancer;
use crate::sim::coverage::Rare;
use crate::sim::heap;
use crate::sim::member::Member;
use crate::sim::network::OUTSIDE;
use crate::sim::store::Store;
use crate::sim::tasks::spawn_in;
use crate::sim::workload::key;

/// Each ends in a compaction. The first third of them fills caches and spare files.
const CYCLES: usize = 90;
const CYCLE_PUTS: u64 = 16;

/// No call of the light load may fail, so the disk has to be sound. This is a cluster's heartbeat,
/// which bounds a slow operation wherever there are several members.
const DISK_DELAY_MAX: Duration = Duration::from_millis(100);

/// Longer than the interval of any job that writes.
const QUIET: Duration = Duration::from_secs(6);

/// Leases expire, and sweeps and checkpoints end, within so many times that.
const LOOKS_MAX: u32 = 12;

/// Each figure, and by how much its peak or its low may rise from one third to the next, beside a
/// tenth. That is about one step of its growth on each member.
const FIGURES: [(&str, u64); 6] = [
    ("bytes of logs", 256 << 10),
    ("bytes of other files", 256 << 10),
    ("files", 4),
    ("bytes of indexes", 32 << 10),
    ("bytes of memory", 32 << 10),
    ("steps for a cycle", 500),
];

type Sample = [u64; FIGURES.len()];

/// No member may write to its disk any more.
pub(super) fn check_rest(cluster: &Cluster) -> Result<(), String> {
    let writes = || Vec::from_iter(cluster.members().map(|it| it.disk.borrow().operations()));
    let mut seen = vec![writes()];
    for _ in 0..LOOKS_MAX {
        cluster.pass(QUIET)?;
        if seen.last() == Some(&writes()) {
            return Ok(());
        }
        seen.push(writes());
    }
    Err(format!(
        "the cluster does not come to rest: disk operations {seen:?}\n{}",
        cluster.describe()
    ))
}

/// The model, which would grow, does not follow this load.
pub(super) fn grow_old(cluster: &Cluster, plan: &ClusterPlan) -> Result<(), String> {
    assert!(
        heap::live_blocks() != 0,
        "this program needs `heap::Metered`"
    );
    cluster.observer.take();
    cluster.net.loss.set(u64::MAX);
    cluster.net.bytes_per_s.set(None);
    cluster.executor.limit_disk_delay(DISK_DELAY_MAX);
    let mut client = cluster.balancer(0, plan.seed);
    // The longest outlasts the five minutes between a lease's checkpoints twice.
    let pause_ms = client.random.pick(&[100, 100, 200, 1000]);
    let mut samples = Vec::new();
    for number in 0..CYCLES {
        let before = cluster.executor.steps();
        let played = spawn_in(OUTSIDE, async move {
            (cycle(&mut client, number, pause_ms).await, client)
        });
        let outcome;
        (outcome, client) = cluster.drive("a cycle", played)?;
        outcome.map_err(|error| {
            let state = cluster.describe();
            format!("cycle {number} of the light load failed: {error}\n{state}")
        })?;
        cluster.logs.take();
        samples.push(sample(cluster, cluster.executor.steps() - before));
    }
    cluster.book.reach_if(true, Rare::GrewOld);
    cluster
        .members()
        .try_for_each(|it| check_log(cluster, it))?;
    check_level(&samples, cluster.members().count() as u64)
}

/// Rewrites a few keys. A new lease, key, lock and watch come, and end by themselves.
async fn cycle(client: &mut Balancer, number: usize, pause_ms: u64) -> Result<(), Error> {
    let is_voter = |it: &Member| it.serves.get() && !it.is_learner();
    let session = client.pick(is_voter).await;
    let lease = 300_000_000 + number as i64;
    session.grant(lease, 2).await?;
    let name = format!("c/{number}");
    session
        .call::<()>(
            Method::LockLock,
            &LockRequest {
                name: name.clone().into(),
                lease,
            },
        )
        .await?;
    let watch = pb::WatchCreateRequest {
        key: name.into(),
        ..Default::default()
    };
    session.call::<()>(Method::Watch, &create(watch)).await?;
    session.keep_alive(lease).await?;
    for _ in 0..CYCLE_PUTS {
        let put = PutRequest {
            key: key(client.random.below(10)),
            value: vec![1; client.random.pick(&[30, 30, 300, 3000])].into(),
            ..PutRequest::default()
        };
        client.pick(is_voter).await.put(&put).await?;
        client.pause(pause_ms).await;
    }
    let list = session
        .range(&RangeRequest::all(KeyRange::From(key(0))))
        .await?;
    session.compact(list.revision, false).await
}

fn sample(cluster: &Cluster, steps: u64) -> Sample {
    let files = Vec::from_iter(cluster.members().flat_map(|it| it.disk.borrow().sizes()));
    let logs: u64 = cluster.members().map(log_bytes).sum();
    let running = cluster
        .members()
        .filter_map(|it| cluster.net.running(it.id));
    [
        logs,
        files.iter().map(|(_, bytes)| bytes).sum::<u64>() - logs,
        files.len() as u64,
        running
            .map(|cores| cores[0].context().index_memory.bytes())
            .sum(),
        (heap::members_bytes() - cluster.heap_before) as u64,
        steps,
    ]
}

fn log_bytes(member: &Member) -> u64 {
    let files = member.disk.borrow().sizes();
    files
        .iter()
        .filter(|(path, _)| path.starts_with("wal/"))
        .map(|(_, bytes)| bytes)
        .sum()
}

/// A lane holds what is kept for lagging members, what was logged since the last checkpoint, and a
/// few segments that are begun or spare.
fn check_log(cluster: &Cluster, member: &Member) -> Result<(), String> {
    let shape = &cluster.shape;
    let lanes = member
        .servers
        .borrow()
        .iter()
        .filter(|it| it.core.lane().is_some())
        .count();
    let most = lanes as u64
        * (cluster.kept_log_bytes.get() + shape.checkpoint_bytes + 5 * shape.segment_bytes);
    match log_bytes(member) {
        bytes if bytes > most => Err(format!(
            "node {} has {bytes} bytes of log, not {most} at most",
            member.id
        )),
        _ => Ok(()),
    }
}

fn check_level(samples: &[Sample], members: u64) -> Result<(), String> {
    for (at, (figure, step)) in FIGURES.into_iter().enumerate() {
        let series = Vec::from_iter(samples.iter().map(|sample| sample[at]));
        let (second, last) = series[CYCLES / 3..].split_at(CYCLES / 3);
        let rises = |before: Option<&u64>, now: Option<&u64>| {
            now.copied() > before.map(|it| it + it / 10 + members * step)
        };
        if rises(second.iter().max(), last.iter().max())
            && rises(second.iter().min(), last.iter().min())
        {
            return Err(format!("the {figure} do not level off: {series:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sawtooth_is_level_unless_it_climbs() {
        let with_slope = |slope: u64| {
            let samples =
                (0..CYCLES as u64).map(|cycle| [(cycle % 7 * 100 + cycle * slope) << 10; 6]);
            check_level(&Vec::from_iter(samples), 3)
        };
        assert_eq!(with_slope(0), Ok(()));
        assert!(with_slope(10).is_err());
    }
}
