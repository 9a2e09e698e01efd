//! The cluster's objects, by number: their keys, and what was last written to each.

use bytes::Bytes;
use tokio::sync::Mutex;

use crate::model::{Model, PODS_PER_APP, Resource};

/// Half the Kubernetes limit of 2,000 deployments per namespace.
const APPS_PER_NAMESPACE: usize = 1000;

/// The objects that each app has one of.
pub const APP_RESOURCES: [Resource; 3] = [
    Resource::Slices,
    Resource::ReplicaSets,
    Resource::Deployments,
];

/// A resource and the number of one of its objects.
#[derive(Clone, Copy, Debug)]
pub struct Id(pub Resource, pub usize);

/// An object's last acknowledged write.
#[derive(Clone, Copy, Debug, Default)]
pub struct Object {
    /// 0 if the object has not been created.
    pub revision: i64,
    pub checksum: u32,
    /// Tells apart the pods that replace each other, and the events of a pod.
    pub generation: u32,
}

impl Id {
    pub fn key(self, root: &str, generation: u32) -> Bytes {
        let Id(resource, number) = self;
        let prefix = format_args!("{root}{}", resource.prefix());
        let (app, replica) = match resource {
            Resource::Pods | Resource::Events => (number / PODS_PER_APP, number % PODS_PER_APP),
            _ => (number, 0),
        };
        let namespace = app / APPS_PER_NAMESPACE;
        let app = format_args!("{prefix}ns-{namespace:04}/app-{app:06}");
        Bytes::from(match resource {
            Resource::Leases => format!("{prefix}kube-node-lease/node-{number:06}"),
            Resource::Nodes => format!("{prefix}node-{number:06}"),
            Resource::Pods => format!("{app}-{generation:08x}-{replica:02}"),
            Resource::Events => format!("{app}.{generation:016x}"),
            _ => app.to_string(),
        })
    }
}

/// All objects but events. A writer holds its object's lock.
pub struct Objects([Vec<Mutex<Object>>; Resource::ALL.len()]);

impl Objects {
    pub fn new(model: &Model) -> Objects {
        let of = |resource| {
            (0..model.objects(resource))
                .map(|_| Mutex::default())
                .collect()
        };
        Objects(Resource::ALL.map(of))
    }

    pub fn of(&self, resource: Resource) -> &[Mutex<Object>] {
        &self.0[resource as usize]
    }

    pub fn get(&self, Id(resource, number): Id) -> &Mutex<Object> {
        &self.of(resource)[number]
    }
}
