//! The hub's state, and the creation and removal of streams and watchers. Delivery, catch-up and
//! progress have their own modules. Called by the core loop and the server's watch service.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::error::Error;
use crate::keys::KeyRange;
use crate::memory::{Ledger, PagedSlab};
use crate::watch::Settings;
use crate::watch::budget::{self, Budget};
use crate::watch::queue::{BehindQueue, Lag, State, WatcherKey};
use crate::watch::ranges::{RangeSlot, Ranges};
use crate::watch::recent::Recent;
use crate::watch::response::{CreateRequest, Filters, Kind, NO_WATCHER, Response};
use crate::watch::stream::{Position, Stream, StreamId};

/// etcd's text for a watch id that is taken (`mvcc.ErrWatcherDuplicateID`).
const DUPLICATE_ID: &str = "mvcc: duplicate watch ID provided on the WatchStream";
/// etcd's text for a range without keys (`mvcc.ErrEmptyWatcherRange`).
const EMPTY_RANGE: &str = "mvcc: watcher range is empty";

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub streams: usize,
    pub watchers: usize,
    /// Watchers that are not live.
    pub slow: usize,
    /// Watchers that requested `prev_kv`. While there are any, events should carry previous values.
    pub prev_kv: usize,
    /// Events queued on streams, counted once for each watcher.
    pub pending_events: usize,
}

/// All watches of one core.
#[derive(Debug)]
pub struct Hub {
    pub(super) settings: Settings,
    pub(super) streams: PagedSlab<Stream>,
    pub(super) watchers: PagedSlab<Watcher>,
    pub(super) ranges: Ranges,
    pub(super) recent: Recent,
    pub(super) queue: BehindQueue,
    /// Every revision through this one was delivered.
    pub(super) delivered: i64,
    /// The highest settled revision that was passed in, never below `delivered`.
    pub(super) settled: i64,
    pub(super) compact_revision: i64,
    /// The highest revision skipped because no watcher matched it.
    pub(super) skipped: i64,
    /// (due time, stream slot) for streams with periodic progress notifications.
    pub(super) timers: BTreeSet<(u64, u32)>,
    /// The latest time that was passed in.
    pub(super) now_ns: u64,
    pub(super) pending_events: usize,
    /// Bytes queued on all streams.
    pub(super) queued: usize,
    budget: Budget,
    memory: Arc<Ledger>,
    prev_kv_watchers: usize,
    ready: Vec<StreamId>,
    unwatched: Vec<KeyRange>,
    last_serial: u32,
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) id: i64,
    /// The slot of its stream.
    pub(super) stream: u32,
    pub(super) place: RangeSlot,
    /// Bytes charged to the budget.
    cost: usize,
    /// The next revision to send. Not updated while the watcher is live.
    pub(super) next: i64,
    /// The lowest revision that a progress notification may report to this watcher.
    pub(super) floor: i64,
    /// Revisions up to this one may be missing from `recent`, because they were skipped before this
    /// watcher was created.
    pub(super) unseen: i64,
    pub(super) state: State,
    /// It is behind only because the hub lacks its events. So it still gets one response for each
    /// revision, and the other responses of its stream wait for those.
    pub(super) is_awaited: bool,
    pub(super) filters: Filters,
    pub(super) prev_kv: bool,
    pub(super) fragment: bool,
    pub(super) notify: bool,
    /// No events have been sent since the last periodic progress notification was due.
    pub(super) quiet: bool,
}

impl Hub {
    /// Creates a hub whose first live revision is `delivered + 1`. `compact_revision` is 0 or less
    /// if the store was never compacted.
    pub fn new(settings: Settings, delivered: i64, compact_revision: i64) -> Self {
        Self {
            settings,
            streams: PagedSlab::default(),
            watchers: PagedSlab::default(),
            ranges: Ranges::default(),
            recent: Recent::new(settings.recent_bytes, delivered + 1),
            queue: BehindQueue::default(),
            delivered,
            settled: delivered,
            compact_revision,
            skipped: delivered,
            timers: BTreeSet::new(),
            now_ns: 0,
            pending_events: 0,
            queued: 0,
            budget: Budget::new(settings.watchers_bytes, settings.connection_bytes),
            memory: Arc::default(),
            prev_kv_watchers: 0,
            ready: Vec::new(),
            unwatched: Vec::new(),
            last_serial: 0,
        }
    }

    /// With limits that are lower while `memory` is short.
    #[must_use]
    pub fn within(self, memory: Arc<Ledger>) -> Self {
        Self { memory, ..self }
    }

    /// Frees the recent events. History has them too.
    pub fn forget_recent(&mut self) {
        self.recent.restart(self.delivered + 1);
    }

    /// Every revision through this one was delivered.
    pub fn delivered(&self) -> i64 {
        self.delivered
    }

    pub fn counts(&self) -> Counts {
        Counts {
            streams: self.streams.len(),
            watchers: self.watchers.len(),
            slow: self.queue.len(),
            prev_kv: self.prev_kv_watchers,
            pending_events: self.pending_events,
        }
    }

    pub fn held_bytes(&self) -> usize {
        self.budget.held()
    }

    /// Updates the memory held by watchers on the node's other cores.
    pub fn set_held_elsewhere(&mut self, bytes: usize) {
        self.budget.set_elsewhere(bytes, self.memory.share());
    }

    /// Opens a stream for connection `owner`. `random` adds up to 10% jitter to its progress
    /// interval, so that streams are not all due at once.
    pub fn open(&mut self, owner: u64, random: u64) -> StreamId {
        let jitter_ns = random % (self.settings.progress_interval_ns / 10).max(1);
        self.last_serial = self.last_serial.wrapping_add(1);
        let id = StreamId::new(self.streams.vacant_key() as u32, self.last_serial);
        let period_ns = self.settings.progress_interval_ns + jitter_ns;
        self.streams.insert(Stream::new(id, owner, period_ns));
        id
    }

    /// Closes a stream, dropping its watchers and queued responses. Ignores an unknown stream.
    pub fn close(&mut self, stream: StreamId) {
        let Some(slot) = self.stream_slot(stream) else {
            return;
        };
        let watchers: Vec<u32> = self.stream(slot).watchers.values().copied().collect();
        for watcher in watchers {
            self.remove_watcher(watcher);
        }
        let closed = self.streams.remove(slot as usize);
        self.pending_events -= closed.queued_events();
        self.queued -= closed.queued_bytes();
        self.budget.give(closed.owner, closed.retired_bytes());
    }

    /// Creates a watcher and queues `created`, or a rejection with etcd's reason. A watcher without
    /// a start revision starts after `settled`, the store's current settled revision. Returns the
    /// watch id, or -1 if the request was rejected.
    pub fn create(&mut self, stream: StreamId, request: &CreateRequest, settled: i64) -> i64 {
        let Some(slot) = self.stream_slot(stream) else {
            return NO_WATCHER;
        };
        self.settled = self.settled.max(settled);
        if request.start_revision < 0 {
            self.refuse(stream, Error::Compacted.to_string());
            return NO_WATCHER;
        }
        if request.range.is_empty() {
            self.refuse(stream, EMPTY_RANGE);
            return NO_WATCHER;
        }
        if self.stream(slot).is_taken(request.watch_id) {
            self.refuse(stream, DUPLICATE_ID);
            return NO_WATCHER;
        }
        let owner = self.stream(slot).owner;
        if let Err(why) = self.budget.take(owner, budget::cost(request)) {
            self.refuse(stream, why);
            return NO_WATCHER;
        }
        let id = self.streams[slot as usize].assign_id(request.watch_id);
        self.push(slot, id, self.settled, Kind::Created);
        let watcher = self.add_watcher(slot, id, request);
        let start = request.start_revision;
        if start != 0 && start < self.compact_revision {
            self.retire(watcher);
        } else if start != 0 && start <= self.delivered {
            self.requeue(watcher, start);
        }
        id
    }

    /// Queues the rejection of a create request. Checks outside the hub (permissions, tokens) use
    /// this to keep responses in order.
    pub fn refuse(&mut self, stream: StreamId, reason: impl Into<Cow<'static, str>>) {
        let Some(slot) = self.stream_slot(stream) else {
            return;
        };
        let reason = reason.into();
        self.push(slot, NO_WATCHER, self.settled, Kind::Refused { reason });
    }

    /// Cancels a watcher at the client's request and queues `canceled`. For an unknown id, returns
    /// `false` and sends no response, as etcd does.
    pub fn cancel(&mut self, stream: StreamId, watch_id: i64, settled: i64) -> bool {
        self.settled = self.settled.max(settled);
        let Some(slot) = self.stream_slot(stream) else {
            return false;
        };
        match self.stream(slot).watchers.get(&watch_id).copied() {
            Some(watcher) => self.remove_watcher(watcher),
            None if self.streams[slot as usize].release(watch_id) => {
                let owner = self.stream(slot).owner;
                self.budget.give(owner, budget::RETIRED_BYTES);
            }
            None => return false,
        }
        let kind = Kind::Canceled {
            compact_revision: 0,
        };
        self.push(slot, watch_id, self.settled, kind);
        true
    }

    /// Returns, without duplicates, the streams whose queues became non-empty since the last call.
    /// The caller must drain each one completely.
    pub fn take_ready(&mut self) -> Vec<StreamId> {
        let mut ready = std::mem::take(&mut self.ready);
        ready.retain(|&stream| match self.stream_slot(stream) {
            Some(slot) => {
                self.streams[slot as usize].announced = false;
                self.stream(slot).has_output()
            }
            None => false,
        });
        ready
    }

    /// Whether a watcher has exactly this range.
    pub fn has_range(&self, range: &KeyRange) -> bool {
        self.ranges.find(range).is_some()
    }

    /// The ranges that have lost their last watcher since the last call.
    pub fn take_unwatched(&mut self) -> Vec<KeyRange> {
        std::mem::take(&mut self.unwatched)
    }

    /// Takes the next response of a stream.
    pub fn pop(&mut self, stream: StreamId) -> Option<Response> {
        let slot = self.stream_slot(stream)?;
        let queue = &mut self.streams[slot as usize];
        let response = queue.pop()?;
        self.pending_events -= response.event_count();
        self.queued -= response.wire_bytes();
        self.unblock(slot);
        Some(response)
    }

    /// Lets the blocked watchers of a stream catch up, if it has room again.
    pub(super) fn unblock(&mut self, slot: u32) {
        let queued = self.stream(slot).queued_bytes();
        if queued == 0 || queued <= self.stream_room() / 2 {
            for watcher in std::mem::take(&mut self.streams[slot as usize].blocked) {
                self.requeue(watcher, self.watcher(watcher).next);
            }
        }
    }

    /// Takes up to `max` responses from a stream, stopping once they reach `bytes_max`. One that
    /// exceeds `each_max` is split between its revisions.
    pub fn drain(
        &mut self,
        stream: StreamId,
        max: usize,
        bytes_max: usize,
        each_max: usize,
    ) -> Vec<Response> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while taken.len() < max
            && bytes < bytes_max
            && let Some(slot) = self.stream_slot(stream)
        {
            let queue = &mut self.streams[slot as usize];
            self.queued -= queue.queued_bytes();
            queue.split_next(each_max);
            self.queued += queue.queued_bytes();
            let Some(response) = self.pop(stream) else {
                break;
            };
            bytes += response.wire_bytes();
            taken.push(response);
        }
        taken
    }

    /// The current limit on one stream's queued bytes.
    pub(super) fn stream_room(&self) -> usize {
        self.settings.stream_bytes.min(self.queue_room() / 4)
    }

    /// What all streams together may still queue.
    pub(super) fn queue_room(&self) -> usize {
        let most = self.settings.queued_bytes.min(self.memory.spare_share());
        most.saturating_sub(self.queued)
    }

    /// Queues a response behind the events of all delivered revisions.
    pub(super) fn push(&mut self, slot: u32, watch_id: i64, header_revision: i64, kind: Kind) {
        let response = Response {
            watch_id,
            header_revision,
            kind,
        };
        self.push_at(slot, self.position_in_turn(), response);
        // Held responses do not slow the requests that cause them.
        while self.stream(slot).queued_bytes() > self.settings.stream_bytes
            && let Some(&(_, watcher)) = self.stream(slot).awaited.first()
        {
            self.stop_awaiting(watcher);
        }
    }

    pub(super) fn position_in_turn(&self) -> Position {
        Position {
            revision: self.delivered,
            is_in_turn: true,
        }
    }

    pub(super) fn push_at(&mut self, slot: u32, position: Position, response: Response) {
        self.pending_events += response.event_count();
        self.queued += response.wire_bytes();
        self.change_output(slot, |stream| stream.push(position, response));
    }

    /// Marks a stream ready if `change` gives it its first output.
    fn change_output(&mut self, slot: u32, change: impl FnOnce(&mut Stream)) {
        let stream = &mut self.streams[slot as usize];
        let had_output = stream.has_output();
        change(stream);
        if stream.has_output() && !had_output && !stream.announced {
            stream.announced = true;
            self.ready.push(stream.id);
        }
    }

    /// Moves a watcher to `state`. `next` is the first revision that it has not been sent.
    pub(super) fn place(&mut self, watcher: u32, next: i64, state: State) {
        let it = &mut self.watchers[watcher as usize];
        let stream = &mut self.streams[it.stream as usize];
        let before = WatcherKey {
            watcher,
            slot: it.place.slot,
            next: it.next,
        };
        self.queue.leave(before, it.state);
        self.queue.enter(WatcherKey { next, ..before }, state);
        stream.behind -= usize::from(it.state != State::Live);
        stream.behind += usize::from(state != State::Live);
        if state == State::Blocked {
            stream.blocked.insert(watcher);
        } else if it.state == State::Blocked {
            stream.blocked.remove(&watcher);
        }
        it.next = next;
        it.state = state;
        if it.is_awaited {
            assert!(stream.awaited.remove(&(before.next, watcher)));
            it.is_awaited = state != State::Live;
            stream
                .awaited
                .extend(it.is_awaited.then_some((next, watcher)));
            let slot = it.stream;
            self.change_output(slot, Stream::release_held);
            if state == State::Blocked {
                self.stop_awaiting(watcher);
            }
        }
    }

    /// Has a live watcher's events read from history from `next` on, unnoticed by its client.
    pub(super) fn await_history(&mut self, watcher: u32, next: i64) {
        assert_eq!(self.watcher(watcher).state, State::Live);
        let ticket = self.queue.ticket(Lag::Awaited);
        self.place(watcher, next, State::Waiting { ticket });
        let it = &mut self.watchers[watcher as usize];
        it.is_awaited = true;
        let stream = &mut self.streams[it.stream as usize];
        stream.awaited.insert((next, watcher));
    }

    /// Lets a watcher's stream go on without its events.
    pub(super) fn stop_awaiting(&mut self, watcher: u32) {
        let it = &mut self.watchers[watcher as usize];
        if !std::mem::take(&mut it.is_awaited) {
            return;
        }
        let (slot, stream) = (it.stream, &mut self.streams[it.stream as usize]);
        assert!(stream.awaited.remove(&(it.next, watcher)));
        // They would promise the events that are still missing.
        self.queued -= stream.drop_held_progress();
        self.change_output(slot, Stream::release_held);
        if self.stream(slot).queued_bytes() == 0 {
            self.unblock(slot);
        }
    }

    /// Cancels a watcher whose next revision was compacted. The response has `compact_revision` set
    /// and a header revision of 0, as etcd's clients expect.
    pub(super) fn retire(&mut self, watcher: u32) {
        let kind = Kind::Canceled {
            compact_revision: self.compact_revision,
        };
        let Watcher { id, stream, .. } = *self.watcher(watcher);
        self.end(watcher, 0, kind);
        // Keep the id reserved only if the budget allows.
        let owner = self.stream(stream).owner;
        if self.budget.take(owner, budget::RETIRED_BYTES).is_ok()
            && !self.streams[stream as usize].retire(id)
        {
            self.budget.give(owner, budget::RETIRED_BYTES);
        }
    }

    /// Removes a watcher and queues its final response.
    pub(super) fn end(&mut self, watcher: u32, header_revision: i64, kind: Kind) {
        let Watcher { id, stream, .. } = *self.watcher(watcher);
        self.remove_watcher(watcher);
        self.push(stream, id, header_revision, kind);
    }

    pub(super) fn watcher(&self, watcher: u32) -> &Watcher {
        &self.watchers[watcher as usize]
    }

    pub(super) fn stream(&self, slot: u32) -> &Stream {
        &self.streams[slot as usize]
    }

    /// The slot of a stream that is still open.
    pub(super) fn stream_slot(&self, stream: StreamId) -> Option<u32> {
        let found = self.streams.get(stream.slot() as usize)?;
        (found.id == stream).then_some(stream.slot())
    }

    /// Adds a watcher in the live state.
    fn add_watcher(&mut self, slot: u32, id: i64, request: &CreateRequest) -> u32 {
        let key = self.watchers.vacant_key() as u32;
        let now = self.settled;
        // Without a start revision, progress may be reported from the revision of the `created`
        // response on; with one, nothing below it may be reported (etcd 20221).
        let (next, floor) = match request.start_revision {
            0 => (now + 1, now),
            start => (start, start),
        };
        let place = self.ranges.add(&request.range, key);
        self.watchers.insert(Watcher {
            id,
            stream: slot,
            place,
            cost: budget::cost(request),
            next,
            floor,
            unseen: self.skipped,
            state: State::Live,
            is_awaited: false,
            filters: request.filters,
            prev_kv: request.prev_kv,
            fragment: request.fragment,
            notify: request.progress_notify,
            quiet: true,
        });
        self.prev_kv_watchers += usize::from(request.prev_kv);
        let stream = &mut self.streams[slot as usize];
        stream.watchers.insert(id, key);
        stream.floor_max = stream.floor_max.max(floor);
        if request.progress_notify {
            self.start_notices(slot, key);
        }
        key
    }

    fn remove_watcher(&mut self, watcher: u32) {
        self.stop_awaiting(watcher);
        self.place(watcher, self.watcher(watcher).next, State::Live);
        let gone = self.watchers.remove(watcher as usize);
        if let [_] = self.ranges.watchers(gone.place.slot) {
            self.unwatched
                .push(self.ranges.range(gone.place.slot).clone());
        }
        if let Some(moved) = self.ranges.remove(gone.place) {
            self.watchers[moved as usize].place.at = gone.place.at;
        }
        self.prev_kv_watchers -= usize::from(gone.prev_kv);
        let owner = self.stream(gone.stream).owner;
        self.budget.give(owner, gone.cost);
        self.streams[gone.stream as usize].watchers.remove(&gone.id);
        if gone.notify {
            self.stop_notices(gone.stream, watcher);
        }
    }
}
