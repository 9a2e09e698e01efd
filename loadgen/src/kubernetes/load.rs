//! One thread's share of the steady load. It is an open loop: work starts when it is due, whatever
//! has become of earlier work.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use super::objects::Id;
use super::rollout::Rollouts;
use super::worker::Worker;
use crate::model::{LEASE_JITTER, LEASE_SECONDS, Resource, STATUS_SECONDS, Verb};

const HEALTH_SECONDS: f64 = 30.0;
/// Beyond any run's end. A tiny rate must not overflow a `Duration`.
const NEVER_SECONDS: f64 = 1e10;

/// Recurring work, by the number of its node, or of its apiserver and cache.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Work {
    RenewLease(usize),
    ReportNode(usize),
    ReplacePod,
    Read(usize, usize),
    Count(usize, usize),
    List(usize, usize),
    CountEvents(usize),
    CheckHealth(usize),
}

pub struct Load {
    worker: Rc<Worker>,
    rollouts: Rollouts,
    /// Per second, on this thread.
    replacements: f64,
}

impl Load {
    /// Starts all work that is due before the load's end, however late, and waits for it.
    pub async fn run(worker: Rc<Worker>, began: Instant) {
        let cluster = worker.cluster.clone();
        let replacements = cluster.model.replacements() / worker.share.count() as f64;
        let rollouts = Rollouts::new(replacements.min(cluster.model.apps() as f64));
        let load = Rc::new(Load {
            worker,
            rollouts,
            replacements,
        });
        let (mut queue, mut tasks) = (load.schedule(began), JoinSet::new());
        while let Some(Reverse((due, work))) = queue.pop()
            && cluster.lasts_until(due).await
        {
            queue.push(Reverse((due + load.interval(work), work)));
            tasks.spawn_local(load.clone().perform(work, due));
            while let Some(ended) = tasks.try_join_next() {
                ended.expect("no task of the load panics");
            }
            tokio::task::consume_budget().await;
        }
        tasks.join_all().await;
    }

    /// The first due time of all work: a random part of its interval.
    fn schedule(&self, began: Instant) -> BinaryHeap<Reverse<(Instant, Work)>> {
        let (worker, mut all) = (&self.worker, Vec::new());
        for node in worker.share.of(worker.cluster.model.nodes) {
            all.extend([Work::RenewLease(node), Work::ReportNode(node)]);
        }
        for (number, apiserver) in worker.apiservers.iter().enumerate() {
            for (index, cache) in apiserver.caches.iter().enumerate() {
                all.extend([Work::Count(number, index), Work::List(number, index)]);
                all.extend(cache.resource.map(|_| Work::Read(number, index)));
            }
            if apiserver.is_main_part {
                all.extend([Work::CountEvents(number), Work::CheckHealth(number)]);
            }
        }
        let first = |work| {
            let interval = Some(self.interval(work)).filter(|interval| !interval.is_zero())?;
            Some(Reverse((
                began + interval.mul_f64(worker.random_fraction()),
                work,
            )))
        };
        let mut queue: BinaryHeap<_> = all.into_iter().filter_map(first).collect();
        if self.replacements > 0.0 {
            // Even the shortest run replaces one pod.
            let wait = self.interval(Work::ReplacePod) * u32::from(worker.share.index() > 0);
            queue.push(Reverse((began + wait, Work::ReplacePod)));
        }
        queue
    }

    /// The time until `work` is due again. Zero for work that is turned off.
    fn interval(&self, work: Work) -> Duration {
        let (args, random) = (&self.worker.cluster.args, self.worker.random_fraction());
        let cached = Resource::ALL.iter().filter(|of| of.is_cached());
        Duration::from_secs_f64(match work {
            Work::RenewLease(_) => LEASE_SECONDS * (1.0 + LEASE_JITTER * random),
            Work::ReportNode(_) => STATUS_SECONDS,
            // Poisson arrivals: the gaps are exponentially distributed.
            Work::ReplacePod => ((1.0 - random).ln().abs() / self.replacements).min(NEVER_SECONDS),
            Work::Read(..) => args.read_every.as_secs_f64() * cached.count() as f64,
            Work::Count(..) | Work::CountEvents(_) => args.count_every.as_secs_f64(),
            Work::List(..) => args.list_every.as_secs_f64() * (1.0 + random / 2.0),
            Work::CheckHealth(_) => HEALTH_SECONDS,
        })
    }

    async fn perform(self: Rc<Load>, work: Work, due: Instant) -> Option<()> {
        let worker = &self.worker;
        worker.cluster.record().begin(due);
        let up = |number| {
            worker
                .apiservers
                .get(number)
                .filter(|_| worker.cluster.is_up(number))
        };
        // The rarer kinds are boxed, to keep the task of a heartbeat small.
        match work {
            Work::RenewLease(node) => self.heartbeat(Id(Resource::Leases, node), due).await,
            Work::ReportNode(node) => self.heartbeat(Id(Resource::Nodes, node), due).await,
            Work::ReplacePod => Box::pin(self.rollouts.replace(worker, due)).await,
            Work::Read(number, cache) | Work::Count(number, cache) => {
                Box::pin(up(number)?.caches[cache].consistent_read(due)).await
            }
            Work::List(number, cache) => {
                Box::pin(up(number)?.caches[cache].check_against_store(due)).await
            }
            Work::CountEvents(number) => Box::pin(up(number)?.count_events()).await,
            Work::CheckHealth(number) => Box::pin(up(number)?.check_health()).await,
        }
    }

    async fn heartbeat(&self, id: Id, due: Instant) -> Option<()> {
        let (cluster, Id(resource, node)) = (&self.worker.cluster, id);
        if node < cluster.failed_nodes.load(Relaxed) {
            return None;
        }
        let Ok(mut object) = cluster.objects.get(id).try_lock() else {
            // A kubelet does not pile them up. The last one is overdue, unless it had to wait for
            // an apiserver.
            let is_overdue = cluster.served_since()?.elapsed().as_secs_f64() > LEASE_SECONDS;
            cluster.record().measured.missed +=
                u64::from(is_overdue && resource == Resource::Leases);
            return None;
        };
        self.worker.write(Verb::Update, id, &mut object, due).await
    }
}
