//! An apiserver's watch cache of one resource: a list, then a watch from its revision. It checks
//! every event against what it holds and against the acknowledged writes.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use proto::mvccpb::Event;
use proto::mvccpb::event::EventType;
use tokio::sync::Notify;

use super::api;
use super::cluster::Cluster;
use super::connection::{Connection, RETRY_DELAY};
use super::freshness::Freshness;
use super::list::{List, hash, version};
use super::record::Kind;
use crate::client::Status;
use crate::model::Resource;

/// kube-apiserver fails a consistent read whose cache has not caught up by then.
pub const CONSISTENT_READ_LIMIT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
enum State {
    Stopped,
    Listing { since: Instant },
    Watching,
}

pub struct Cache {
    pub apiserver: usize,
    /// `None` for an idle resource.
    pub resource: Option<Resource>,
    pub list: RefCell<List>,
    pub connection: Rc<Connection>,
    prefix: String,
    cluster: Arc<Cluster>,
    state: Cell<State>,
    pub freshness: Arc<Freshness>,
    changed: Notify,
}

impl Cache {
    pub fn new(
        cluster: &Arc<Cluster>,
        apiserver: usize,
        (resource, prefix): (Option<Resource>, String),
        connection: Rc<Connection>,
    ) -> Cache {
        Cache {
            apiserver,
            resource,
            list: RefCell::default(),
            connection,
            prefix,
            cluster: cluster.clone(),
            state: Cell::new(State::Stopped),
            freshness: match resource {
                Some(Resource::Pods) => cluster.pods_freshness[apiserver].clone(),
                _ => Arc::default(),
            },
            changed: Notify::new(),
        }
    }

    fn set_state(&self, state: State) {
        self.state.set(state);
        self.publish();
    }

    fn publish(&self) {
        self.freshness
            .set(self.is_watching().then(|| self.revision()));
        self.changed.notify_waiters();
    }

    fn is_watching(&self) -> bool {
        matches!(self.state.get(), State::Watching)
    }

    fn revision(&self) -> i64 {
        self.list.borrow().revision
    }

    /// Must follow the end of [`Cache::run`].
    pub fn stop(&self) {
        self.note_overdue_list();
        self.set_state(State::Stopped);
        self.connection.close();
    }

    /// Lists and watches until it is dropped.
    pub async fn run(self: Rc<Cache>) {
        loop {
            let listed_at = self.fill().await;
            let mut is_resumed = false;
            while let Err(status) = self.follow(listed_at, &mut is_resumed).await {
                self.cluster.record().call::<()>(Err(status));
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }

    /// Lists until that succeeds, and returns when it did.
    async fn fill(&self) -> Instant {
        let since = Instant::now();
        self.set_state(State::Listing { since });
        self.list.take();
        let list = loop {
            let read = List::read(&self.connection, &self.prefix, self.is_streamed(), 0);
            match self.cluster.counted(read).await {
                Some(list) => break list,
                None => tokio::time::sleep(RETRY_DELAY).await,
            }
        };
        let (mut record, listed_at) = (self.cluster.record(), Instant::now());
        record.latency(Kind::List, self.resource, listed_at - since);
        record.measured.listed += list.objects.len() as u64;
        record.measured.apiservers[self.apiserver].lists += 1;
        self.list.replace(list);
        self.set_state(State::Watching);
        listed_at
    }

    fn is_streamed(&self) -> bool {
        self.cluster.args.range_stream || self.cluster.model.release.streams_lists()
    }

    /// Lists at the cache's revision, and counts a difference as a gap.
    pub async fn check_against_store(&self, due: Instant) -> Option<()> {
        let (revision, digest) = self
            .is_watching()
            .then(|| (self.revision(), self.list.borrow().digest()))?;
        let listed =
            match List::read(&self.connection, &self.prefix, self.is_streamed(), revision).await {
                // The revision of an idle cache may be compacted.
                Err(status) if status.code == Status::OUT_OF_RANGE => return None,
                listed => listed,
            };
        let list = self.cluster.record().call(listed)?;
        let (differs, mut record) = (list.digest() != digest, self.cluster.record());
        record.latency(Kind::List, self.resource, due.elapsed());
        record.measured.listed += list.objects.len() as u64;
        record.measured.apiservers[self.apiserver].gaps += u64::from(differs);
        Some(())
    }

    /// Watches from the cache's revision. Returns `Ok` if a relist is needed.
    async fn follow(&self, listed_at: Instant, is_resumed: &mut bool) -> Result<(), Status> {
        let request = api::watch(&self.prefix, self.revision(), self.cluster.model.release);
        let mut stream = self.connection.watch(request).await?;
        loop {
            let response = tokio::select! {
                biased;
                response = stream.next() => response?,
                () = self.freshness.progress_wanted() => {
                    stream.send(&api::progress())?;
                    continue;
                }
            };
            let response = response.ok_or_else(|| Status::unavailable("the watch ended"))?;
            if response.compact_revision > 0 {
                return Ok(());
            } else if response.canceled {
                self.connection.close();
                return Err(Status::new(Status::CANCELLED, response.cancel_reason));
            } else if response.created {
                let resumes = u64::from(std::mem::replace(is_resumed, true));
                self.cluster.record().measured.apiservers[self.apiserver].resumes += resumes;
            } else if let Err(status) = self.apply(&response, listed_at) {
                self.cluster.record().call::<()>(Err(status));
                return Ok(());
            }
            self.publish();
        }
    }

    /// Takes in events or a progress notification.
    fn apply(&self, response: &pb::WatchResponse, listed_at: Instant) -> Result<(), Status> {
        let list = &mut *self.list.borrow_mut();
        let (before, through) = (list.revision, api::revision(response.header.as_ref()));
        if response.events.is_empty() {
            list.revision = before.max(through);
            let mut record = self.cluster.record();
            let skips = |resource| record.has_write_between(resource, before, through + 1);
            let gaps = u64::from(self.resource.is_some_and(skips));
            record.measured.apiservers[self.apiserver].gaps += gaps;
        }
        for event in &response.events {
            let last = list.revision;
            let (at, fits) = apply_event(
                list,
                event,
                self.cluster.model.release.watches_previous_values(),
            )?;
            let mut is_gap = !fits || at <= before || at < last || at > through;
            let mut record = self.cluster.record();
            if let Some(resource) = self.resource {
                is_gap |= record.has_write_between(resource, last, at);
                record.watched(resource, at, listed_at);
            }
            let counts = &mut record.measured.apiservers[self.apiserver];
            counts.events += 1;
            counts.gaps += u64::from(is_gap);
        }
        Ok(())
    }

    async fn until(&self, is_so: impl Fn() -> bool) {
        while !is_so() {
            self.changed.notified().await;
        }
    }

    pub async fn listed(&self) {
        self.until(|| self.is_watching()).await;
    }

    /// Waits for the event of the last write that has been acknowledged.
    pub async fn settled(&self) {
        let newest = self
            .resource
            .map_or(0, |of| self.cluster.record().newest(of));
        self.until(|| self.is_watching() && self.revision() >= newest)
            .await;
    }

    /// Records the elapsed time of an overdue list. Otherwise the report would omit the slowest.
    pub fn note_overdue_list(&self) {
        if let State::Listing { since } = self.state.get()
            && since.elapsed() > self.cluster.args.list_objective
        {
            let mut record = self.cluster.record();
            record.latency(Kind::List, self.resource, since.elapsed());
            record.measured.unfinished += 1;
        }
    }

    /// Waits until the cache has caught up with the server. If the server's progress notifications
    /// are not trusted, reads a page from it instead.
    pub async fn consistent_read(&self, due: Instant) -> Option<()> {
        let cluster = &self.cluster;
        let request = match cluster.has_progress {
            true => api::current_revision(&self.prefix),
            false => api::list(&self.prefix, api::CLIENT_PAGE),
        };
        let header = cluster
            .counted(self.connection.range(&request))
            .await?
            .header;
        let is_done =
            !cluster.has_progress || self.freshness.reaches(api::revision(header.as_ref())).await;
        if is_done || due.elapsed() > CONSISTENT_READ_LIMIT {
            cluster
                .record()
                .latency(Kind::ConsistentRead, self.resource, due.elapsed());
        }
        Some(())
    }
}

/// Returns the event's revision, and whether it continues from what `list` held.
fn apply_event(list: &mut List, event: &Event, has_previous: bool) -> Result<(i64, bool), Status> {
    let lacks = |what| Status::new(Status::DATA_LOSS, format!("a watch event lacks its {what}"));
    let kv = event.kv.as_ref().ok_or_else(|| lacks("key"))?;
    let is_create = kv.create_revision == kv.mod_revision;
    if has_previous && !is_create && event.prev_kv.is_none() {
        // It was compacted. For kube-apiserver too this is an error that ends in a relist.
        return Err(lacks("previous value"));
    }
    let held = match event.r#type() {
        EventType::Delete => list.objects.remove(&hash(&kv.key)),
        EventType::Put => list.objects.insert(hash(&kv.key), version(kv)),
    };
    list.revision = list.revision.max(kv.mod_revision);
    let fits = (!has_previous || held == event.prev_kv.as_ref().map(version))
        && is_create == held.is_none();
    Ok((kv.mod_revision, fits))
}

#[cfg(test)]
mod tests {
    use proto::mvccpb::KeyValue;

    use super::*;
    use crate::kubernetes::Args;

    fn pods() -> Cache {
        let args = Args::of("--list-objective 0s --kubernetes-version 1.34");
        let cluster = Arc::new(Cluster::new(&args, args.model(1), true));
        let connection = Rc::new(Connection::new(&cluster.args.client, 0));
        Cache::new(
            &cluster,
            0,
            (Some(Resource::Pods), String::new()),
            connection,
        )
    }

    /// The gaps that responses show, each with the revisions of an event and of its `prev_kv`, or
    /// with none for progress. A pod was created at revision 2 and updated at 4.
    fn gaps(responses: &[&[i64]]) -> Option<u64> {
        let cache = pods();
        cache.cluster.record().acknowledged(Resource::Pods, 4);
        for revisions in responses {
            let mut kvs = revisions.iter().map(|at| KeyValue {
                create_revision: 2,
                mod_revision: *at,
                ..Default::default()
            });
            let (kv, prev_kv) = (kvs.next(), kvs.next());
            let mut response = pb::WatchResponse::default();
            response.header.get_or_insert_default().revision = 9;
            response.events.extend(kv.is_some().then_some(Event {
                r#type: 0,
                kv,
                prev_kv,
            }));
            cache.apply(&response, Instant::now()).ok()?;
        }
        Some(cache.cluster.record().measured.apiservers[0].gaps)
    }

    #[test]
    fn wrong_watch_responses_are_gaps() {
        assert_eq!(gaps(&[&[2], &[4, 2], &[]]), Some(0));
        assert_eq!(gaps(&[&[2], &[2]]), Some(1), "repeated");
        assert_eq!(gaps(&[&[2], &[4, 3]]), Some(1), "another previous value");
        assert_eq!(gaps(&[&[2], &[5, 2]]), Some(1), "skipped by an event");
        assert_eq!(gaps(&[&[2], &[]]), Some(1), "skipped by progress");
        assert_eq!(gaps(&[&[2], &[4, 2], &[], &[9, 4]]), Some(1), "overtaken");
        assert_eq!(gaps(&[&[2], &[4]]), None, "compacted: a relist");
    }

    #[test]
    fn an_overdue_list_counts_although_it_never_ends() {
        let (cache, since) = (pods(), Instant::now() - Duration::from_millis(1));
        cache.set_state(State::Listing { since });
        cache.stop();
        let measured = &cache.cluster.record().measured;
        assert_eq!((measured.unfinished, measured.latencies.len()), (1, 1));
    }
}
