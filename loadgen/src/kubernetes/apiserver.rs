//! One thread's part of a simulated kube-apiserver: its connections and its share of the caches.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use futures::future::join_all;
use proto::etcdserverpb as pb;
use tokio::task::JoinSet;

use super::api;
use super::cache::Cache;
use super::cluster::Cluster;
use super::connection::{Connection, RETRY_DELAY};
use super::record::Kind;
use crate::client::{Options, Status, calls};
use crate::guard::{COMPACT_KEY, REGISTRY};
use crate::model::Resource;
use crate::threads::Share;

/// Events are served by two API groups, and each counts them.
const EVENT_COUNTS: usize = 2;

pub struct Apiserver {
    pub caches: Vec<Rc<Cache>>,
    /// For compaction and health checks.
    pub maintenance: Rc<Connection>,
    /// Whether this thread makes the calls that belong to no cache.
    pub is_main_part: bool,
    connections: [Rc<Connection>; Resource::ALL.len()],
    tasks: RefCell<JoinSet<()>>,
    cluster: Arc<Cluster>,
}

impl Apiserver {
    pub fn new(
        cluster: &Arc<Cluster>,
        options: &Options,
        number: usize,
        share: Share,
    ) -> Apiserver {
        let first = Cell::new(number);
        let connect = || Rc::new(Connection::new(options, first.replace(first.get() + 1)));
        let connections = Resource::ALL.map(|_| connect());
        let written = Resource::ALL.into_iter().filter(|of| of.is_cached());
        let written = written.map(|of| (Some(of), cluster.args.key(of.prefix())));
        let idle = cluster
            .model
            .release
            .idle_resources()
            .map(|name| (None, cluster.args.key(&format!("{REGISTRY}{name}/"))));
        let mut caches = Vec::new();
        for (index, cached) in written.chain(idle).enumerate() {
            if (index * cluster.args.apiservers as usize + number) % share.count() == share.index()
            {
                let connection = cached
                    .0
                    .map_or_else(connect, |of| connections[of as usize].clone());
                caches.push(Rc::new(Cache::new(cluster, number, cached, connection)));
            }
        }
        Apiserver {
            caches,
            maintenance: connect(),
            is_main_part: share.index() == 0,
            connections,
            tasks: RefCell::default(),
            cluster: cluster.clone(),
        }
    }

    pub fn connection(&self, resource: Resource) -> &Connection {
        &self.connections[resource as usize]
    }

    /// Drops all caches and connections, as a new process would, and fills the caches at once.
    pub async fn restart(&self) {
        self.tasks.take().abort_all();
        self.connections
            .iter()
            .chain([&self.maintenance])
            .for_each(|one| one.close());
        for cache in &self.caches {
            cache.stop();
            self.tasks.borrow_mut().spawn_local(cache.clone().run());
        }
        if self.is_main_part {
            let (connection, key) = (self.maintenance.clone(), self.cluster.args.key(COMPACT_KEY));
            self.tasks.borrow_mut().spawn_local(async move {
                loop {
                    // The caches' watches report the same outages.
                    let _ = watch_compactions(&connection, &key).await;
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            });
            self.check_health().await;
        }
        join_all(self.caches.iter().map(|cache| cache.listed())).await;
    }

    /// Takes the object counts that a new process begins with.
    pub async fn count_all(&self) {
        let due = Instant::now();
        join_all(self.caches.iter().map(|cache| cache.consistent_read(due))).await;
        if self.is_main_part {
            self.count_events().await;
        }
    }

    /// Only events are counted by the server. For the others a count is a consistent read.
    pub async fn count_events(&self) -> Option<()> {
        let events = Resource::Events;
        for _ in 0..EVENT_COUNTS {
            let request = api::count(&self.cluster.args.key(events.prefix()));
            let due = Instant::now();
            self.cluster
                .counted(self.connection(events).range(&request))
                .await?;
            self.cluster
                .record()
                .latency(Kind::Count, Some(events), due.elapsed());
        }
        Some(())
    }

    pub async fn check_health(&self) -> Option<()> {
        self.cluster.counted(self.maintenance.status()).await?;
        let request = calls::read(self.cluster.args.key(api::HEALTH_KEY));
        self.cluster
            .counted(self.maintenance.range(&request))
            .await
            .map(drop)
    }
}

/// An apiserver follows the compactions of the others, to trim its own history.
async fn watch_compactions(connection: &Connection, key: &str) -> Result<(), Status> {
    let current = connection.range(&calls::read(key.to_owned())).await?;
    let request = pb::WatchCreateRequest {
        key: key.to_owned().into(),
        start_revision: api::revision(current.header.as_ref()),
        ..Default::default()
    };
    let mut stream = connection
        .call(async |channel| channel.watch(request))
        .await?;
    while stream.next().await?.is_some_and(|next| !next.canceled) {}
    Ok(())
}
