//! Fills the store with an aged cluster, in large transactions and as fast as the server allows.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures::future::try_join_all;
use proto::etcdserverpb as pb;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::{SliceRandom, index};

use super::cluster::Cluster;
use super::connection::{Connection, retry};
use super::objects::Id;
use super::worker::Worker;
use super::{Args, api};
use crate::client::Status;
use crate::model::{EVENT_LEASE_OBJECTS, EVENT_LEASE_SECONDS, EVENT_TTL, HISTORY, Model, Resource};
use crate::progress::Progress;
use crate::shape::Written;
use crate::threads::Threads;

/// Transactions in flight, over all threads.
const WRITERS: usize = 16;
/// Puts per transaction. etcd's limit is 128.
const BATCH_OPS: usize = 100;
/// Bytes per transaction. etcd's limit is 1.5 MiB.
const BATCH_BYTES: usize = 512 << 10;

pub enum Batch {
    Objects(Vec<Id>),
    /// The events of one lease.
    Events {
        count: usize,
        ttl: i64,
    },
}

/// The cluster before the run. A churn above the usual one begins with the run.
fn past(model: &Model) -> Model {
    let changes = model.changes.min(Model::of_nodes(model.nodes).changes);
    Model { changes, ..*model }
}

fn history(args: &Args) -> Duration {
    args.age.min(args.compact_every).min(HISTORY)
}

/// The most that the store holds: before the first compaction, or before a later one.
pub fn peak(args: &Args, model: &Model) -> Written {
    let first = args.compact_every.min(args.duration / 4);
    let early = past(model).history(history(args)) + model.history(first);
    let late = model.history(match args.compacts() {
        true => args.duration.min(2 * args.compact_every),
        false => args.duration,
    });
    let late = args
        .storm
        .iter()
        .fold(late, |sum, it| sum + model.storm(*it));
    past(model).live(args.age) + if early > late { early } else { late }
}

/// All objects, in no order.
pub fn objects(Cluster { args, model, .. }: &Cluster) -> Vec<Batch> {
    shuffled(
        model,
        |of| model.objects(of),
        &mut StdRng::seed_from_u64(args.seed),
    )
}

/// The history that the first compaction discards.
pub fn updates(Cluster { args, model, .. }: &Cluster) -> Vec<Batch> {
    let mut random = StdRng::seed_from_u64(!args.seed);
    let puts = |of| (past(model).rate(of) * history(args).as_secs_f64()) as usize;
    let pass = |number| {
        shuffled(
            model,
            |of| puts(of).saturating_sub(number * model.objects(of)),
            &mut random,
        )
    };
    (0..)
        .map(pass)
        .take_while(|it| !it.is_empty())
        .flatten()
        .collect()
}

/// One put each for up to `count` random objects of every resource.
fn shuffled(model: &Model, count: impl Fn(Resource) -> usize, random: &mut StdRng) -> Vec<Batch> {
    let mut ids = Vec::new();
    for (resource, all) in Resource::ALL.map(|of| (of, model.objects(of))) {
        ids.extend(
            index::sample(random, all, count(resource).min(all))
                .into_iter()
                .map(|it| Id(resource, it)),
        );
    }
    ids.shuffle(random);
    let (mut rest, mut batches) = (&ids[..], Vec::new());
    while !rest.is_empty() {
        let mut bytes = 0;
        let fits = |id: &&Id| {
            bytes += model.sizes.of(id.0);
            bytes <= BATCH_BYTES
        };
        let (batch, later) =
            rest.split_at(rest.iter().take(BATCH_OPS).take_while(fits).count().max(1));
        batches.push(Batch::Objects(batch.to_vec()));
        rest = later;
    }
    batches
}

/// The events of the past, on leases that end one after the other. Those that end first are
/// written last, so that they end in the run however long the fill takes.
pub fn events(Cluster { args, model, .. }: &Cluster) -> Vec<Batch> {
    let rate = past(model).rate(Resource::Events);
    let age = args.age.as_secs_f64().min(EVENT_TTL as f64);
    let per_lease = (rate * EVENT_LEASE_SECONDS as f64).round() as usize;
    let (total, per_lease) = (
        (rate * age).round() as usize,
        per_lease.clamp(1, EVENT_LEASE_OBJECTS),
    );
    let first_end = (per_lease as f64 / rate).min(args.duration.as_secs_f64() / 3.0);
    let batch = |older: usize| Batch::Events {
        count: per_lease.min(total - older),
        ttl: EVENT_TTL + (first_end + older as f64 / rate - age).ceil() as i64,
    };
    (0..total).step_by(per_lease).rev().map(batch).collect()
}

/// Writes the batches in order, on all threads.
pub async fn write(
    threads: &Threads<Worker>,
    what: &str,
    batches: Vec<Batch>,
) -> Result<(), Status> {
    let progress = Progress::new(what, batches.len() as u64);
    let shared = Arc::new((batches, AtomicUsize::new(0), progress));
    let fill = async move |worker: Rc<Worker>| {
        let (batches, next, progress) = &*shared;
        let writer = async |number: usize| {
            let apiserver = &worker.apiservers[number % worker.apiservers.len()];
            let connection = apiserver.connection(Resource::ALL[number % Resource::ALL.len()]);
            while let Some(batch) = batches.get(next.fetch_add(1, Relaxed)) {
                batch.write(&worker, connection).await?;
                progress.set(next.load(Relaxed) as u64);
            }
            Ok(())
        };
        let written = try_join_all(worker.share.of(WRITERS).map(writer)).await;
        // After an error this stops the other threads.
        written
            .map(drop)
            .inspect_err(|_| next.store(batches.len(), Relaxed))
    };
    threads.each(fill).await.into_iter().collect()
}

impl Batch {
    async fn write(&self, worker: &Worker, connection: &Connection) -> Result<(), Status> {
        let cluster = &worker.cluster;
        match *self {
            Batch::Objects(ref ids) => {
                let objects: Vec<_> = ids.iter().map(|id| (*id, worker.value(id.0))).collect();
                let puts = objects
                    .iter()
                    .map(|(id, value)| api::put(&id.key(cluster.args.root, 0), value, 0));
                let revision = commit(connection, puts.collect()).await?;
                for (id, value) in objects {
                    let mut object = cluster.objects.get(id).lock().await;
                    // Another batch of its history may have overtaken this one.
                    if revision > object.revision {
                        (object.revision, object.checksum) = (revision, crc32c::crc32c(&value));
                    }
                }
            }
            Batch::Events { count, ttl } => {
                let lease = retry(async || connection.grant(ttl).await).await?;
                let put = |_| {
                    let pod = (worker.random_fraction() * cluster.model.pods as f64) as usize;
                    let key =
                        Id(Resource::Events, pod).key(cluster.args.root, cluster.next_event());
                    api::put(&key, &worker.value(Resource::Events), lease)
                };
                for first in (0..count).step_by(BATCH_OPS) {
                    let puts = (first..count).take(BATCH_OPS).map(put);
                    match commit(connection, puts.collect()).await {
                        // The lease has ended already.
                        Err(status) if status.code == Status::NOT_FOUND => break,
                        committed => committed?,
                    };
                }
            }
        }
        Ok(())
    }
}

async fn commit(connection: &Connection, success: Vec<pb::RequestOp>) -> Result<i64, Status> {
    let request = pb::TxnRequest {
        success,
        ..Default::default()
    };
    let answer = retry(async || connection.txn(&request).await).await?;
    Ok(api::revision(answer.header.as_ref()))
}
