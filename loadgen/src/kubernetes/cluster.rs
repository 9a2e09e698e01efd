//! What all threads share of the simulated cluster: its objects, which apiservers serve, the
//! measurements and the end of the load.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicUsize};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use tokio::sync::watch;

use super::Args;
use super::connection::Connection;
use super::freshness::Freshness;
use super::objects::Objects;
use super::record::Record;
use crate::client::Status;
use crate::model::{EVENT_LEASE_OBJECTS, EVENT_LEASE_SECONDS, EVENT_TTL, Model, Storm};

struct EventLease {
    id: i64,
    events: usize,
    since: Instant,
}

struct Routing {
    /// Whether each apiserver has filled its caches.
    is_up: Vec<bool>,
    /// Since when some apiserver has been up. `None` while all are down.
    served_since: Option<Instant>,
}

pub struct Cluster {
    pub args: Args,
    pub model: Model,
    /// Whether apiservers trust the server's progress notifications.
    pub has_progress: bool,
    pub objects: Objects,
    /// Of each apiserver's cache of pods.
    pub pods_freshness: Vec<Arc<Freshness>>,
    /// The nodes below this number are down.
    pub failed_nodes: AtomicUsize,
    record: Mutex<Record>,
    routing: watch::Sender<Routing>,
    end: watch::Sender<Option<Instant>>,
    event_leases: Vec<tokio::sync::Mutex<Option<EventLease>>>,
    events: AtomicU32,
}

impl Cluster {
    pub fn new(args: &Args, model: Model, has_progress: bool) -> Cluster {
        let apiservers = args.apiservers as usize;
        let creations = args.storm.iter().filter(|storm| **storm == Storm::Create);
        let pods = model.pods + creations.count() * model.nodes;
        Cluster {
            args: args.clone(),
            model,
            has_progress,
            objects: Objects::new(&Model { pods, ..model }),
            failed_nodes: AtomicUsize::new(0),
            pods_freshness: (0..apiservers).map(|_| Arc::default()).collect(),
            record: Mutex::new(Record::new(apiservers)),
            routing: watch::Sender::new(Routing {
                is_up: vec![false; apiservers],
                served_since: None,
            }),
            end: watch::Sender::new(None),
            event_leases: (0..apiservers).map(|_| Default::default()).collect(),
            events: AtomicU32::new(0),
        }
    }

    pub fn record(&self) -> MutexGuard<'_, Record> {
        crate::threads::lock(&self.record)
    }

    /// Makes a call, and counts it as an operation or as an error.
    pub async fn counted<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Option<T> {
        let result = call.await;
        self.record().call(result)
    }

    pub fn is_up(&self, apiserver: usize) -> bool {
        self.routing.borrow().is_up[apiserver]
    }

    pub fn set_up(&self, apiserver: usize, is_up: bool) {
        self.routing.send_modify(|routing| {
            routing.is_up[apiserver] = is_up;
            let since = routing.served_since.unwrap_or_else(Instant::now);
            routing.served_since = routing.is_up.contains(&true).then_some(since);
        });
    }

    pub fn served_since(&self) -> Option<Instant> {
        self.routing.borrow().served_since
    }

    /// The apiserver that serves `client`: a fixed one, or the next while that is down. While all
    /// are down the request waits, and the server is not charged for that: `due` moves.
    pub async fn route(&self, client: usize, due: &mut Instant) -> usize {
        let mut routing = self.routing.subscribe();
        let routing = routing.wait_for(|now| now.served_since.is_some()).await;
        let routing = routing.expect("the cluster holds the sender");
        *due = routing.served_since.map_or(*due, |since| since.max(*due));
        let count = routing.is_up.len();
        let mut order = (client..client + count).map(|number| number % count);
        order
            .find(|number| routing.is_up[*number])
            .expect("one is up")
    }

    pub fn end_load_at(&self, end: Instant) {
        assert!(
            self.end.send_replace(Some(end)).is_none(),
            "the load ends once"
        );
    }

    pub fn is_over_at(&self, at: Instant) -> bool {
        self.end.borrow().is_some_and(|end| end <= at)
    }

    /// Sleeps until `at`. Returns false as soon as the load is known to end by then.
    pub async fn lasts_until(&self, at: Instant) -> bool {
        // A timer would round up to the next millisecond.
        if at > Instant::now() {
            let mut end = self.end.subscribe();
            let ends = end.wait_for(|end| end.is_some_and(|end| end <= at));
            let _ = tokio::time::timeout_at(at.into(), ends).await;
        }
        !self.is_over_at(at)
    }

    /// A number that no other event has.
    pub fn next_event(&self) -> u32 {
        self.events.fetch_add(1, Relaxed)
    }

    /// The lease for a new event. An apiserver reuses one for a while, and never renews it.
    pub async fn event_lease(&self, apiserver: usize, connection: &Connection) -> Option<i64> {
        let mut current = self.event_leases[apiserver].lock().await;
        if let Some(lease) = &mut *current
            && lease.since.elapsed().as_secs() < EVENT_LEASE_SECONDS
            && lease.events < EVENT_LEASE_OBJECTS
        {
            lease.events += 1;
            return Some(lease.id);
        }
        let ttl = EVENT_TTL + EVENT_LEASE_SECONDS as i64;
        let id = self.counted(connection.grant(ttl)).await?;
        *current = Some(EventLease {
            id,
            events: 1,
            since: Instant::now(),
        });
        Some(id)
    }
}
