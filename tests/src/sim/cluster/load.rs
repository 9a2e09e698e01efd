//! The clients and watchers of a simulated cluster.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use engine::env::signal::Signal;
use futures::FutureExt;

use super::{Cluster, ClusterPlan, shortages};
use crate::sim::balancer::Balancer;
use crate::sim::cancel;
use crate::sim::client::{self, Recorder};
use crate::sim::clients::{keys, locks, operator, users, watches};
use crate::sim::network::{Network, OUTSIDE};
use crate::sim::stream::Stream;
use crate::sim::tasks::{self, JoinHandle, spawn_in, spawn_on};
use crate::sim::workload::{ALL_BUT_KEY_WRITES, Workload};

/// Stretches a client's pauses so that its requests last about as long as the faults.
const STEADY_STRETCH: u64 = 16;

/// Clients that contend for each lock.
const CONTENDERS: u64 = 2;

/// The numbers of the other clients begin here, after those with a workload.
const OTHERS: u64 = 100;
const FLOODER: u64 = OTHERS + 4 + CONTENDERS;

/// The writes that a flood sends at once.
const FLOOD_WRITES: usize = 24;

/// Counts the bursts of requests that have begun, one before each fault.
#[derive(Default)]
pub(super) struct Bursts {
    begun: Cell<u64>,
    changed: Signal,
}

impl Bursts {
    async fn wait_for(&self, burst: u64) {
        self.changed
            .until(|| (self.begun.get() >= burst).then_some(()))
            .await;
    }
}

/// When a client sends its requests.
pub(super) enum Pace {
    /// Throughout the run.
    Steady,
    /// An equal share in each burst.
    Bursts(Rc<Bursts>),
}

impl Cluster {
    pub(super) fn start_observer(&self) {
        let (task, observer) = observe(self.net.clone(), self.book.clone()).remote_handle();
        drop(spawn_in(OUTSIDE, task));
        self.observer.replace(Some(observer));
    }

    /// Starts the observer and the clients. Returns the clients.
    pub(super) fn start_load(&self, plan: &ClusterPlan) -> Vec<JoinHandle<()>> {
        self.start_observer();
        let start = |client| match client {
            0 => self.start_client(client, Pace::Steady, plan),
            _ => self.start_client(client, Pace::Bursts(self.bursts.clone()), plan),
        };
        let mut clients = Vec::from_iter((0..plan.clients).map(start));
        clients
            .push(self.in_each_burst(OTHERS, plan, async |client, _| watches::watch(client).await));
        if plan.has_users {
            clients.push(self.in_each_burst(OTHERS + 1, plan, users::administer));
        }
        if plan.has_operator {
            clients.push(self.in_each_burst(OTHERS + 2, plan, async |client, _| {
                for _ in 0..3 {
                    operator::call_any(client).await;
                }
            }));
        }
        if let Some(shortage) = plan.shortage {
            clients.push(
                self.in_each_burst(OTHERS + 3, plan, async move |client, _| {
                    shortages::hoard(client, shortage).await
                }),
            );
        }
        for number in (0..CONTENDERS).filter(|_| plan.has_locks) {
            clients.push(self.in_each_burst(
                OTHERS + 4 + number,
                plan,
                async move |client, round| locks::contend(client, number, round).await,
            ));
        }
        if plan.has_flood {
            let work = RefCell::new(workload(FLOODER, plan.seed));
            clients.push(self.in_each_burst(FLOODER, plan, async move |client, _| {
                let draw = |()| work.borrow_mut().draw_except(ALL_BUT_KEY_WRITES);
                let requests = [(); FLOOD_WRITES].map(draw);
                keys::flood(client, requests).await;
            }));
        }
        clients
    }

    pub(super) fn balancer(&self, number: u64, seed: u64) -> Balancer {
        Balancer::new(
            &self.net,
            Stream::Calls(number).of(seed),
            self.election_timeout(),
        )
    }

    /// Starts a client that plays a `round` before each fault.
    fn in_each_burst(
        &self,
        number: u64,
        plan: &ClusterPlan,
        round: impl AsyncFn(&mut Balancer, u64) + 'static,
    ) -> JoinHandle<()> {
        let mut client = self.balancer(number, plan.seed);
        let bursts = self.bursts.clone();
        let rounds = 1..=plan.faults;
        spawn_in(OUTSIDE, async move {
            for burst in rounds {
                bursts.wait_for(burst).await;
                client.pause(20).await;
                round(&mut client, burst).await;
            }
        })
    }

    pub(super) fn start_client(
        &self,
        client: u64,
        pace: Pace,
        plan: &ClusterPlan,
    ) -> JoinHandle<()> {
        let work = workload(client, plan.seed);

        spawn_in(
            OUTSIDE,
            run_client(self.balancer(client, plan.seed), work, pace, *plan),
        )
    }

    /// Releases the next burst of requests. Starts a call that is dropped at a random await.
    pub(super) fn begin_burst(&self, seed: u64) {
        let burst = self.bursts.begun.get() + 1;
        self.bursts.begun.set(burst);
        self.bursts.changed.notify();
        if let Some((life, cores)) = self.net.choose(false) {
            let at = burst as usize % cores.len();
            let random = Stream::Workload(3, burst).of(seed);
            drop(spawn_on(
                life,
                at,
                cancel::any_call(cores[at].clone(), random),
            ));
        }
    }
}

pub(super) fn workload(client: u64, seed: u64) -> Workload {
    let random = Stream::Workload(1, client).of(seed);
    Workload::new(random, client, 0, Vec::new(), 300)
}

/// Runs the observer, moving it to another node when its node dies or falls behind.
async fn observe(net: Rc<Network>, book: Recorder) {
    loop {
        if let Some((life, cores)) = net.choose(false) {
            let at = cores.len() - 1;
            let book = book.clone();
            let (task, _ends_with_this) = async move {
                let observing = pin!(client::observe(cores[at].clone(), book));
                drop(cores[at].context().fitness.while_fit(observing).await);
            }
            .remote_handle();
            let _ = spawn_on(life, at, task).await;
        }
        tasks::sleep(Duration::from_millis(10)).await;
    }
}

async fn run_client(mut client: Balancer, mut work: Workload, pace: Pace, plan: ClusterPlan) {
    for sent in 0..plan.requests {
        let mut pause_ns = work.pause_ns();
        match &pace {
            Pace::Steady => pause_ns *= STEADY_STRETCH,
            Pace::Bursts(bursts) => {
                bursts
                    .wait_for(((sent + 1) * plan.faults).div_ceil(plan.requests))
                    .await
            }
        }
        tasks::sleep(Duration::from_nanos(pause_ns)).await;
        work.share_lease(&client.net.book.with(|model| model.leases()));
        keys::send(
            &mut client,
            work.draw_except(plan.requests_off),
            plan.asks_any,
        )
        .await;
    }
}

/// Waits, for 10 ms at most, until a leader has several revisions in flight. A fault at such a
/// moment can leave a gap in the order.
pub(super) async fn writes_in_flight(net: Rc<Network>) {
    for _ in 0..50 {
        let Some((_, cores)) = net.choose(true) else {
            return;
        };
        let order = &cores[0].context().order;
        if order.last() > order.settled() + 1 {
            return;
        }
        tasks::sleep(Duration::from_micros(200)).await;
    }
}
