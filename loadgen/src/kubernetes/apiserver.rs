//! A simulated kube-apiserver: connections, watch caches, the event lease and periodic tasks
//! (compaction, object counts, database size probes, consistent reads).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use tokio::sync::Mutex;
use tokio::task::{AbortHandle, spawn_local};

use super::Args;
use super::api::{self, CALL_LIMIT, LazyChannel};
use super::cache::{Cache, Counts};
use super::model::{EVENT_LEASE_OBJECTS, EVENT_LEASE_SECONDS, EVENT_TTL, Resource};
use super::record::{Kind, Record};
use crate::client::{Options, Status};
use crate::guard::Guard;

const STATUS_EVERY: Duration = Duration::from_secs(30);

#[derive(Default)]
struct EventLease {
    id: i64,
    objects: usize,
    since: Option<Instant>,
}

pub struct Apiserver {
    lines: Vec<Rc<LazyChannel>>,
    caches: RefCell<Vec<Rc<Cache>>>,
    tasks: RefCell<Vec<AbortHandle>>,
    /// Whether the caches are filled and clients are routed here.
    pub is_up: Cell<bool>,
    event_lease: Mutex<EventLease>,
    pub counts: Rc<RefCell<Counts>>,
    is_streaming: bool,
    pub has_progress: Cell<bool>,
    record: Rc<Record>,
}

impl Apiserver {
    pub fn new(
        options: &Options,
        number: usize,
        is_streaming: bool,
        record: &Rc<Record>,
    ) -> Rc<Apiserver> {
        // All connections of an apiserver use the same endpoint.
        let line = |_| Rc::new(LazyChannel::new(options, number));
        Rc::new(Apiserver {
            lines: Resource::ALL.iter().map(line).collect(),
            caches: RefCell::default(),
            tasks: RefCell::default(),
            is_up: Cell::default(),
            event_lease: Mutex::default(),
            counts: Rc::default(),
            is_streaming,
            has_progress: Cell::default(),
            record: record.clone(),
        })
    }

    pub fn line(&self, resource: Resource) -> &Rc<LazyChannel> {
        &self.lines[resource as usize]
    }

    pub fn cache(&self, resource: Resource) -> Option<Rc<Cache>> {
        self.caches.borrow().get(resource as usize).cloned()
    }

    /// Starts all caches concurrently and waits until they are filled.
    pub async fn start(&self) {
        let due = Instant::now();
        let mut caches = Vec::new();
        for resource in Resource::ALL {
            let cache = Cache::new(resource, self.is_streaming, &self.counts);
            let line = self.line(resource).clone();
            let task = spawn_local(cache.clone().run(line, self.record.clone(), due));
            self.tasks.borrow_mut().push(task.abort_handle());
            caches.push(cache);
        }
        self.caches.replace(caches.clone());
        for cache in &caches {
            cache.listed().await;
        }
        self.is_up.set(true);
    }

    /// Simulates a process exit: aborts the caches and drops the connections.
    pub fn stop(&self) {
        self.is_up.set(false);
        for task in self.tasks.take() {
            task.abort();
        }
        self.caches.take();
        self.lines.iter().for_each(|line| line.close());
    }

    /// Whether no cache is listing and all have seen every acknowledged write.
    pub fn is_settled(&self) -> bool {
        let caches = self.caches.borrow();
        caches.iter().all(|cache| cache.is_settled(&self.record))
    }

    /// Calls [`Cache::note_unfinished`] for each of its caches.
    pub fn note_unfinished(&self, limit: Duration) {
        for cache in &*self.caches.borrow() {
            cache.note_unfinished(&self.record, limit);
        }
    }

    pub async fn probe(&self) -> Result<String, Status> {
        let line = self.line(Resource::Pods);
        let request = pb::StatusRequest {};
        let status = line
            .call(async |channel| channel.status(&request).await)
            .await?;
        self.has_progress.set(api::has_progress(&status.version));
        Ok(status.version)
    }

    /// Returns the lease for a new event. A lease is reused for up to 1,000 events or one minute
    /// and is never renewed.
    pub async fn event_lease(&self) -> Result<i64, Status> {
        let mut lease = self.event_lease.lock().await;
        let is_young = lease
            .since
            .is_some_and(|since| since.elapsed().as_secs() < EVENT_LEASE_SECONDS);
        if !is_young || lease.objects >= EVENT_LEASE_OBJECTS {
            let slack = i64::try_from(EVENT_LEASE_SECONDS).unwrap_or(0);
            let ttl = EVENT_TTL + slack;
            let line = self.line(Resource::Events);
            let granted = line.call(async |channel| channel.grant(ttl).await).await?;
            *lease = EventLease {
                id: granted.id,
                objects: 0,
                since: Some(Instant::now()),
            };
        }
        lease.objects += 1;
        Ok(lease.id)
    }

    /// Spawns the periodic tasks, which run until aborted. An interval of zero disables a task.
    pub fn tick(self: &Rc<Self>, args: &Args, guard: &Rc<Guard>) -> Vec<AbortHandle> {
        let mut tasks = vec![spawn_local(self.clone().watch_size()).abort_handle()];
        if args.compacts() {
            let compact = self.clone().compact(args.compact_every, guard.clone());
            tasks.push(spawn_local(compact).abort_handle());
        }
        if !args.count_every.is_zero() {
            let count = self.clone().count(args.count_every);
            tasks.push(spawn_local(count).abort_handle());
        }
        if !args.read_every.is_zero() {
            let read = self.clone().read(args.read_every);
            tasks.push(spawn_local(read).abort_handle());
        }
        tasks
    }

    fn record_call<T>(&self, result: Result<T, Status>) -> Option<T> {
        self.record.called();
        if let Err(status) = &result {
            self.record.failed(status);
        }
        result.ok()
    }

    async fn compact(self: Rc<Self>, every: Duration, guard: Rc<Guard>) {
        let (mut version, mut before) = (0, 0);
        let mut clock = clock(every);
        let line = self.line(Resource::Leases);
        loop {
            clock.tick().await;
            if !guard.may_compact().await {
                continue;
            }
            let turn = api::turn(version, before);
            let answer = line.call(async |channel| channel.txn(&turn).await).await;
            let Some(answer) = self.record_call(answer) else {
                continue;
            };
            let now = api::revision(answer.header.as_ref());
            if !answer.succeeded {
                version = api::present(answer).map_or(0, |kv| kv.version);
                before = now;
                continue;
            }
            version += 1;
            // The first round only records the current revision.
            if before > 0 {
                let request = pb::CompactionRequest {
                    revision: before,
                    physical: false,
                };
                let done = line
                    .call(async |channel| channel.compact(&request).await)
                    .await;
                if self.record_call(done).is_some() {
                    let won = u64::from(self.record.is_on());
                    self.counts.borrow_mut().compactions += won;
                }
            }
            before = now;
        }
    }

    async fn count(self: Rc<Self>, every: Duration) {
        let mut clock = clock(every);
        loop {
            clock.tick().await;
            for resource in Resource::ALL {
                let due = Instant::now();
                let counted = api::count(self.line(resource), resource.prefix()).await;
                if self.record_call(counted).is_some() {
                    self.record.took(Kind::Count, resource, due);
                }
            }
        }
    }

    async fn watch_size(self: Rc<Self>) {
        let mut clock = clock(STATUS_EVERY);
        loop {
            clock.tick().await;
            let _ = self.record_call(self.probe().await);
        }
    }

    /// Issues consistent reads. Each waits for the cache to reach the server's current revision, or
    /// reads a page from the server if progress notifications are not trusted.
    async fn read(self: Rc<Self>, every: Duration) {
        let mut clock = clock(every);
        for resource in Resource::ALL.into_iter().cycle() {
            let due = clock.tick().await.into_std();
            let Some(cache) = self.cache(resource).filter(|_| self.is_up.get()) else {
                continue;
            };
            let (line, prefix) = (self.line(resource), resource.prefix());
            if !self.has_progress.get() {
                let page = api::page(line, prefix, prefix.into(), 0).await;
                if self.record_call(page).is_some() {
                    self.record.took(Kind::Fresh, resource, due);
                }
                continue;
            }
            let Some(wanted) = self.record_call(api::fresh(line, prefix).await) else {
                continue;
            };
            // Needs a timeout: the cache stops advancing if its apiserver restarts.
            let reached = tokio::time::timeout(CALL_LIMIT, cache.reaches(wanted));
            if reached.await.is_ok() {
                self.record.took(Kind::Fresh, resource, due);
            }
        }
    }
}

/// An interval timer that does not tick immediately.
fn clock(every: Duration) -> tokio::time::Interval {
    tokio::time::interval_at(tokio::time::Instant::now() + every, every)
}
