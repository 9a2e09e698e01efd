//! Shard requests that run as background tasks: watch history and hashes.

use std::rc::Rc;

use bytes::Bytes;

use crate::env::Env;
use crate::error::Error;
use crate::event::{Event, KeyValue, Previous};
use crate::ids::Revision;
use crate::limits::STEP_KEYS;
use crate::mvcc::hash::{HashParams, HashWalk};
use crate::mvcc::pages::Pinned;
use crate::mvcc::read::Step;
use crate::mvcc::{PageId, Version};
use crate::node::message::{
    Answer, CompactShard, DefragmentShard, HashShard, HashShare, History, PastEvents, ReadDump,
    Rejoin, ReleaseCheckpoint, Reply, RewindDump, ShardRequest, WriteBarrier,
};
use crate::node::shard::Shard;
use crate::node::shard::read;
use crate::node::store::{Store, pair};

impl<E: Env> Shard<E> {
    /// Handles the requests that [`Shard::submit`] cannot complete synchronously.
    ///
    /// # Errors
    /// Depends on the request.
    pub(crate) async fn slow(self: &Rc<Self>, request: ShardRequest) -> Result<Answer, Error> {
        Ok(match request {
            ShardRequest::History(wanted) => self.history(&wanted).await?.erase(),
            ShardRequest::HashShare(HashShard { at, keep_any }) => {
                Box::new(self.hash(at, keep_any).await?).erase()
            }
            ShardRequest::Digest(ask) => self.digest(ask).await?.erase(),
            ShardRequest::Scrub(scrub) => self.scrub(scrub.0).await?.erase(),
            ShardRequest::GatherDump(gather) => self.gather_dump(gather).await?.erase(),
            ShardRequest::RewindDump(RewindDump(id)) => self.rewind_dump(id)?.erase(),
            ShardRequest::ReadDump(ReadDump { id, values }) => {
                Box::new(self.read_dump(id, values).await?).erase()
            }
            ShardRequest::Compact(CompactShard { revision, wait }) => {
                self.compact(revision, wait).await?.erase()
            }
            ShardRequest::Defragment(DefragmentShard) => self.defragment().await?.erase(),
            ShardRequest::WriteCheckpoint(write) => {
                let part = self
                    .checkpoint(write.generation, write.settled, write.epoch)
                    .await?;
                Box::new(part).erase()
            }
            ShardRequest::ReleaseCheckpoint(ReleaseCheckpoint(generation)) => {
                self.release(generation).await?;
                self.log_need().erase()
            }
            ShardRequest::TakeLead(lead) => self.take_lead(lead).await?.erase(),
            ShardRequest::SetGroupMembers(set) => self.set_group_members(set).await?.erase(),
            ShardRequest::WriteBarrier(WriteBarrier) => self.write_barrier().await?.erase(),
            ShardRequest::Rejoin(Rejoin(barrier)) => {
                let group = self.group().ok_or(Error::Stopped)?;
                group.rejoin(barrier).await;
                ().erase()
            }
            other => {
                let what = format!("not a background request: {other:?}");
                return Err(Error::Internal(what));
            }
        })
    }

    /// Reads historical events in whole revisions, stopping after the revision that reaches a limit
    /// in `wanted`.
    async fn history(&self, wanted: &History) -> Result<PastEvents, Error> {
        let mut past = HistoryBuffer::default();
        let mut from = Revision::new(wanted.from, 0);
        // Pin a step's pages until it completes, so that a retry cannot evict those loaded earlier.
        let mut held = Vec::new();
        loop {
            let mut missing = Vec::new();
            let before = past.mark();
            let next = {
                let store = self.store.borrow();
                if store.index.compacted() > wanted.from {
                    return Err(Error::Compacted);
                }
                let (range, through, step) = (&wanted.range, wanted.through, 4 * STEP_KEYS);
                store
                    .index
                    .changes_in(range, from, through, step, |key, version| {
                        if past.end.is_none() && wanted.range.contains(key) {
                            past.add(&store, wanted, key, version, &mut missing);
                        }
                    })
            };
            if !missing.is_empty() {
                past.back_to(before);
                held.extend(self.load(&missing).await?);
                continue;
            }
            held.clear();
            if let Some(end) = past.end {
                return Ok(past.through(end - 1));
            }
            let Some(next) = next else {
                return Ok(past.through(wanted.through));
            };
            if past.is_full(wanted) && next.main > wanted.from {
                let is_whole = |event: &Event| event.revision.main < next.main;
                past.events.retain(is_whole);
                return Ok(past.through(next.main - 1));
            }
            from = next;
            self.context.steps.next::<E>().await;
        }
    }

    /// Collects this shard's records for the hash at revision `at`.
    async fn hash(&self, at: i64, keep_any: bool) -> Result<HashShare, Error> {
        let compacted = self.store.borrow().index.compacted();
        let ask = HashParams {
            rev: at,
            compacted,
            keep_any,
        };
        let mut walk = HashWalk::new(ask);
        let mut held = Vec::new();
        loop {
            let mut missing = Vec::new();
            let step = {
                let store = self.store.borrow();
                let view = store.pages.view();
                let mut fetch = |slot: &_| view.peek(slot);
                walk.step(&store.index, STEP_KEYS, &mut fetch, &mut missing)?
            };
            match step {
                Step::Done => {
                    let records = walk.finish();
                    return Ok(HashShare { records, compacted });
                }
                Step::More => {
                    held.clear();
                    self.context.steps.next::<E>().await;
                }
                Step::Missing => held.extend(self.load(&missing).await?),
            }
        }
    }

    /// See [`read::load`].
    pub(crate) async fn load(&self, missing: &[PageId]) -> Result<Option<Pinned>, Error> {
        let pages = self.store.borrow().pages.clone();
        read::load(&pages, missing).await
    }
}

/// Accumulates historical events.
#[derive(Default)]
struct HistoryBuffer {
    events: Vec<Event>,
    /// Total size of keys and values.
    bytes: usize,
    /// Number of revisions with events.
    revisions: usize,
    /// The first revision omitted because a limit was reached.
    end: Option<i64>,
}

impl HistoryBuffer {
    fn through(self, through: i64) -> PastEvents {
        PastEvents {
            events: self.events,
            through,
        }
    }

    fn mark(&self) -> (usize, usize, usize) {
        (self.events.len(), self.bytes, self.revisions)
    }

    /// Rolls back to a `mark`.
    fn back_to(&mut self, (events, bytes, revisions): (usize, usize, usize)) {
        self.events.truncate(events);
        (self.bytes, self.revisions) = (bytes, revisions);
        self.end = None;
    }

    fn is_full(&self, wanted: &History) -> bool {
        self.revisions >= wanted.revisions_max || self.bytes >= wanted.bytes_max
    }

    /// Adds an event, unless a limit has been reached and it would start a new revision.
    fn add<D: crate::env::Disk>(
        &mut self,
        store: &Store<D>,
        wanted: &History,
        key: &[u8],
        version: &Version,
        missing: &mut Vec<PageId>,
    ) {
        let main = version.revision.main;
        let last = self.events.last().map(|last| last.revision.main);
        if last != Some(main) {
            if last.is_some() && self.is_full(wanted) {
                self.end = Some(main);
                return;
            }
            self.revisions += 1;
        }
        let (event, bytes) = past_event(store, key, version, wanted, missing);
        self.bytes += bytes;
        self.events.push(event);
    }
}

/// Builds an event. Also returns the size of its key and values, including values not yet loaded.
fn past_event<D: crate::env::Disk>(
    store: &Store<D>,
    key: &[u8],
    version: &Version,
    wanted: &History,
    missing: &mut Vec<PageId>,
) -> (Event, usize) {
    let key = Bytes::copy_from_slice(key);
    let main = version.revision.main;
    let delete = version.is_delete();
    let is_bare = if delete {
        wanted.no_delete
    } else {
        wanted.no_put
    };
    let mut bytes = key.len() + usize::from(!is_bare) * version.value_len();
    let prev = if version.create_revision == main {
        Previous::Absent
    } else if !wanted.previous || is_bare {
        Previous::Unknown
    } else {
        match store.index.previous(&key, main) {
            Some(before) => {
                bytes += before.value_len();
                let value = store.value(before, missing);
                Previous::Known(pair(key.clone(), before, value).into())
            }
            None => Previous::Absent,
        }
    };
    let kv = if delete || is_bare {
        KeyValue {
            key,
            mod_revision: main,
            ..KeyValue::default()
        }
    } else {
        let value = store.value(version, missing);
        pair(key, version, value)
    };
    let event = Event {
        revision: version.revision,
        kv,
        delete,
        prev,
    };
    (event, bytes)
}
