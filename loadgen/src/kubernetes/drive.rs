//! Drives the measured phase in an open loop: work is scheduled regardless of earlier completions.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use tokio::task::{AbortHandle, spawn_local};

use super::Args;
use super::api::CALL_LIMIT;
use super::cluster::Cluster;
use super::model::{LEASE_JITTER, LEASE_SECONDS, Resource, STATUS_SECONDS};
use super::rollout::{Rollouts, replace};
use crate::progress::{Progress, Stop};
use crate::server_process::Watcher;

/// Maximum sleep, to stay responsive to Ctrl-C.
const SLEEP_MAX: Duration = Duration::from_millis(100);

/// Pod replacements per second in one app's rollout: four at a time (the Kubernetes default of
/// 25%), each taking about four seconds.
const APP_RATE: f64 = 1.0;
pub const TIMEOUT: Duration = CALL_LIMIT.saturating_mul(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Due {
    Lease(usize),
    Status(usize),
    Replacement,
    Restart(usize),
    Second,
}

struct Phase<'a> {
    cluster: &'a Rc<Cluster>,
    args: &'a Args,
    queue: BinaryHeap<Reverse<(Instant, Due)>>,
    rollouts: Rollouts,
    /// Cloned into each write task, so that the phase can wait for the count to drop.
    going: Rc<()>,
    /// Pod replacements per second, spread over `apps` apps.
    replacements: f64,
    apps: usize,
}

/// Runs a phase and returns its duration in seconds, excluding the final drain.
pub async fn drive(
    cluster: &Rc<Cluster>,
    args: &Args,
    nodes: usize,
    watcher: &Watcher,
    stop: Stop,
    progress: &Progress,
) -> f64 {
    let model = cluster.model(nodes);
    let began = Instant::now();
    let mut phase = Phase {
        cluster,
        args,
        queue: BinaryHeap::new(),
        rollouts: Rollouts::default(),
        going: Rc::default(),
        replacements: model.replacements(),
        apps: model.apps(),
    };
    phase.begin(began, nodes);
    cluster.record.measure(true);
    let clocks: Vec<AbortHandle> = cluster
        .apiservers
        .iter()
        .flat_map(|apiserver| apiserver.tick(args, &cluster.guard))
        .collect();
    // Issue everything due before the end, even if the generator is running late.
    while !stop.is_set() && phase.turn(began, watcher, progress).await {}
    let seconds = began.elapsed().min(args.duration).as_secs_f64();
    clocks.iter().for_each(AbortHandle::abort);
    let ended = Instant::now();
    while Rc::strong_count(&phase.going) > 1 && ended.elapsed() < TIMEOUT && !stop.is_set() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    cluster
        .settled(TIMEOUT.max(args.list_objective), stop)
        .await;
    for apiserver in &cluster.apiservers {
        apiserver.note_unfinished(args.list_objective);
    }
    cluster.record.measure(false);
    seconds
}

impl Phase<'_> {
    fn random_fraction(&self) -> f64 {
        self.cluster.values.borrow_mut().random_fraction()
    }

    /// Schedules the first run of each recurring action. Node updates start at random offsets.
    fn begin(&mut self, now: Instant, nodes: usize) {
        for node in 0..nodes {
            for (due, seconds) in [
                (Due::Lease(node), LEASE_SECONDS * (1.0 + LEASE_JITTER / 2.0)),
                (Due::Status(node), STATUS_SECONDS),
            ] {
                let wait = Duration::from_secs_f64(self.random_fraction() * seconds);
                self.queue.push(Reverse((now + wait, due)));
            }
        }
        if self.replacements > 0.0 && self.apps > 0 {
            self.queue.push(Reverse((now, Due::Replacement)));
        }
        let restart = self.args.restart();
        if !restart.is_zero() {
            self.queue.push(Reverse((now + restart, Due::Restart(0))));
        }
        let second = Duration::from_secs(1);
        self.queue.push(Reverse((now + second, Due::Second)));
    }

    /// Starts all due actions and sleeps until the next. Returns false once the phase is over.
    async fn turn(&mut self, began: Instant, watcher: &Watcher, progress: &Progress) -> bool {
        let (now, end) = (Instant::now(), began + self.args.duration);
        while let Some(&Reverse((at, due))) = self.queue.peek() {
            if at > now.min(end) {
                break;
            }
            self.queue.pop();
            if let Due::Second = due {
                self.cluster.record.tick();
                watcher.look();
                progress.set(began.elapsed().as_secs());
            }
            let (wait, next) = self.act(at, due);
            self.queue.push(Reverse((at + wait, next)));
        }
        if now >= end {
            return false;
        }
        let next = self
            .queue
            .peek()
            .map_or(end, |Reverse((at, _))| *at)
            .min(end);
        let wait = next.saturating_duration_since(Instant::now());
        tokio::time::sleep(wait.min(SLEEP_MAX)).await;
        true
    }

    /// Starts an action. Returns the delay until its successor, and the successor.
    fn act(&mut self, at: Instant, due: Due) -> (Duration, Due) {
        let seconds = match due {
            Due::Lease(node) => {
                self.renew(Resource::Leases, node, at);
                LEASE_SECONDS * (1.0 + LEASE_JITTER * self.random_fraction())
            }
            Due::Status(node) => {
                self.renew(Resource::Nodes, node, at);
                STATUS_SECONDS
            }
            Due::Replacement => {
                self.replace(at);
                // Poisson arrivals: the gaps are exponentially distributed.
                let gap = -(1.0 - self.random_fraction()).ln() / self.replacements;
                // Any time after the end will do, and a tiny rate must not overflow a `Duration`.
                gap.min(self.args.duration.as_secs_f64() + 1.0)
            }
            Due::Restart(number) => {
                self.restart(number);
                let next = (number + 1) % self.cluster.apiservers.len();
                return (self.args.restart(), Due::Restart(next));
            }
            Due::Second => 1.0,
        };
        (Duration::from_secs_f64(seconds), due)
    }

    fn renew(&self, resource: Resource, node: usize, due: Instant) {
        let objects = match resource {
            Resource::Leases => &self.cluster.leases,
            _ => &self.cluster.nodes,
        };
        let Some(object) = objects.borrow().get(node).cloned() else {
            return;
        };
        if object.is_busy.replace(true) {
            // Queue at most one update, since a kubelet does not accumulate them.
            match object.waiting.get() {
                Some(_) => self.cluster.record.bump(|measured| &mut measured.missed),
                None => object.waiting.set(Some(due)),
            }
            return;
        }
        let (cluster, going) = (self.cluster.clone(), self.going.clone());
        spawn_local(async move {
            let _going = going;
            cluster.renew(resource, node, object, due).await;
        });
    }

    fn replace(&self, due: Instant) {
        let at_once = (self.replacements / APP_RATE).ceil() as usize;
        let next = self.rollouts.next(self.cluster, self.apps, at_once);
        let Some((number, place)) = next else {
            return self.cluster.record.bump(|measured| &mut measured.missed);
        };
        let (cluster, going) = (self.cluster.clone(), self.going.clone());
        spawn_local(async move {
            let _going = going;
            replace(cluster, number, place, due).await;
        });
    }

    fn restart(&self, number: usize) {
        let Some(apiserver) = self.cluster.apiservers.get(number) else {
            return;
        };
        // Skip an apiserver that is still filling its caches.
        if !apiserver.is_up.get() {
            return;
        }
        apiserver.stop();
        let apiserver = apiserver.clone();
        spawn_local(async move { apiserver.start().await });
    }
}
