//! One thread's share of the storms that consist of writes.

use std::ops::Range;
use std::rc::Rc;
use std::time::Instant;

use tokio::task::JoinSet;

use super::objects::Id;
use super::rollout;
use super::worker::Worker;
use crate::model::{NODE_UPDATES, PODS_PER_APP, Resource, STORM_SPREAD, Verb};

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
/// as the node controller does. No pod waits for another, or a slow server would get a gentler
/// storm.
pub async fn mark_nodes(worker: Rc<Worker>, nodes: usize, is_ready: bool) {
    let model = worker.cluster.model;
    let pods_each = model.pods.div_ceil(model.nodes);
    let mark_node = async move |worker: Rc<Worker>, node, _| {
        for _ in 0..NODE_UPDATES {
            worker.apply(Id(Resource::Nodes, node)).await?;
        }
        worker.emit_event(node).await;
        Some(())
    };
    let mark_pod = async move |worker: Rc<Worker>, turn: usize, due| {
        let number = turn / pods_each + turn % pods_each * model.nodes;
        let id = (number < model.pods).then_some(Id(Resource::Pods, number))?;
        // A pod that is being replaced gets its status from that.
        let mut pod = worker.cluster.objects.get(id).try_lock().ok()?;
        match is_ready {
            _ if pod.revision == 0 => {}
            true => worker.report_status(id, &mut pod).await?,
            false => worker.write(Verb::Update, id, &mut pod, due).await?,
        }
        // Controllers that are behind write once for many pods.
        if number.is_multiple_of(PODS_PER_APP) {
            rollout::update_app(&worker, number / PODS_PER_APP).await?;
        }
        Some(())
    };
    let pods = spread(&worker, nodes * pods_each, mark_pod);
    tokio::join!(spread(&worker, nodes, mark_node), pods);
}

/// Starts this thread's share of `count` tasks evenly over [`STORM_SPREAD`], and waits for them.
async fn spread<T>(worker: &Rc<Worker>, count: usize, task: T)
where
    T: AsyncFnOnce(Rc<Worker>, usize, Instant) -> Option<()> + Copy + 'static,
{
    let (began, mut tasks) = (Instant::now(), JoinSet::new());
    for number in worker.share.of(count) {
        let due = began + STORM_SPREAD.mul_f64(number as f64 / count as f64);
        worker.cluster.lasts_until(due).await;
        worker.cluster.record().begin(due);
        tasks.spawn_local(task(worker.clone(), number, due));
        while let Some(ended) = tasks.try_join_next() {
            ended.expect("no task of the load panics");
        }
        tokio::task::consume_budget().await;
    }
    tasks.join_all().await;
}
