//! Verifies after the load that a fresh list has every acknowledged write and matches every cache.

use std::rc::Rc;
use std::sync::Arc;

use super::connection::retry;
use super::list::{List, hash};
use super::objects::Id;
use super::worker::Worker;
use crate::client::{CALL_LIMIT, Status};
use crate::model::Resource;
use crate::progress::Progress;
use crate::threads::Threads;

/// An abandoned write may still arrive and carry a cache past the list, so a difference counts only
/// if this many lists show one.
const LISTS: usize = 3;

#[derive(Clone, Debug, serde::Serialize)]
pub struct Checked {
    pub apiserver: usize,
    pub resource: &'static str,
    pub objects: usize,
    pub equal: bool,
    pub difference: String,
}

/// Adds each cache to `found`, and lost writes to the record.
pub async fn check(threads: &Threads<Worker>, found: &mut Vec<Checked>) -> Result<(), Status> {
    let _progress = Progress::new("comparing the caches with the server", 0);
    let first = threads.first();
    for resource in Resource::ALL.into_iter().filter(|of| of.is_cached()) {
        let connection = first.apiservers[0].connection(resource);
        let prefix = first.cluster.args.key(resource.prefix());
        for attempt in 1..=LISTS {
            let list = retry(async || List::read(connection, &prefix, false, 0).await);
            let list = Arc::new(list.await?);
            if attempt == 1 {
                count_lost(first, resource, &list).await;
            }
            let compare = async move |worker: Rc<Worker>| compare(&worker, resource, &list).await;
            let caches: Result<Vec<_>, _> = threads.each(compare).await.into_iter().collect();
            let mut caches = caches?.concat();
            if attempt == LISTS || caches.iter().all(|cache| cache.equal) {
                caches.sort_by_key(|cache| cache.apiserver);
                found.extend(caches);
                break;
            }
        }
    }
    Ok(())
}

async fn count_lost(worker: &Worker, resource: Resource, list: &List) {
    for (number, object) in worker.cluster.objects.of(resource).iter().enumerate() {
        let object = *object.lock().await;
        let key = Id(resource, number).key(worker.cluster.args.root, object.generation);
        let listed = list.objects.get(&hash(&key)).copied().unwrap_or_default();
        // A newer one is a write that was given up, and applied all the same.
        if listed.0 <= object.revision && listed != (object.revision, object.checksum) {
            worker.cluster.record().measured.lost += 1;
        }
    }
}

async fn compare(worker: &Worker, resource: Resource, list: &List) -> Result<Vec<Checked>, Status> {
    let mut found = Vec::new();
    for cache in worker
        .caches()
        .filter(|cache| cache.resource == Some(resource))
    {
        let mut difference = cache.list.borrow().difference(list);
        if difference.is_some() {
            let _ = tokio::time::timeout(CALL_LIMIT, cache.listed()).await;
            if !cache.freshness.reaches(list.revision).await {
                let text = format!("a cache of {resource} has not caught up");
                return Err(Status::new(Status::DEADLINE_EXCEEDED, text));
            }
            difference = cache.list.borrow().difference(list);
        }
        found.push(Checked {
            apiserver: cache.apiserver,
            resource: resource.name(),
            objects: cache.list.borrow().objects.len(),
            equal: difference.is_none(),
            difference: difference.unwrap_or_default(),
        });
    }
    Ok(found)
}
