//! The apiserver's per-resource watch cache: a list followed by a watch from its revision. It
//! stores only a key hash, revision and checksum per object. That is enough to compare it with a
//! fresh list and cheap enough for a million objects.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, DefaultHasher, Hasher};
use std::rc::Rc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proto::{etcdserverpb as pb, mvccpb};
use tokio::sync::Notify;

use super::api::{self, LazyChannel};
use super::model::Resource;
use super::record::{Kind, Record};
use crate::client::calls::prefix_end;
use crate::client::{Status, Stream};

const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Cap on the capacity reserved from the server's reported count. Reserving avoids rehashing during
/// a list, which would stall other calls.
const RESERVE_MAX: i64 = 8 << 20;

/// An object's mod revision and value checksum.
pub type Seen = (i64, u32);

/// Cached objects by key hash.
pub type Objects = HashMap<u64, Seen, BuildHasherDefault<IdentityHasher>>;

#[derive(Default)]
pub struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        self.0 = hash(bytes);
    }

    fn write_u64(&mut self, hash: u64) {
        self.0 = hash;
    }
}

/// An apiserver's counters, summed over all caches and restarts.
#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub struct Counts {
    /// Events that were out of order or did not match the cached previous revision.
    pub gaps: u64,
    /// Times a broken watch was resumed.
    pub resumes: u64,
    pub events: u64,
    /// Completed lists, including the initial ones.
    pub lists: u64,
    /// Compactions performed by this apiserver.
    pub compactions: u64,
}

pub struct Cache {
    pub resource: Resource,
    pub objects: RefCell<Objects>,
    /// The cache reflects all changes up to this revision.
    pub revision: Cell<i64>,
    /// When the last list completed. Watch lag is measured from this time at the earliest.
    listed_at: Cell<Option<Instant>>,
    /// Due time of the list in progress, if any.
    wanted: Cell<Option<Instant>>,
    counts: Rc<RefCell<Counts>>,
    is_streaming: Cell<bool>,
    asked: Notify,
    moved: Notify,
}

pub fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

fn seen(kv: &mvccpb::KeyValue) -> Seen {
    (kv.mod_revision, crc32c::crc32c(&kv.value))
}

impl Cache {
    pub fn new(resource: Resource, is_streaming: bool, counts: &Rc<RefCell<Counts>>) -> Rc<Cache> {
        Rc::new(Cache {
            resource,
            objects: RefCell::default(),
            revision: Cell::default(),
            listed_at: Cell::default(),
            wanted: Cell::default(),
            counts: counts.clone(),
            is_streaming: Cell::new(is_streaming),
            asked: Notify::new(),
            moved: Notify::new(),
        })
    }

    /// Lists and watches forever. The first list's latency is measured from `due`.
    pub async fn run(self: Rc<Cache>, line: Rc<LazyChannel>, record: Rc<Record>, due: Instant) {
        let mut due = due;
        loop {
            self.wanted.set(Some(due));
            while let Err(status) = self.list(&line, &record, due).await {
                record.failed(&status);
                tokio::time::sleep(RETRY_DELAY).await;
            }
            self.moved.notify_waiters();
            // Keep resuming the watch. Relist only if its revision has been compacted.
            let mut is_first = true;
            while let Err(status) = self.follow(&line, &record, &mut is_first).await {
                record.failed(&status);
                tokio::time::sleep(RETRY_DELAY).await;
            }
            due = Instant::now();
        }
    }

    async fn list(&self, line: &LazyChannel, record: &Record, due: Instant) -> Result<(), Status> {
        let listed = list(line, self.resource, &self.is_streaming).await;
        record.called();
        let (objects, revision) = listed?;
        record.took(Kind::List, self.resource, due);
        self.wanted.set(None);
        if record.is_on() {
            record.measured.borrow_mut().listed += objects.len() as u64;
        }
        self.counts.borrow_mut().lists += 1;
        self.fill(objects, revision);
        Ok(())
    }

    /// Replaces the contents with a list at `revision`.
    pub fn fill(&self, objects: Objects, revision: i64) {
        self.objects.replace(objects);
        self.revision.set(revision);
        self.listed_at.set(Some(Instant::now()));
    }

    /// Watches from the cache's revision. Returns `Ok` if that was compacted and a relist is
    /// needed.
    async fn follow(
        &self,
        line: &LazyChannel,
        record: &Record,
        is_first: &mut bool,
    ) -> Result<(), Status> {
        let channel = line.channel().await?;
        let prefix = self.resource.prefix();
        let mut stream = channel.watch(api::watch(prefix, self.revision.get()))?;
        loop {
            let response = self.next(&mut stream).await?;
            if response.created {
                if !std::mem::take(is_first) {
                    self.counts.borrow_mut().resumes += 1;
                }
                continue;
            }
            if response.canceled {
                if response.compact_revision > 0 {
                    return Ok(());
                }
                return Err(Status::new(Status::CANCELLED, response.cancel_reason));
            }
            self.take(response, record);
            self.moved.notify_waiters();
        }
    }

    /// Waits for the next response, sending any progress requests in the meantime.
    async fn next(
        &self,
        stream: &mut Stream<pb::WatchResponse>,
    ) -> Result<pb::WatchResponse, Status> {
        loop {
            tokio::select! {
                biased;
                response = stream.next() => {
                    let ended = || Status::unavailable("the watch ended");
                    return response?.ok_or_else(ended);
                }
                () = self.asked.notified() => stream.send(&api::progress())?,
            }
        }
    }

    fn take(&self, response: pb::WatchResponse, record: &Record) {
        if response.events.is_empty() {
            let revision = api::revision(response.header.as_ref());
            self.revision.set(revision.max(self.revision.get()));
            return;
        }
        let mut objects = self.objects.borrow_mut();
        for event in response.events {
            let is_delete = event.r#type == mvccpb::event::EventType::Delete as i32;
            let Some(kv) = event.kv else { continue };
            let at = kv.mod_revision;
            let key = hash(&kv.key);
            let had = objects.get(&key).map(|(revision, _)| *revision);
            let previous = event.prev_kv.map(|previous| previous.mod_revision);
            if had != previous || at < self.revision.get() {
                self.counts.borrow_mut().gaps += 1;
            }
            if is_delete {
                objects.remove(&key);
            } else {
                objects.insert(key, seen(&kv));
            }
            self.revision.set(at.max(self.revision.get()));
            self.counts.borrow_mut().events += 1;
            record.seen(self.resource, at, self.listed_at.get());
        }
    }

    pub fn is_listed(&self) -> bool {
        self.listed_at.get().is_some()
    }

    /// Whether no list is in progress and the cache has seen every acknowledged write.
    pub fn is_settled(&self, record: &Record) -> bool {
        self.wanted.get().is_none() && self.revision.get() >= record.newest(self.resource)
    }

    /// Records the elapsed time of an unfinished list that has exceeded `limit`. Otherwise the
    /// report would omit the slowest lists.
    pub fn note_unfinished(&self, record: &Record, limit: Duration) {
        let overdue = |due: &Instant| due.elapsed() > limit;
        if let Some(due) = self.wanted.get().filter(overdue) {
            record.took(Kind::List, self.resource, due);
            record.bump(|measured| &mut measured.unfinished);
        }
    }

    pub fn ask(&self) {
        self.asked.notify_one();
    }

    /// Waits until the cache reaches revision `wanted`, requesting progress after each idle 100 ms.
    pub async fn reaches(&self, wanted: i64) {
        loop {
            let moved = self.moved.notified();
            if self.is_listed() && self.revision.get() >= wanted {
                return;
            }
            if tokio::time::timeout(RETRY_DELAY, moved).await.is_err() {
                self.ask();
            }
        }
    }

    pub async fn listed(&self) {
        loop {
            let moved = self.moved.notified();
            if self.is_listed() {
                return;
            }
            moved.await;
        }
    }
}

type Listed = (Objects, i64);

/// Lists a resource at a single revision. Streams if enabled and supported, otherwise paginates.
pub async fn list(
    line: &LazyChannel,
    resource: Resource,
    is_streaming: &Cell<bool>,
) -> Result<Listed, Status> {
    if is_streaming.get() {
        match stream(line, resource).await {
            Err(status) if status.code == Status::UNIMPLEMENTED => is_streaming.set(false),
            listed => return listed,
        }
    }
    loop {
        match pages(line, resource).await {
            // The revision was compacted between two pages, so start over.
            Err(status) if status.code == Status::OUT_OF_RANGE => {}
            listed => return listed,
        }
    }
}

fn keep(objects: &mut Objects, kvs: &[mvccpb::KeyValue]) {
    objects.extend(kvs.iter().map(|kv| (hash(&kv.key), seen(kv))));
}

async fn pages(line: &LazyChannel, resource: Resource) -> Result<Listed, Status> {
    let prefix = resource.prefix();
    let (mut objects, mut pinned) = (Objects::default(), 0);
    let mut key = Bytes::from_static(prefix.as_bytes());
    loop {
        let page = api::page(line, prefix, key, pinned).await?;
        if pinned == 0 {
            pinned = api::revision(page.header.as_ref());
            objects.reserve(page.count.clamp(0, RESERVE_MAX) as usize);
        }
        keep(&mut objects, &page.kvs);
        let left = page.count > i64::try_from(page.kvs.len()).unwrap_or(i64::MAX);
        match page.kvs.last() {
            Some(last) if left => key = [last.key.as_ref(), b"\0"].concat().into(),
            _ => return Ok((objects, pinned)),
        }
    }
}

async fn stream(line: &LazyChannel, resource: Resource) -> Result<Listed, Status> {
    let prefix = resource.prefix();
    let request = pb::RangeRequest {
        key: Bytes::from_static(prefix.as_bytes()),
        range_end: prefix_end(prefix),
        ..Default::default()
    };
    line.call(async |channel| {
        let mut parts = channel.range_stream(&request)?;
        let (mut objects, mut revision) = (Objects::default(), 0);
        while let Some(part) = parts.next().await? {
            let Some(part) = part.range_response else {
                continue;
            };
            keep(&mut objects, &part.kvs);
            revision = api::revision(part.header.as_ref()).max(revision);
        }
        Ok((objects, revision))
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_list_counts_after_timeout() {
        let record = Record::new();
        record.measure(true);
        let cache = Cache::new(Resource::Pods, false, &Rc::default());
        let limit = Duration::from_secs(30);
        cache.note_unfinished(&record, limit);
        cache.wanted.set(Some(Instant::now()));
        cache.note_unfinished(&record, limit);
        assert!(!cache.is_settled(&record) && record.measured.borrow().latencies.is_empty());
        let long_ago = Instant::now().checked_sub(limit + Duration::from_secs(1));
        cache.wanted.set(long_ago);
        cache.note_unfinished(&record, limit);
        let measured = record.take();
        let lists = &measured.latencies[&(Kind::List, Resource::Pods)];
        assert!(lists.len() == 1 && lists.max() > 30_000_000_000);
        assert_eq!(measured.unfinished, 1);
    }
}
