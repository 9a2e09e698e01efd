//! Prefills the cluster's objects with large transactions, as fast as the server allows.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::try_join_all;
use proto::etcdserverpb as pb;

use super::api::{self, LazyChannel};
use super::cluster::{App, Cluster, Object, PodSlot, app_key, node_key, pod_key};
use super::model::{Model, PODS_PER_APP, Resource};
use crate::client::Status;
use crate::progress::{Progress, Stop};

const WORKERS: usize = 16;
/// Puts per transaction. etcd's limit is 128.
const BATCH_OPS: usize = 100;
/// Bytes per transaction. etcd's limit is 1.5 MiB.
const BATCH_BYTES: usize = 512 << 10;
const TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// An object to create, and the cell that receives its revision.
struct New {
    key: Bytes,
    resource: Resource,
    revision: Rc<Cell<i64>>,
}

/// Grows the cluster to at least `nodes` nodes. Returns false if interrupted.
pub async fn fill(cluster: &Cluster, nodes: usize, stop: Stop) -> Result<bool, Status> {
    let model = cluster.model(nodes);
    let total: usize = Resource::ALL.iter().map(|r| model.objects(*r)).sum();
    let progress = Progress::new("creating the cluster's objects", total as u64);
    let new_objects = RefCell::new(new_objects(cluster, &model));
    let done = Cell::new(total - new_objects.borrow().len());
    let worker = async |number: usize| {
        let line = cluster.apiservers[number % cluster.apiservers.len()]
            .line(Resource::ALL[number % Resource::ALL.len()]);
        loop {
            let batch = next(cluster, &mut new_objects.borrow_mut());
            if batch.is_empty() || stop.is_set() {
                return Ok(());
            }
            put(cluster, line, &batch).await?;
            done.set(done.get() + batch.len());
            progress.set(done.get() as u64);
        }
    };
    try_join_all((0..WORKERS).map(worker)).await?;
    Ok(!stop.is_set())
}

/// Registers the missing objects and returns them, to be consumed from the back.
fn new_objects(cluster: &Cluster, model: &Model) -> Vec<New> {
    let mut new_objects = Vec::new();
    for (resource, objects) in [
        (Resource::Leases, &cluster.leases),
        (Resource::Nodes, &cluster.nodes),
    ] {
        let mut objects = objects.borrow_mut();
        for node in objects.len()..model.nodes {
            let object = Rc::new(Object::default());
            new_objects.push(New {
                key: node_key(resource, node),
                resource,
                revision: object.revision.clone(),
            });
            objects.push(object);
        }
    }
    let mut apps = cluster.apps.borrow_mut();
    for number in apps.len()..model.apps() {
        let app = App::default();
        for resource in [
            Resource::Slices,
            Resource::ReplicaSets,
            Resource::Deployments,
        ] {
            new_objects.push(New {
                key: app_key(resource, number),
                resource,
                revision: app.object(resource).revision.clone(),
            });
        }
        apps.push(app);
    }
    let mut places = cluster.places.borrow_mut();
    // Round up to whole apps so that a rollout can index all of an app's slots.
    for number in places.len()..model.apps() * PODS_PER_APP {
        let place = Rc::new(PodSlot::default());
        if number < model.pods {
            new_objects.push(New {
                key: pod_key(number, 0),
                resource: Resource::Pods,
                revision: place.revision.clone(),
            });
        } else {
            // A padding slot without a pod. Keep it busy so that rollouts skip it.
            place.is_busy.set(true);
        }
        places.push(place);
    }
    new_objects
}

fn next(cluster: &Cluster, new_objects: &mut Vec<New>) -> Vec<New> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while let Some(new) = new_objects.pop() {
        bytes += new.key.len() + cluster.sizes.of(new.resource);
        batch.push(new);
        if batch.len() >= BATCH_OPS || bytes >= BATCH_BYTES {
            break;
        }
    }
    batch
}

async fn put(cluster: &Cluster, line: &LazyChannel, batch: &[New]) -> Result<(), Status> {
    let puts = batch
        .iter()
        .map(|new| api::put(&new.key, &cluster.value(new.resource), 0));
    let request = pb::TxnRequest {
        success: puts.collect(),
        ..Default::default()
    };
    let began = Instant::now();
    loop {
        let answer = line.call(async |channel| channel.txn(&request).await).await;
        match answer {
            Ok(answer) => {
                let revision = api::revision(answer.header.as_ref());
                batch.iter().for_each(|new| new.revision.set(revision));
                return Ok(());
            }
            Err(status) if !is_transient(&status) || began.elapsed() > TIMEOUT => {
                return Err(status);
            }
            Err(_) => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

/// Whether the error is transient: the server is unavailable or overloaded.
fn is_transient(status: &Status) -> bool {
    let is_busy =
        status.code == Status::RESOURCE_EXHAUSTED && status.message.contains("too many requests");
    status.code == Status::UNAVAILABLE || is_busy
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_is_retried_but_nospace_is_not() {
        let busy = "etcdserver: too many requests";
        let full = "etcdserver: mvcc: database space exceeded";
        assert!(is_transient(&Status::new(Status::RESOURCE_EXHAUSTED, busy)));
        assert!(is_transient(&Status::unavailable("gone")));
        assert!(!is_transient(&Status::new(
            Status::RESOURCE_EXHAUSTED,
            full
        )));
    }
}
