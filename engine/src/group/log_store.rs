//! Stores one group's log in a WAL lane shared with other groups. New entries stay in memory until
//! they are applied, and a bounded cache of them after that. Others are read back from the disk.

use std::cell::{Cell, OnceCell, RefCell};
use std::future::pending;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;

use super::codec;
use super::entries::{Entries, Found};
use super::lane_access::{Frame, LaneAccess, OnPlaced, Place};
use super::raft::Ballot;
use super::recovered::GroupLog;
use super::types::{Entry, LogId, Members, Payload, Vote};
use crate::env::raft_runtime::Instant;
use crate::env::signal::Signal;
use crate::format::rope::Rope;
use crate::group::raft::NOBODY;
use crate::ids::GroupId;
use crate::wal::{Done, FrameHead, FrameReader, Lsn, WalError};

/// The log store of one group. Clones share it.
#[derive(Clone)]
pub struct LogStore(Rc<Shared>);

struct Shared {
    group: GroupId,
    lane: Rc<dyn LaneAccess>,
    reader: FrameReader,
    entries: Rc<RefCell<Entries>>,
    on_placed: OnPlaced,
    vote: RefCell<StoredVote>,
    applied: Cell<Option<LogId>>,
    /// The calls of [`LogStore::extend`] that wait for the disk.
    writing: Cell<usize>,
    /// The last entry that openraft has found committed.
    decided: Cell<Option<LogId>>,
    on_decided: OnceCell<Box<dyn Fn(LogId)>>,
    on_vote: OnceCell<Box<dyn Fn(Vote)>>,
    /// The first entry that openraft's state machine may not read yet.
    held_from: Cell<Option<u64>>,
    released: Signal,
    has_moved: bool,
    changed: Signal,
    advanced: Signal,
    fail: Box<dyn Fn(WalError)>,
}

#[derive(Default)]
struct StoredVote {
    ballot: Option<Ballot>,
    is_being_written: bool,
    /// How long the last one took to become durable.
    took: Duration,
}

impl LogStore {
    /// Continues the recovered log `found` in `lane`. The checkpoint covers the entries up to
    /// `covered`, and has `members`. `fail` is called if the lane cannot be written or read.
    pub fn new(
        group: GroupId,
        (lane, reader): (Rc<dyn LaneAccess>, FrameReader),
        found: GroupLog,
        (covered, members): (Option<LogId>, Option<Arc<Members>>),
        fail: impl Fn(WalError) + 'static,
    ) -> Self {
        // A copied checkpoint may be from a later term than the vote.
        let term = found.term();
        let vote = found.vote.filter(|vote| vote.term == term);
        let vote = vote.or((term > 0).then_some(Vote {
            term,
            member: NOBODY,
        }));
        let unlogged = found.purged.filter(|at| Some(*at) > found.purge_logged);
        let has_moved = found.lanes.iter().any(|id| *id != lane.id());
        let needs_reset = found.needs_reset;
        let entries = Entries::new(found, covered, members);
        let entries = Rc::new(RefCell::new(entries));
        let store = Self(Rc::new(Shared {
            group,
            has_moved,
            reader,
            lane,
            entries: entries.clone(),
            on_placed: Rc::new(move |head, (lsn, at)| entries.borrow_mut().placed(head, lsn, at)),
            vote: RefCell::new(StoredVote {
                ballot: vote.map(|vote| Ballot::new(vote.term, vote.member)),
                ..StoredVote::default()
            }),
            applied: Cell::new(covered),
            writing: Cell::new(0),
            decided: Cell::default(),
            on_decided: OnceCell::new(),
            on_vote: OnceCell::new(),
            held_from: Cell::default(),
            released: Signal::default(),
            changed: Signal::default(),
            advanced: Signal::default(),
            fail: Box::new(fail),
        }));
        // The next checkpoint will not say where this log begins, so the log must.
        if let Some(last) = unlogged {
            if needs_reset {
                store.truncate_after(None);
            }
            store.purge(last);
        }
        store
    }

    /// Signaled when the vote or the membership changes.
    pub fn changed(&self) -> &Signal {
        &self.0.changed
    }

    /// Signaled when entries become durable, committed or applied.
    pub fn advanced(&self) -> &Signal {
        &self.0.advanced
    }

    pub(super) fn entries(&self) -> std::cell::Ref<'_, Entries> {
        self.0.entries.borrow()
    }

    /// The last entry, which may be a purged one.
    pub fn last(&self) -> Option<LogId> {
        self.entries().last()
    }

    pub fn purged(&self) -> Option<LogId> {
        self.entries().purged()
    }

    /// The entry at `index`, if it is in memory.
    pub fn cached(&self, index: u64) -> Option<Entry> {
        self.entries().cached(index)
    }

    /// Total size of the entries in memory.
    #[cfg(any(test, feature = "testing"))]
    pub fn cached_bytes(&self) -> usize {
        self.entries().cached_bytes()
    }

    /// The last entry that the shard has applied.
    pub fn applied(&self) -> Option<LogId> {
        self.0.applied.get()
    }

    pub(super) fn applied_len(&self) -> u64 {
        LogId::len(self.applied())
    }

    /// Allows the entries through `last` to leave a cache of more than `cache_bytes`.
    pub fn set_applied(&self, last: LogId, cache_bytes: usize) {
        let before = self.0.applied.replace(Some(last));
        assert!(before < Some(last), "entries are applied in order");
        self.shrink_cache(cache_bytes);
    }

    pub(super) fn shrink_cache(&self, bytes: usize) {
        if let Some(last) = self.applied() {
            self.0.entries.borrow_mut().evict_through(last.index, bytes);
        }
    }

    /// Leaves the durable entries to the disk, except for the next to apply.
    pub(super) fn evict_unapplied(&self) {
        self.0.entries.borrow_mut().evict_after(self.applied_len());
    }

    /// Caches the first `bytes` of the unapplied entries in `range`.
    pub(super) async fn load(&self, range: Range<u64>, bytes: usize) {
        for entry in self.read(range, bytes).await {
            self.0.entries.borrow_mut().restore(entry);
        }
    }

    /// Has `then` called with each commit that openraft finds.
    pub(super) fn on_decided(&self, then: impl Fn(LogId) + 'static) {
        self.0.on_decided.get_or_init(|| Box::new(then));
    }

    pub(super) fn decide(&self, last: LogId) {
        self.0.decided.set(Some(last));
        self.0.on_decided.get().inspect(|then| then(last));
    }

    pub(super) fn decided(&self) -> Option<LogId> {
        self.0.decided.get()
    }

    /// Keeps openraft's state machine from the entries at `index` and later, until released.
    pub(super) fn hold_machine(&self, index: u64) {
        self.0.held_from.update(|from| from.or(Some(index)));
    }

    pub(super) fn release_machine(&self) {
        self.0.held_from.set(None);
        self.0.released.notify();
    }

    pub(super) async fn wait_released(&self, index: u64) {
        let is_free = || self.0.held_from.get().is_none_or(|from| index < from);
        self.0.released.until(|| is_free().then_some(())).await;
    }

    /// The oldest LSN that this group still needs, given the lane's `next`. `None` while it has
    /// entries from an earlier era, whose segments this lane does not track.
    pub fn oldest_needed(&self, next: Lsn) -> Option<Lsn> {
        self.entries().oldest_needed(next)
    }

    /// The last unpurged entry that was recovered at startup, or logged since then below `lsn`.
    pub fn last_before(&self, lsn: Lsn) -> Option<LogId> {
        self.entries().last_before(lsn)
    }

    /// Whether another lane held frames of this group at startup.
    pub fn has_moved(&self) -> bool {
        self.0.has_moved
    }

    /// Whether no frame is queued for space in the lane.
    pub(super) fn has_room(&self) -> bool {
        self.0.lane.has_room()
    }

    /// The latest vote, which may not be durable yet.
    pub fn ballot(&self) -> Option<Ballot> {
        self.0.vote.borrow().ballot
    }

    /// Whether entries wait for the disk, even if a checkpoint has purged them meanwhile.
    pub(super) fn is_writing(&self) -> bool {
        self.0.writing.get() > 0
    }

    pub(super) fn is_voting(&self) -> bool {
        self.0.vote.borrow().is_being_written
    }

    pub(super) fn vote_time(&self) -> Duration {
        self.0.vote.borrow().took
    }

    /// Waits until the vote is durable.
    pub(super) async fn wait_voted(&self) {
        let has_voted = || (!self.is_voting()).then_some(());
        self.0.changed.until(has_voted).await;
    }

    /// Waits until the vote, and the entries that the log holds now, are durable.
    pub(super) async fn wait_stored(&self) {
        let len = LogId::len(self.last());
        self.wait_voted().await;
        let kept = || len.min(LogId::len(self.last()));
        let is_durable = || (self.entries().durable_len() >= kept()).then_some(());
        self.0.advanced.until(is_durable).await;
    }

    /// Calls `then` with the current vote, and with each later one before it is written.
    pub(super) fn on_vote(&self, then: impl Fn(Vote) + 'static) {
        self.ballot().inspect(|ballot| then(ballot.leader_id));
        self.0.on_vote.get_or_init(|| Box::new(then));
    }

    /// Records the vote, and resolves when it and all earlier frames are durable.
    pub(super) async fn vote(&self, ballot: Ballot) {
        // Record it before it is durable, so that `hard_state` never lags behind the frames.
        let before = self.0.vote.borrow_mut().ballot.replace(ballot);
        self.0.on_vote.get().inspect(|then| then(ballot.leader_id));
        self.0.changed.notify();
        // Who won a term need not survive a restart: the vote in it rules out a second one.
        let vote = ballot.leader_id;
        if ballot.committed && before.is_some_and(|before| before.leader_id.term == vote.term) {
            return;
        }
        self.0.vote.borrow_mut().is_being_written = true;
        let (head, payload) = codec::vote_frame(self.0.group, vote);
        let ((sender, durable), began) = (oneshot::channel(), Instant::current());
        let done = self.when_durable(move |_| _ = sender.send(()));
        self.put(head, Bytes::copy_from_slice(&payload), Some(done));
        if durable.await.is_err() {
            pending::<()>().await;
        }
        self.0.vote.borrow_mut().is_being_written = false;
        self.0.vote.borrow_mut().took = began.elapsed();
        self.0.changed.notify();
    }

    /// Moves on to `term` without a vote, if it is a later one. An entry of it must follow, from
    /// which a restart learns the term.
    pub(super) fn enter_term(&self, term: u64) {
        if self.ballot().map_or(0, |ballot| ballot.leader_id.term) < term {
            self.0.vote.borrow_mut().ballot = Some(Ballot::new(term, NOBODY));
        }
    }

    /// Forgets who won the current term, as a restart does.
    pub(super) fn forget_leader(&self) {
        if let Some(ballot) = &mut self.0.vote.borrow_mut().ballot {
            ballot.committed = false;
        }
        self.0.changed.notify();
    }

    /// Frames that restate the vote and the purge point, so that older ones can be released. They
    /// may be written out of turn: on replay, the later vote and purge point win.
    pub fn hard_state(&self) -> Vec<(FrameHead, Bytes)> {
        let group = self.0.group;
        let vote = self.ballot().map(|ballot| {
            let (head, payload) = codec::vote_frame(group, ballot.leader_id);
            (head, Bytes::copy_from_slice(&payload))
        });
        let purged = self
            .purged()
            .map(|at| codec::head(group, codec::PURGED, at));
        let purged = purged.map(|head| (head, Bytes::new()));
        vote.into_iter().chain(purged).collect()
    }

    fn when_durable(&self, then: impl FnOnce(&Shared) + 'static) -> Done {
        // The lane keeps the callback, and this store keeps the lane.
        let shared = Rc::downgrade(&self.0);
        Box::new(move |written| match (shared.upgrade(), written) {
            (Some(shared), Ok(())) => then(&shared),
            (Some(shared), Err(error)) => (shared.fail)(error),
            (None, _) => {}
        })
    }

    /// Appends a frame after all earlier ones of the group. Returns its place, unless that is not
    /// known yet or the lane has failed.
    fn put(&self, head: FrameHead, payload: impl Into<Rope>, done: Option<Done>) -> Option<Place> {
        let frame = Frame {
            head,
            payload: payload.into(),
            done,
        };
        let placed = self.0.lane.put(frame, &self.0.on_placed);
        placed.map_err(&self.0.fail).ok().flatten()
    }

    /// Appends entries that follow the last one. `then` is called when they are durable.
    pub(super) fn extend(
        &self,
        entries: impl IntoIterator<Item = Entry>,
        then: impl FnOnce() + 'static,
    ) {
        let (mut entries, mut then) = (entries.into_iter().peekable(), Some(then));
        while let Some(entry) = entries.next() {
            let id = entry.id;
            let done = then.take_if(|_| entries.peek().is_none()).map(|then| {
                self.0.writing.update(|count| count + 1);
                self.when_durable(move |shared| {
                    shared.writing.update(|count| count - 1);
                    shared.entries.borrow_mut().flushed(id);
                    shared.advanced.notify();
                    then();
                })
            });
            let (head, payload) = codec::entry_frame(self.0.group, &entry);
            if entry.members().is_some() {
                self.0.changed.notify();
            }
            let bytes = payload.len();
            let place = self.put(head, payload, done);
            self.0.entries.borrow_mut().push(entry, bytes, place);
        }
        then.into_iter().for_each(|then| then());
    }

    /// Drops all entries after `last`, or every entry if it is `None`.
    pub(super) fn truncate_after(&self, last: Option<LogId>) {
        self.put(codec::truncation(self.0.group, last), Bytes::new(), None);
        self.0.entries.borrow_mut().truncate_after(last);
        self.0.changed.notify();
    }

    /// Drops the entries up to and including `last`. A durable checkpoint must cover them.
    pub(super) fn purge(&self, last: LogId) {
        let head = codec::head(self.0.group, codec::PURGED, last);
        self.put(head, Bytes::new(), None);
        self.0.entries.borrow_mut().purge(last);
    }

    /// Reads entries in `range` until they have `bytes`, those on the disk all at once. The result
    /// is contiguous, but may lack a prefix that was purged before or during the call.
    pub(super) async fn read(&self, range: Range<u64>, bytes: usize) -> Vec<Entry> {
        // A follower that keeps up needs just the newest one.
        if range.end.checked_sub(range.start) == Some(1)
            && let Some(entry) = self.cached(range.start)
        {
            return vec![entry];
        }
        loop {
            let found = self.entries().look_up(&range, bytes);
            let in_lane = found.iter().filter_map(|found| match found {
                Found::Cached(_) => None,
                Found::InLane(id, place) => Some((*id, *place)),
            });
            let (ids, places): (Vec<_>, Vec<_>) = in_lane.unzip();
            let read = match places.is_empty() {
                true => Ok(Vec::new()),
                false => self.0.reader.read(places).await,
            };
            match read {
                Ok(payloads) => return join(found, payloads),
                // It was purged meanwhile, and its segment recycled.
                Err(_)
                    if ids
                        .iter()
                        .any(|id| self.entries().id_at(id.index) != Some(*id)) => {}
                Err(error) => {
                    (self.0.fail)(error);
                    pending::<()>().await;
                }
            }
        }
    }
}

fn join(found: Vec<Found>, payloads: Vec<Bytes>) -> Vec<Entry> {
    let mut payloads = payloads.into_iter().map(|it| Payload::Batch(it.into()));
    let entry = |found| match found {
        Found::Cached(entry) => entry,
        Found::InLane(id, _) => Entry {
            id,
            payload: payloads.next().expect("each was read"),
        },
    };
    found.into_iter().map(entry).collect()
}
