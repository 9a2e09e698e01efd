//! Stages a leader's writes on one shard: in the index, where later writes see them, and in the
//! head, from which they are proposed.
//!
//! The parts of a large revision are staged over several turns, from a backlog. Until that is
//! empty, no write is evaluated on this shard. Reads go on, since they see only settled revisions.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use bytes::Bytes;
use futures::channel::oneshot;

use crate::env::signal::Signal;
use crate::env::turn;
use crate::error::{Error, Limit};
use crate::event::KeyValue;
use crate::format::effects::{Change, Meta, Put};
use crate::ids::{ShardId, WriteId};
use crate::limits::PAGE_BYTES;
use crate::mvcc::Version;
use crate::mvcc::pages::Access;
use crate::mvcc::read::fields;
use crate::node::cores::context::counts;
use crate::node::cores::shared::watchers::Interest;
use crate::node::cores::shared::writes::SentPart;
use crate::node::shard::attempt::{Miss, Swap};
use crate::node::shard::data::ShardData;
use crate::node::shard::evaluate::{HEAD, conclude_pairs};
use crate::node::shard::head::Head;
use crate::node::shard::store::{Buffer, Wanted, pair};
use crate::node::shard::{admission, head, put};
use crate::request::txn::range_reply::PENDING;
use crate::request::{PutReply, PutRequest};
use crate::watch::{EventBatch, Part};

/// A part with no more changes is staged at once even if the time slice is used up.
const FEW_CHANGES: usize = 64;

pub(crate) struct Writer {
    data: Rc<ShardData>,
    head: Rc<RefCell<Head>>,
    /// Parts with their revisions, in order. Their new keys are listed in the directories.
    backlog: RefCell<VecDeque<(i64, SentPart)>>,
    /// Signaled when that gains its first part, or loses its last.
    backlog_changed: Signal,
}

impl Writer {
    pub(super) fn new(data: &Rc<ShardData>, head: &Rc<RefCell<Head>>) -> Self {
        Self {
            data: data.clone(),
            head: head.clone(),
            backlog: RefCell::default(),
            backlog_changed: Signal::default(),
        }
    }

    /// The last step of an attempt. This is the hot path, so no list of operations is built.
    pub(super) fn put(&self, swap: Swap<'_>) -> Result<PutReply, Miss> {
        let (compare, request) = (swap.compare, swap.put);
        let (put, prev) = {
            let store = self.data.store.borrow();
            let before = store.index.at(&request.key, HEAD);
            let pairs = before.iter().map(|it| fields(&[], it, &[]));
            if compare.is_some_and(|compare| !conclude_pairs(compare, pairs)) {
                return Err(Miss::CompareFails);
            }
            self.plan_put(request, before.as_deref())?
        };
        let revision = self.commit_put(&request.key, put, swap.warrant.id());
        Ok(PutReply { revision, prev })
    }

    /// Stages a put at the next revision, and returns that.
    fn commit_put(&self, key: &Bytes, put: Put, write_id: Option<WriteId>) -> i64 {
        let context = &self.data.context;
        let (parts, creates) = (
            head::parts_of_put(key.len(), put.value.len()),
            put.version == 1,
        );
        if creates {
            self.data.store.borrow_mut().index.list(key);
        }
        let revision = context.order.take(parts);
        let is_earlier = |sent, part: &SentPart| part.shard == self.data.id && sent < revision;
        for (earlier, part) in context.writes.parts.take(context.core, is_earlier) {
            self.stage_part(earlier, part);
        }
        let change = Change {
            sub: 0,
            key: key.clone(),
            put: Some(put),
        };
        if self.has_backlog() {
            self.stage_part(
                revision,
                SentPart {
                    shard: self.data.id,
                    part: 0,
                    parts,
                    changes: vec![change],
                    entries: Vec::new(),
                    write_id,
                },
            );
        } else {
            self.stage(revision, (0, parts), write_id, &mut [change]);
        }
        if creates {
            self.data.store.borrow_mut().index.unlist(key);
        }
        revision
    }

    /// Checks a put. Returns the key's next state, and its last one if that is asked for.
    fn plan_put(
        &self,
        request: &PutRequest,
        before: Option<&Version>,
    ) -> Result<(Put, Option<KeyValue>), Miss> {
        let context = &self.data.context;
        let store = self.data.store.borrow();
        let lease_exists = store.admit_lease(request.lease, self.data.id);
        let reads_value = put::reads_value(request);
        let is_watched = context.watchers.interest_of_any() == Interest::Previous;
        let value = match before {
            Some(version) if lease_exists && (reads_value || is_watched) => {
                store.value(version, Access::Once).map_err(Miss::Page)?
            }
            _ => Bytes::new(),
        };
        let read_bytes = if reads_value { value.len() } else { 0 };
        // Only a pair that is returned needs its key.
        let before = before.map(|version| pair(Bytes::new(), version, value));
        let next = put::next_state(request, lease_exists, before.as_ref())?;
        admission::admit_put(&self.data, &request.key, &next)?;
        if read_bytes > PAGE_BYTES && read_bytes as u64 > context.memory.room() {
            return Err(Error::from(context.memory.refuse(Limit::Memory)).into());
        }
        let prev = before.filter(|_| request.prev_kv).map(|kv| KeyValue {
            key: request.key.clone(),
            ..kv
        });
        Ok((next, prev))
    }

    /// Stages a part now or from the backlog.
    pub fn stage_part(&self, revision: i64, sent: SentPart) {
        if !self.has_backlog() {
            if sent.entries.is_empty() && (sent.changes.len() <= FEW_CHANGES || !turn::is_over()) {
                return self.stage_now(revision, sent);
            }
            self.backlog_changed.notify();
        }
        let index = &mut self.data.store.borrow_mut().index;
        sent.created().for_each(|key| index.list(key));
        self.backlog.borrow_mut().push_back((revision, sent));
    }

    pub fn has_backlog(&self) -> bool {
        !self.backlog.borrow().is_empty()
    }

    /// Waits until there is no backlog.
    pub async fn caught_up(&self) {
        self.backlog_changed
            .until(|| (!self.has_backlog()).then_some(()))
            .await;
    }

    /// The shard's task for the backlog.
    pub(super) async fn stage_backlog(self: Rc<Self>) {
        loop {
            self.backlog_changed
                .until(|| self.has_backlog().then_some(()))
                .await;
            self.take_from_backlog(|revision, sent| self.stage_now(revision, sent));
            self.data.context.pace(false).await;
        }
    }

    /// Drops the backlog. Called between epochs.
    pub fn drop_void(&self) {
        while self.has_backlog() {
            self.take_from_backlog(|_, _| ());
        }
    }

    fn take_from_backlog(&self, take: impl FnOnce(i64, SentPart)) {
        let (revision, sent) = self
            .backlog
            .borrow_mut()
            .pop_front()
            .expect("there is a backlog");
        let created = Vec::from_iter(sent.created().cloned());
        take(revision, sent);
        let index = &mut self.data.store.borrow_mut().index;
        created.iter().for_each(|key| index.unlist(key));
        if !self.has_backlog() {
            self.backlog_changed.notify();
        }
    }

    fn stage_now(&self, revision: i64, mut sent: SentPart) {
        if sent.entries.is_empty() {
            let part = (sent.part, sent.parts);
            return self.stage(revision, part, sent.write_id, &mut sent.changes);
        }
        counts::add(
            &self.data.context.counts.multi_part,
            u64::from(sent.part == 0 && sent.parts > 1),
        );
        let deletes = self.data.store.borrow().deletes(&sent.entries);
        let events = add_to_store(&self.data, (revision, sent.parts), &deletes, Buffer::Sparse);
        let events = events.map(Part::from);
        self.head.borrow_mut().deletes(revision, sent, events);
        // Tombstones grow faster than the cache would be asked to give way.
        self.data
            .pages()
            .shrink_cache(self.data.context.clock.now_ns());
    }

    fn stage(
        &self,
        revision: i64,
        (part, parts): (u32, u32),
        write_id: Option<WriteId>,
        changes: &mut [Change],
    ) {
        for put in changes.iter_mut().filter_map(|change| change.put.as_mut()) {
            if put.create_revision == PENDING {
                put.create_revision = revision;
            }
        }

        if part == 0 && parts > 1 {
            counts::add(&self.data.context.counts.multi_part, 1);
        }
        let events = add_to_store(&self.data, (revision, parts), changes, Buffer::Sparse);
        let events = events.map(Part::from);
        self.head
            .borrow_mut()
            .part(revision, (part, parts), write_id, changes, events);
    }

    /// Adds a change without a revision to group 0's next batch.
    pub fn propose_meta(
        &self,
        after: i64,
        meta: Meta,
        write_id: Option<WriteId>,
        done: oneshot::Sender<()>,
    ) {
        assert_eq!(
            self.data.id,
            ShardId(0),
            "only group 0 carries changes without a revision"
        );
        self.head
            .borrow_mut()
            .meta(after, meta, write_id, Some(done));
    }
}

/// Stages the changes of one part, and returns their events if anybody watches.
pub(super) fn add_to_store(
    shard: &ShardData,
    (revision, parts): (i64, u32),
    changes: &[Change],
    buffer: Buffer,
) -> Option<EventBatch> {
    shard.context.counts.changes(changes);
    let (mut store, mut wanted) = (shard.store.borrow_mut(), wanted_events(shard));
    if wanted.is_some() && parts > 1 && !admission::events_fit(&shard.context, parts, changes) {
        shard.context.settler.leave_to_history(revision);
        wanted = None;
    }
    let mut events = Vec::with_capacity(wanted.map_or(0, |_| changes.len()));
    for change in changes {
        let id = store.stage(revision, change, buffer);
        events.extend(wanted.map(|wanted| store.event(revision, change, id, wanted)));
    }
    (!events.is_empty()).then(|| EventBatch::new(events))
}

/// The level of event detail that watchers on any core need.
fn wanted_events(shard: &ShardData) -> Option<Wanted> {
    match shard.context.watchers.interest_of_any() {
        Interest::None => None,
        Interest::Events => Some(Wanted::Event),
        Interest::Previous => Some(Wanted::Previous),
    }
}
