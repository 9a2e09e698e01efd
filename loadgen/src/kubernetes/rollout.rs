//! Creates and replaces pods with the writes that their controllers and kubelet would make.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use super::objects::{APP_RESOURCES, Id, Object};
use super::worker::Worker;
use crate::model::{PODS_PER_APP, Resource, Verb};

/// Pods to try before skipping a replacement because all are being replaced.
const TRIES: usize = 256;

/// Milliseconds from a pod's creation to each step. The first four apply to the new pod, which
/// starts well within the 5 s objective. Then the old pod is marked, stopped and deleted.
const BOUND: u64 = 50;
const INITIALISED: u64 = 500;
const RUNNING: u64 = 1500;
const READY: u64 = crate::model::POD_READY_MS;
const MARKED: u64 = 2100;
const ENDED: u64 = 3000;
const GONE: u64 = 3200;

/// The rolling updates in progress, each as the pods that it has yet to replace.
pub struct Rollouts(RefCell<VecDeque<Range<usize>>>);

impl Rollouts {
    /// Each replaces about a pod a second: four at a time (the default of 25%), in four seconds.
    pub fn new(pods_per_second: f64) -> Rollouts {
        let rollouts = std::iter::repeat_n(0..0, pods_per_second.ceil() as usize);
        Rollouts(RefCell::new(rollouts.collect()))
    }

    fn next(&self, worker: &Worker) -> Option<Id> {
        let (mut rollouts, model) = (self.0.borrow_mut(), &worker.cluster.model);
        let mut pods = rollouts.pop_front()?;
        if pods.is_empty() {
            let first = (worker.random_fraction() * model.apps() as f64) as usize * PODS_PER_APP;
            pods = first..model.pods.min(first + PODS_PER_APP);
        }
        let next = pods.next();
        rollouts.push_back(pods);
        Some(Id(Resource::Pods, next?))
    }

    /// Replaces the next pod. Gives up if a write does.
    pub async fn replace(&self, worker: &Worker, due: Instant) -> Option<()> {
        let cluster = &worker.cluster;
        // Controllers start nothing while no apiserver is up.
        cluster.served_since()?;
        let claim = |id| Some((id, cluster.objects.get(id).try_lock().ok()?));
        let Some((id, mut pod)) = (0..TRIES).find_map(|_| claim(self.next(worker)?)) else {
            cluster.record().measured.skipped += 1;
            return None;
        };
        let mut old = *pod;
        *pod = Object {
            generation: old.generation + 1,
            ..Object::default()
        };
        create(worker, id, &mut pod, due).await?;
        if old.revision == 0 {
            // Its creation had failed.
            return None;
        }
        worker
            .write(Verb::Update, id, &mut old, step(due, MARKED).await)
            .await?;
        worker.emit_event(id.1).await;
        step(due, ENDED).await;
        worker.report_status(id, &mut old).await?;
        worker
            .apply(Id(Resource::Slices, id.1 / PODS_PER_APP))
            .await?;
        worker
            .write(Verb::Delete, id, &mut old, step(due, GONE).await)
            .await
    }
}

/// Takes a new pod from its creation until it is ready.
pub async fn create(worker: &Worker, id: Id, pod: &mut Object, due: Instant) -> Option<()> {
    let app = id.1 / PODS_PER_APP;
    worker.write(Verb::Create, id, pod, due).await?;
    worker.apply(Id(Resource::ReplicaSets, app)).await?;
    worker.apply(Id(Resource::Deployments, app)).await?;
    worker
        .write(Verb::Update, id, pod, step(due, BOUND).await)
        .await?;
    for (events, after_ms) in [(1, INITIALISED), (1, RUNNING), (2, READY)] {
        for _ in 0..events {
            worker.emit_event(id.1).await;
        }
        step(due, after_ms).await;
        worker.report_status(id, pod).await?;
    }
    update_app(worker, app).await
}

/// What controllers write when the readiness of an app's pods has changed.
pub async fn update_app(worker: &Worker, app: usize) -> Option<()> {
    for resource in APP_RESOURCES {
        worker.apply(Id(resource, app)).await?;
    }
    Some(())
}

/// Waits for a step and returns the time. A step is not charged for an overrun of the one before.
async fn step(began: Instant, after_ms: u64) -> Instant {
    tokio::time::sleep_until((began + Duration::from_millis(after_ms)).into()).await;
    Instant::now()
}
