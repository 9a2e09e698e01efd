//! The clients and watchers of a simulated cluster.

use std::cell::Cell;
use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use engine::env::signal::Signal;
use testkit::random::Random;

use super::{Cluster, ClusterPlan, through};
use crate::sim::cancel;
use crate::sim::client::{self, Recorder};
use crate::sim::network::{Network, OUTSIDE};
use crate::sim::stream::Stream;
use crate::sim::tasks::{self, JoinHandle, spawn_in, spawn_on};
use crate::sim::workload::Workload;

/// Stretches a client's pauses so that its requests last about as long as the faults.
const STEADY_STRETCH: u64 = 16;

/// A client gives up one of so many requests.
const CANCEL_ONE_IN: u64 = 12;

/// Counts the bursts of requests that have begun, one before each fault.
#[derive(Default)]
pub(super) struct Bursts {
    begun: Cell<u64>,
    changed: Signal,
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
        drop(spawn_in(
            OUTSIDE,
            observe(self.net.clone(), self.book.clone()),
        ));
    }

    /// Starts the observer and the clients. Returns the clients.
    pub(super) fn start_load(&self, plan: &ClusterPlan) -> Vec<JoinHandle<()>> {
        self.start_observer();
        let start = |client| match client {
            0 => self.start_client(client, Pace::Steady, plan),
            _ => self.start_client(client, Pace::Bursts(self.bursts.clone()), plan),
        };
        (0..plan.clients).map(start).collect()
    }

    pub(super) fn start_client(
        &self,
        client: u64,
        pace: Pace,
        plan: &ClusterPlan,
    ) -> JoinHandle<()> {
        let (net, book) = (self.net.clone(), self.book.clone());
        let work = workload(client, plan.seed);
        let cancels = Stream::Cancel(client).of(plan.seed);
        spawn_in(OUTSIDE, run_client(net, work, cancels, pace, book, *plan))
    }

    /// Releases the next burst of requests. Starts a watcher on a random node, and a call that is
    /// given up.
    pub(super) fn begin_burst(&self, seed: u64) {
        let burst = self.bursts.begun.get() + 1;
        self.bursts.begun.set(burst);
        self.bursts.changed.notify();
        if let Some((life, cores)) = self.net.choose(false) {
            let at = burst as usize % cores.len();
            let random = Stream::Workload(2, burst).of(seed);
            let watching = client::watch_some(cores[at].clone(), random, self.book.clone());
            drop(spawn_on(life, at, watching));
            let (at, random) = ((at + 1) % cores.len(), Stream::Workload(3, burst).of(seed));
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

/// Runs the observer, moving it to another node when its node dies.
async fn observe(net: Rc<Network>, book: Recorder) {
    loop {
        match net.choose(false) {
            Some((life, cores)) => {
                let at = cores.len() - 1;
                let observing = client::observe(cores[at].clone(), book.clone());
                if spawn_on(life, at, observing).await.is_ok() {
                    return;
                }
            }
            None => tasks::sleep(Duration::from_millis(10)).await,
        }
    }
}

async fn run_client(
    net: Rc<Network>,
    mut work: Workload,
    mut cancels: Random,
    pace: Pace,
    book: Recorder,
    plan: ClusterPlan,
) {
    for sent in 0..plan.requests {
        let mut pause_ns = work.pause_ns();
        match &pace {
            Pace::Steady => pause_ns *= STEADY_STRETCH,
            Pace::Bursts(bursts) => {
                let burst = ((sent + 1) * plan.faults).div_ceil(plan.requests);
                let has_begun = || (bursts.begun.get() >= burst).then_some(());
                bursts.changed.until(has_begun).await;
            }
        }
        tasks::sleep(Duration::from_nanos(pause_ns)).await;
        work.share_lease(&book.with(|model| model.leases()));
        let request = work.draw();
        let is_read = request.is_local();
        let steps = cancels.one_in(CANCEL_ONE_IN).then(|| cancels.between(1, 6));
        if plan.asks_any && !is_read && steps.is_none() {
            through::send_via_any(&net, request, &book).await;
            continue;
        }
        let (life, cores) = loop {
            match net.choose(!is_read) {
                Some(found) => break found,
                None => tasks::sleep(Duration::from_millis(10)).await,
            }
        };
        let at = net.random.borrow_mut().below(cores.len() as u64) as usize;
        let book = book.clone();
        // If the node crashes meanwhile, the outcome is unknown.
        let asked = spawn_on(life, at, async move {
            let call = client::ask(&cores, at, request, &book);
            match steps {
                Some(steps) => cancel::after(steps, call).await.flatten(),
                None => call.await,
            }
        });
        let _ = pin!(asked).await;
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
