//! One thread's share of the storms that consist of writes.

use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::objects::Id;
use super::rollout;
use super::worker::Worker;
use crate::model::{PODS_PER_APP, Resource, Verb};

/// The time over which a storm's work arrives. Kubelets sync their status this often.
const SPREAD: Duration = Duration::from_secs(10);
/// A cluster usually spans three zones.
pub const ZONES: usize = 3;
/// Updates of a node that fails or returns: its conditions and two taints.
const NODE_UPDATES: usize = 3;

pub async fn create_pods(worker: Rc<Worker>, pods: Range<usize>) {
    let create = async move |worker: Rc<Worker>, number, due| {
        let id = Id(Resource::Pods, pods.start + number);
        let mut pod = worker.cluster.objects.get(id).lock().await;
        assert_eq!(pod.revision, 0, "a storm creates new pods");
        rollout::create(&worker, id, &mut pod, due).await
    };
    spread(&worker, pods.len(), create).await;
}

/// Marks the first `nodes` nodes and their pods as ready, as their kubelets do, or as not ready,
/// as the node controller does.
pub async fn mark_nodes(worker: Rc<Worker>, nodes: usize, is_ready: bool) {
    let mark = async move |worker: Rc<Worker>, node, _| {
        for _ in 0..NODE_UPDATES {
            worker.apply(Id(Resource::Nodes, node)).await?;
        }
        worker.emit_event(node).await;
        let model = worker.cluster.model;
        for number in (node..model.pods).step_by(model.nodes) {
            let id = Id(Resource::Pods, number);
            let mut pod = worker.cluster.objects.get(id).lock().await;
            match is_ready {
                _ if pod.revision == 0 => {}
                true => worker.report_status(id, &mut pod).await?,
                false => {
                    worker
                        .write(Verb::Update, id, &mut pod, Instant::now())
                        .await?
                }
            }
            // Controllers that are behind write once for many pods.
            if number % PODS_PER_APP == 0 {
                rollout::update_app(&worker, number / PODS_PER_APP).await?;
            }
        }
        Some(())
    };
    spread(&worker, nodes, mark).await;
}

/// Starts this thread's share of `count` tasks evenly over [`SPREAD`], and waits for them.
async fn spread<T>(worker: &Rc<Worker>, count: usize, task: T)
where
    T: AsyncFnOnce(Rc<Worker>, usize, Instant) -> Option<()> + Copy + 'static,
{
    let (began, mut tasks) = (Instant::now(), JoinSet::new());
    for number in worker.share.of(count) {
        let due = began + SPREAD.mul_f64(number as f64 / count as f64);
        worker.cluster.lasts_until(due).await;
        tasks.spawn_local(task(worker.clone(), number, due));
        while let Some(ended) = tasks.try_join_next() {
            ended.expect("no task of the load panics");
        }
    }
    tasks.join_all().await;
}
