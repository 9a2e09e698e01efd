//! The simulated cluster: its apiservers and the last known state of each object.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use tokio::sync::Mutex;

use super::Args;
use super::api::{self, Write};
use super::apiserver::Apiserver;
use super::model::{Model, PODS_PER_APP, Resource, Sizes, Verb};
use super::record::{Kind, Record};
use crate::client::calls::Values;
use crate::guard::Guard;
use crate::progress::Stop;

#[derive(Clone, Debug, Default)]
pub struct App {
    pub slice: Rc<Object>,
    pub set: Rc<Object>,
    pub deployment: Rc<Object>,
}

impl App {
    pub fn object(&self, resource: Resource) -> &Rc<Object> {
        match resource {
            Resource::Slices => &self.slice,
            Resource::ReplicaSets => &self.set,
            _ => &self.deployment,
        }
    }
}

pub struct Cluster {
    pub guard: Rc<Guard>,
    pub record: Rc<Record>,
    pub apiservers: Vec<Rc<Apiserver>>,
    pub pods_per_node: usize,
    /// Pod creations and deletions per second per node.
    pub changes_per_node: f64,
    pub sizes: Sizes,
    pub values: RefCell<Values>,
    pub leases: RefCell<Vec<Rc<Object>>>,
    pub nodes: RefCell<Vec<Rc<Object>>>,
    pub apps: RefCell<Vec<App>>,
    pub places: RefCell<Vec<Rc<PodSlot>>>,
    events: Cell<u64>,
}

impl Cluster {
    pub fn new(args: &Args, guard: &Rc<Guard>) -> Rc<Cluster> {
        let record = Rc::new(Record::new());
        let apiserver = |n| Apiserver::new(&guard.options, n, args.range_stream, &record);
        let apiservers = (0..args.apiservers as usize).map(apiserver).collect();
        Rc::new(Cluster {
            guard: guard.clone(),
            apiservers,
            record,
            pods_per_node: args.pods_per_node as usize,
            changes_per_node: args.changes_per_node(),
            sizes: Sizes {
                node: args.node_bytes as usize,
                pod: args.pod_bytes as usize,
            },
            values: RefCell::new(Values::new(args.seed, 1 << 20)),
            leases: RefCell::default(),
            nodes: RefCell::default(),
            apps: RefCell::default(),
            places: RefCell::default(),
            events: Cell::default(),
        })
    }

    pub fn model(&self, nodes: usize) -> Model {
        Model {
            nodes,
            pods: nodes * self.pods_per_node,
            changes: nodes as f64 * self.changes_per_node,
            sizes: self.sizes,
        }
    }

    /// Waits until all lists have finished and all caches have caught up, so that the last events
    /// are measured too. Gives up after `patience` or when `stop` is set.
    pub async fn settled(&self, patience: Duration, stop: Stop) {
        let began = Instant::now();
        let settled = || self.apiservers.iter().all(|a| a.is_settled());
        while !settled() && began.elapsed() < patience && !stop.is_set() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    pub fn value(&self, resource: Resource) -> Bytes {
        self.values.borrow_mut().cut(self.sizes.of(resource))
    }

    /// The apiserver that serves `client`: a fixed one, or the next available while that is down.
    pub fn front(&self, client: usize) -> &Rc<Apiserver> {
        let count = self.apiservers.len();
        let turn = |n: usize| &self.apiservers[(client + n) % count];
        let up = (0..count).map(turn).find(|apiserver| apiserver.is_up.get());
        up.unwrap_or_else(|| turn(0))
    }

    /// Writes through `client`'s apiserver. Returns the resulting revision, or `None` on failure.
    pub async fn write(&self, client: usize, write: Write) -> Option<i64> {
        let apiserver = self.front(client).clone();
        let line = apiserver.line(write.resource).clone();
        write.run(&line, &self.record).await
    }

    /// Updates a node or its lease, then runs any update that became due in the meantime.
    pub async fn renew(&self, resource: Resource, node: usize, object: Rc<Object>, due: Instant) {
        let mut due = due;
        loop {
            let write = Write {
                verb: Verb::Update,
                resource,
                key: node_key(resource, node),
                value: self.value(resource),
                revision: object.revision.get(),
                lease: 0,
                due,
            };
            match self.write(node, write).await {
                Some(revision) => object.revision.set(revision),
                None if !self.record.is_on() => return object.is_busy.set(false),
                None => {}
            }
            match object.waiting.take() {
                Some(next) => due = next,
                None => return object.is_busy.set(false),
            }
        }
    }

    /// Updates an app's endpoint slice, replica set or deployment. Writers are serialized per
    /// object.
    pub async fn touch(&self, resource: Resource, app: usize) {
        let object = {
            let apps = self.apps.borrow();
            let Some(found) = apps.get(app) else { return };
            found.object(resource).clone()
        };
        let _turn = object.turn.lock().await;
        let write = Write {
            verb: Verb::Update,
            resource,
            key: app_key(resource, app),
            value: self.value(resource),
            revision: object.revision.get(),
            lease: 0,
            due: Instant::now(),
        };
        if let Some(revision) = self.write(app, write).await {
            object.revision.set(revision);
        }
    }

    pub async fn emit_event(&self, place: usize) {
        let due = Instant::now();
        let app = place / PODS_PER_APP;
        let number = self.events.get();
        self.events.set(number + 1);
        let lease = match self.front(app).event_lease().await {
            Ok(lease) => lease,
            // Components do not retry events.
            Err(status) => {
                self.record.failed(&status);
                return self.record.bump(|measured| &mut measured.missed);
            }
        };
        let write = Write {
            verb: Verb::Create,
            resource: Resource::Events,
            key: event_key(place, number),
            value: self.value(Resource::Events),
            revision: 0,
            lease,
            due,
        };
        let _ = self.write(app, write).await;
    }

    /// Reads one object, as a kubelet does before it writes a pod's status.
    pub async fn look(&self, client: usize, resource: Resource, key: &Bytes) {
        let due = Instant::now();
        let line = self.front(client).line(resource).clone();
        let got = api::get(&line, key).await;
        self.record.called();
        match got {
            Ok(_) => self.record.took(Kind::Get, resource, due),
            Err(status) => self.record.failed(&status),
        }
    }
}

/// Half the Kubernetes limit of 2,000 deployments per namespace.
const APPS_PER_NAMESPACE: usize = 1000;

#[derive(Debug, Default)]
pub struct Object {
    /// The revision of our last write.
    pub revision: Rc<Cell<i64>>,
    pub is_busy: Cell<bool>,
    /// Due time of the write queued behind the current one, if any.
    pub waiting: Cell<Option<Instant>>,
    /// Serializes writers.
    pub turn: Mutex<()>,
}

/// One replica slot of an app. Rollouts replace the pod in it.
#[derive(Debug, Default)]
pub struct PodSlot {
    /// Number of times the pod has been replaced.
    pub generation: Cell<u32>,
    pub revision: Rc<Cell<i64>>,
    pub is_busy: Cell<bool>,
}

pub fn node_key(resource: Resource, node: usize) -> Bytes {
    let namespace = match resource {
        Resource::Leases => "kube-node-lease/",
        _ => "",
    };
    format!("{}{namespace}node-{node:06}", resource.prefix()).into()
}

fn namespace(app: usize) -> String {
    format!("ns-{:04}", app / APPS_PER_NAMESPACE)
}

pub fn app_key(resource: Resource, app: usize) -> Bytes {
    format!("{}{}/app-{app:06}", resource.prefix(), namespace(app)).into()
}

pub fn pod_key(place: usize, generation: u32) -> Bytes {
    let app = place / PODS_PER_APP;
    let prefix = Resource::Pods.prefix();
    let number = place % PODS_PER_APP;
    let ns = namespace(app);
    format!("{prefix}{ns}/app-{app:06}-{generation:08x}-{number:02}").into()
}

pub fn event_key(place: usize, number: u64) -> Bytes {
    let app = place / PODS_PER_APP;
    let prefix = Resource::Events.prefix();
    format!("{prefix}{}/app-{app:06}.{number:016x}", namespace(app)).into()
}
