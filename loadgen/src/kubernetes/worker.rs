//! One thread of the generator, and the reads and writes that clients make through it.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::api;
use super::apiserver::Apiserver;
use super::cache::Cache;
use super::cluster::Cluster;
use super::objects::{Id, Object};
use super::record::Kind;
use super::saturation::Saturation;
use super::write::Write;
use crate::client::Options;
use crate::client::calls::Values;
use crate::model::{Resource, Verb};
use crate::threads::Share;

pub struct Worker {
    pub cluster: Arc<Cluster>,
    pub share: Share,
    pub apiservers: Vec<Apiserver>,
    pub saturation: Cell<Saturation>,
    values: RefCell<Values>,
}

impl Worker {
    pub fn new(cluster: Arc<Cluster>, options: &Options, share: Share) -> Worker {
        let apiserver = |number| Apiserver::new(&cluster, options, number, share);
        let seed = cluster.args.seed.wrapping_add(share.index() as u64);
        Worker {
            apiservers: (0..cluster.args.apiservers as usize)
                .map(apiserver)
                .collect(),
            cluster,
            share,
            saturation: Cell::default(),
            values: RefCell::new(Values::new(seed, 1 << 20)),
        }
    }

    pub fn caches(&self) -> impl Iterator<Item = &Rc<Cache>> {
        self.apiservers.iter().flat_map(|one| &one.caches)
    }

    pub fn value(&self, resource: Resource) -> Bytes {
        self.values
            .borrow_mut()
            .cut(self.cluster.model.sizes.of(resource))
    }

    pub fn random_fraction(&self) -> f64 {
        self.values.borrow_mut().random_fraction()
    }

    /// Writes an object whose lock the caller holds. `None` if the write was given up.
    pub async fn write(
        &self,
        verb: Verb,
        id: Id,
        object: &mut Object,
        mut due: Instant,
    ) -> Option<()> {
        let (cluster, Id(resource, number)) = (&self.cluster, id);
        let apiserver = cluster.route(number, &mut due).await;
        let connection = self.apiservers[apiserver].connection(resource);
        // Boxed, because a storm has many more tasks that wait than writes in flight.
        let written = Box::pin(async {
            let lease = match resource {
                Resource::Events => cluster.event_lease(apiserver, connection).await?,
                _ => 0,
            };
            let (key, value) = (
                id.key(cluster.args.root, object.generation),
                self.value(resource),
            );
            let write = Write {
                verb,
                resource,
                key,
                value,
                lease,
            };
            write.run(cluster, connection, object.revision, due).await
        });
        let Some(version) = written.await else {
            cluster.record().measured.missed += 1;
            return None;
        };
        (object.revision, object.checksum) = version;
        cluster
            .record()
            .latency(Kind::Write(verb), Some(resource), due.elapsed());
        Some(())
    }

    /// Updates an object once its other writers are done, or creates it.
    pub async fn apply(&self, id: Id) -> Option<()> {
        let mut object = self.cluster.objects.get(id).lock().await;
        let verb = if object.revision == 0 {
            Verb::Create
        } else {
            Verb::Update
        };
        self.write(verb, id, &mut object, Instant::now()).await
    }

    /// Components do not mind if an event fails.
    pub async fn emit_event(&self, subject: usize) {
        let mut event = Object {
            generation: self.cluster.next_event(),
            ..Object::default()
        };
        self.write(
            Verb::Create,
            Id(Resource::Events, subject),
            &mut event,
            Instant::now(),
        )
        .await;
    }

    async fn get_pod(&self, id: Id, pod: &Object) -> Option<()> {
        let (cluster, mut due) = (&self.cluster, Instant::now());
        let apiserver = cluster.route(id.1, &mut due).await;
        let range = async |request| {
            cluster
                .counted(self.apiservers[apiserver].connection(id.0).range(&request))
                .await
        };
        let revision = if cluster.has_progress && cluster.model.release.gets_from_cache() {
            let current = range(api::current_revision(&cluster.args.key(id.0.prefix()))).await?;
            let revision = api::revision(current.header.as_ref());
            cluster.pods_freshness[apiserver].reaches(revision).await;
            revision
        } else {
            let found = range(api::get(id.key(cluster.args.root, pod.generation))).await?;
            found.kvs.first().map_or(0, |kv| kv.mod_revision)
        };
        let mut record = cluster.record();
        record.latency(Kind::Get, Some(id.0), due.elapsed());
        record.measured.lost += u64::from(revision < pod.revision);
        Some(())
    }

    /// Reads a pod and writes its status, as the kubelet does.
    pub async fn report_status(&self, id: Id, pod: &mut Object) -> Option<()> {
        Box::pin(self.get_pod(id, pod)).await;
        self.write(Verb::Update, id, pod, Instant::now()).await
    }
}
