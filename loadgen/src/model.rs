//! What a Kubernetes cluster asks of its store: objects, their sizes and rates of change, and the
//! latency objectives. `kubernetes` plays it, and `capacity` and `disk` plan for it. The sources
//! are in `docs/reference/loadgen.md`, and a test compares the figures with a real
//! kube-apiserver's.

mod disk;
mod inputs;

use std::fmt;
use std::time::Duration;

use crate::shape::Written;

pub use disk::{DiskDemand, ENTRY_BYTES};
pub use inputs::{Inputs, Release};

pub const NODES_MAX: u32 = 100_000;
pub const APISERVERS: u32 = 2;

/// The p99 of writes and gets. Like the next two it is the default of a flag, and so is text.
pub const WRITE_OBJECTIVE: &str = "1s";
pub const LAG_OBJECTIVE: &str = "1s";
/// kube-apiserver waits this long for its caches before it gives up on becoming ready.
pub const LIST_OBJECTIVE: &str = "1m";

/// What a compaction discards at kube-apiserver's default interval.
pub const HISTORY: Duration = Duration::from_secs(300);
/// The time over which a storm's work arrives. Kubelets sync their status this often.
pub const STORM_SPREAD: Duration = Duration::from_secs(10);
/// From the creation of a pod until it is ready.
pub const POD_READY_MS: u64 = 2000;
/// A cluster usually spans three zones.
pub const ZONES: usize = 3;
/// Updates of a node that fails or returns: its conditions and two taints.
pub const NODE_UPDATES: usize = 3;
/// The mean length of a key.
const KEY_BYTES: usize = 50;

/// An object type that the model writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Resource {
    Leases,
    Nodes,
    Pods,
    Events,
    /// Endpoint slices, which list the pods behind a service.
    Slices,
    ReplicaSets,
    Deployments,
}

impl Resource {
    pub const ALL: [Resource; 7] = [
        Resource::Leases,
        Resource::Nodes,
        Resource::Pods,
        Resource::Events,
        Resource::Slices,
        Resource::ReplicaSets,
        Resource::Deployments,
    ];

    pub fn name(self) -> &'static str {
        match self {
            Resource::Leases => "leases",
            Resource::Nodes => "nodes",
            Resource::Pods => "pods",
            Resource::Events => "events",
            Resource::Slices => "endpointslices",
            Resource::ReplicaSets => "replicasets",
            Resource::Deployments => "deployments",
        }
    }

    /// Whether an apiserver lists, watches and caches it.
    pub fn is_cached(self) -> bool {
        self != Resource::Events
    }

    /// The key prefix. Nodes are still stored under their historical name, `minions`.
    pub fn prefix(self) -> &'static str {
        match self {
            Resource::Leases => "/registry/leases/",
            Resource::Nodes => "/registry/minions/",
            Resource::Pods => "/registry/pods/",
            Resource::Events => "/registry/events/",
            Resource::Slices => "/registry/endpointslices/",
            Resource::ReplicaSets => "/registry/replicasets/",
            Resource::Deployments => "/registry/deployments/",
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Verb {
    Create,
    Update,
    Delete,
}

impl Verb {
    pub fn name(self) -> &'static str {
        match self {
            Verb::Create => "create",
            Verb::Update => "update",
            Verb::Delete => "delete",
        }
    }
}

/// The other resources that kube-apiserver 1.34 lists and watches, below `/registry/`. The model
/// leaves them empty.
const IDLE_RESOURCES: &str = "\
    apiextensions.k8s.io/customresourcedefinitions apiregistration.k8s.io/apiservices \
    certificatesigningrequests clusterrolebindings clusterroles configmaps controllerrevisions \
    controllers cronjobs csidrivers csinodes csistoragecapacities daemonsets deviceclasses \
    flowschemas horizontalpodautoscalers ingress ingressclasses ipaddresses jobs limitranges \
    mutatingwebhookconfigurations namespaces networkpolicies persistentvolumeclaims \
    persistentvolumes poddisruptionbudgets podtemplates priorityclasses \
    prioritylevelconfigurations resourceclaims resourceclaimtemplates resourcequotas \
    resourceslices rolebindings roles runtimeclasses secrets serviceaccounts \
    servicecidrs services/endpoints services/specs statefulsets storageclasses \
    validatingadmissionpolicies validatingadmissionpolicybindings validatingwebhookconfigurations \
    volumeattachments volumeattributesclasses";

/// Those that kube-apiserver 1.37 has besides.
const IDLE_RESOURCES_OF_1_37: &str = "\
    clustertrustbundles devicetaintrules mutatingadmissionpolicies mutatingadmissionpolicybindings \
    podcertificaterequests storageversionmigrations";

/// A burst of load on top of the steady one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Storm {
    /// One new pod per node within 10 s
    Create,
    /// A third of the nodes fail within 10 s, and return within the next 10 s
    Zone,
    /// All apiservers restart at once, while their clients wait
    Restart,
}

impl Storm {
    /// The time in which its writes are due. A restart takes as long as its lists.
    pub fn length(self) -> Option<Duration> {
        match self {
            Storm::Create => Some(STORM_SPREAD + Duration::from_millis(POD_READY_MS)),
            Storm::Zone => Some(2 * STORM_SPREAD),
            Storm::Restart => None,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Storm::Create => "mass creation",
            Storm::Zone => "zone failure",
            Storm::Restart => "full restart",
        }
    }
}

/// Renewal interval of a node's lease: a quarter of its 40 s duration.
pub const LEASE_SECONDS: f64 = 10.0;
/// Maximum random delay of a renewal, as a fraction of the interval.
pub const LEASE_JITTER: f64 = 0.04;
/// Interval between status reports of an unchanged node.
pub const STATUS_SECONDS: f64 = 300.0;
/// From the largest supported cluster: 150,000 pods on 5,000 nodes.
pub const PODS_PER_NODE: usize = 30;
/// From the largest supported cluster: 150,000 pods behind 10,000 services.
pub const PODS_PER_APP: usize = 15;
/// Pod creations and deletions per second per node. The largest supported cluster has 20 on 5,000
/// nodes in steady state.
pub const CHANGES_PER_NODE: f64 = 20.0 / 5000.0;
/// Event retention in seconds.
pub const EVENT_TTL: i64 = 3600;
/// How long one lease is reused for new events.
pub const EVENT_LEASE_SECONDS: u64 = 60;
/// Maximum number of events per lease.
pub const EVENT_LEASE_OBJECTS: usize = 1000;

/// Writes per pod replacement, by resource and verb. A replacement counts as two pod changes: a
/// creation and a deletion.
///
/// - The replica set controller creates the pod and the scheduler binds it.
/// - The kubelet writes its status 3 times: initialised, running, ready.
/// - The controller and the kubelet mark the old pod for deletion, write its last status and delete
///   it.
/// - The scheduler and the kubelet emit 5 events: scheduled, pulled, created, started, killing.
/// - The endpoint slice controller writes twice: one endpoint ready, one removed.
/// - The replica set and the deployment are each updated twice: replicas, ready replicas.
pub const PER_REPLACEMENT: [(Resource, Verb, f64); 7] = [
    (Resource::Pods, Verb::Create, 1.0),
    (Resource::Pods, Verb::Update, 6.0),
    (Resource::Pods, Verb::Delete, 1.0),
    (Resource::Events, Verb::Create, 5.0),
    (Resource::Slices, Verb::Update, 2.0),
    (Resource::ReplicaSets, Verb::Update, 2.0),
    (Resource::Deployments, Verb::Update, 2.0),
];

/// Pod reads per replacement, one before each status write.
pub const GETS_PER_REPLACEMENT: f64 = 4.0;

/// Stored object sizes in bytes.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    pub node: usize,
    pub pod: usize,
}

impl Default for Sizes {
    fn default() -> Sizes {
        Sizes {
            node: 20_000,
            pod: inputs::POD_BYTES as usize,
        }
    }
}

impl Sizes {
    pub fn of(self, resource: Resource) -> usize {
        match resource {
            Resource::Leases => 477,
            Resource::Nodes => self.node,
            Resource::Pods => self.pod,
            Resource::Events => 620,
            Resource::Slices => 470 + PODS_PER_APP * 150,
            Resource::ReplicaSets => 1980,
            Resource::Deployments => 2180,
        }
    }
}

/// A cluster's size and churn.
#[derive(Clone, Copy, Debug, Default)]
pub struct Model {
    pub nodes: usize,
    pub pods: usize,
    /// Pod creations and deletions per second.
    pub changes: f64,
    pub sizes: Sizes,
    pub release: Release,
}

impl Model {
    /// Scales the published pod count and churn to `nodes`.
    pub fn of_nodes(nodes: usize) -> Model {
        Model {
            nodes,
            pods: nodes * PODS_PER_NODE,
            changes: nodes as f64 * CHANGES_PER_NODE,
            sizes: Sizes::default(),
            release: Release::default(),
        }
    }

    /// Number of deployments, each with a replica set, a service and an endpoint slice.
    pub fn apps(&self) -> usize {
        self.pods.div_ceil(PODS_PER_APP)
    }

    /// Number of objects of a type, other than events, which depend on the cluster's age.
    pub fn objects(&self, resource: Resource) -> usize {
        match resource {
            Resource::Leases | Resource::Nodes => self.nodes,
            Resource::Pods => self.pods,
            Resource::Events => 0,
            Resource::Slices | Resource::ReplicaSets | Resource::Deployments => self.apps(),
        }
    }

    /// Total size of the initial objects' values.
    pub fn bytes(&self) -> usize {
        let of = |r: &Resource| self.objects(*r) * self.sizes.of(*r);
        Resource::ALL.iter().map(of).sum()
    }

    /// Pod replacements per second.
    pub fn replacements(&self) -> f64 {
        if self.pods == 0 {
            0.0
        } else {
            self.changes / 2.0
        }
    }

    /// Writes per second, by resource and verb.
    pub fn writes(&self) -> Vec<(Resource, Verb, f64)> {
        // The mean interval includes half the jitter.
        let lease_seconds = LEASE_SECONDS * (1.0 + LEASE_JITTER / 2.0);
        let nodes = self.nodes as f64;
        let mut writes = vec![
            (Resource::Leases, Verb::Update, nodes / lease_seconds),
            (Resource::Nodes, Verb::Update, nodes / STATUS_SECONDS),
        ];
        let pods = self.replacements();
        writes.extend(PER_REPLACEMENT.map(|(resource, verb, n)| (resource, verb, n * pods)));
        writes
    }

    pub fn writes_per_second(&self) -> f64 {
        self.writes().iter().map(|(_, _, rate)| rate).sum()
    }

    /// Single-object reads per second that bypass the caches. A pod is read before each status
    /// write, including the one at termination.
    pub fn gets_per_second(&self) -> f64 {
        self.replacements() * GETS_PER_REPLACEMENT
    }

    pub fn operations_per_second(&self) -> f64 {
        self.writes_per_second() + self.gets_per_second()
    }

    /// Writes per second of one resource.
    pub fn rate(&self, resource: Resource) -> f64 {
        let own = self.writes().into_iter().filter(|of| of.0 == resource);
        own.map(|of| of.2).sum()
    }

    /// The objects of a type in a cluster that has run for `age`.
    pub fn objects_at(&self, age: Duration, resource: Resource) -> usize {
        let seconds = age.as_secs_f64().min(EVENT_TTL as f64);
        match resource {
            Resource::Events => (self.rate(resource) * seconds) as usize,
            _ => self.objects(resource),
        }
    }

    /// The current objects of a cluster that has run for `age`.
    pub fn live(&self, age: Duration) -> Written {
        self.sum(Resource::ALL.map(|of| (of, self.objects_at(age, of) as f64)))
    }

    /// What the steady load writes in `time`.
    pub fn history(&self, time: Duration) -> Written {
        let add = |sum, (resource, verb, rate): (Resource, Verb, f64)| {
            let value = self.sizes.of(resource) * usize::from(verb != Verb::Delete);
            sum + Written::of(rate * time.as_secs_f64(), KEY_BYTES + value)
        };
        self.writes().into_iter().fold(Written::default(), add)
    }

    /// What the store holds just before a compaction, with an hour of events.
    pub fn store(&self) -> Written {
        self.live(Duration::MAX) + self.history(2 * HISTORY)
    }

    /// Operations per second while a zone fails, which is the hardest storm.
    pub fn peak_per_second(&self) -> f64 {
        let seconds = 2.0 * STORM_SPREAD.as_secs_f64();
        self.operations_per_second() + self.storm(Storm::Zone).versions / seconds
    }

    /// About what a storm writes.
    pub fn storm(&self, storm: Storm) -> Written {
        let twice = |objects: usize| (2 * objects / ZONES) as f64;
        match storm {
            // Besides its events, a new pod takes ten writes of about its size.
            Storm::Create => self.sum([(Resource::Pods, 10.0 * self.nodes as f64)]),
            Storm::Zone => self.sum([
                (Resource::Nodes, twice(NODE_UPDATES * self.nodes)),
                (Resource::Pods, twice(self.pods)),
                (Resource::Deployments, twice(3 * self.apps())),
            ]),
            Storm::Restart => Written::default(),
        }
    }

    fn sum<const N: usize>(&self, counts: [(Resource, f64); N]) -> Written {
        let add = |sum, (of, count)| sum + Written::of(count, KEY_BYTES + self.sizes.of(of));
        counts.into_iter().fold(Written::default(), add)
    }

    /// The mean value of a write.
    pub fn value_bytes(&self) -> usize {
        let all = self.history(HISTORY);
        (all.bytes / all.versions) as usize - KEY_BYTES
    }
}

#[cfg(test)]
mod tests;
