//! One watch stream: its watchers by id and the responses that wait to be sent, in order. Used
//! by the hub.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use crate::watch::budget::RETIRED_BYTES;
use crate::watch::response::{Kind, NO_WATCHER, Response};

/// A watch stream of one core.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId(pub(super) u64);

impl StreamId {
    /// The stream in slot `slot`, distinguished from earlier ones there by `serial`.
    pub(super) fn new(slot: u32, serial: u32) -> Self {
        Self(u64::from(serial) << 32 | u64::from(slot))
    }

    pub(super) fn slot(self) -> u32 {
        self.0 as u32
    }
}

/// Maximum number of reserved ids per stream. The lowest is evicted first.
const RETIRED_MAX: usize = 1 << 16;

/// Where a response belongs among those of its stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) revision: i64,
    /// False for the events of an awaited watcher, which precede a notice of their revision.
    pub(super) is_in_turn: bool,
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) id: StreamId,
    /// The connection it belongs to.
    pub(super) owner: u64,
    /// Watchers by watch id.
    pub(super) watchers: BTreeMap<i64, u32>,
    /// Ids of watchers that compaction cancelled. As in etcd, each stays reserved until the client
    /// cancels it, which sends a second response.
    retired: BTreeSet<i64>,
    /// The next id to assign; ids are not used twice, as in etcd.
    pub(super) next_id: i64,
    /// Watchers that wait for the queue to shrink.
    pub(super) blocked: BTreeSet<u32>,
    /// Number of watchers that are not live.
    pub(super) behind: usize,
    /// The next revision and the slot of each of those that is awaited.
    pub(super) awaited: BTreeSet<(i64, u32)>,
    /// Upper bound on the watchers' `floor` values, below which progress must not be reported.
    pub(super) floor_max: i64,
    /// Watchers with `progress_notify`.
    pub(super) notify: BTreeSet<u32>,
    /// Interval between periodic progress notifications.
    pub(super) period_ns: u64,
    /// When the next notification is due. Meaningful only while `notify` is not empty.
    pub(super) due_ns: u64,
    /// Whether the stream is in the hub's ready list.
    pub(super) announced: bool,
    queue: VecDeque<Response>,
    /// The responses that the events of an awaited watcher may precede, numbered as they came.
    held: BTreeMap<(Position, u64), Response>,
    last_held: u64,
    /// `held` may have a progress notice for the whole stream.
    may_hold_progress: bool,
    /// The bytes of `queue` and `held`.
    queued_bytes: usize,
}

impl Stream {
    pub(super) fn new(id: StreamId, owner: u64, period_ns: u64) -> Self {
        Self {
            id,
            owner,
            watchers: BTreeMap::new(),
            retired: BTreeSet::new(),
            next_id: 0,
            blocked: BTreeSet::new(),
            behind: 0,
            awaited: BTreeSet::new(),
            floor_max: 0,
            notify: BTreeSet::new(),
            period_ns,
            due_ns: 0,
            announced: false,
            queue: VecDeque::new(),
            held: BTreeMap::new(),
            last_held: 0,
            may_hold_progress: false,
            queued_bytes: 0,
        }
    }

    /// Whether `id` is in use or reserved. Never true for 0, which requests an automatic id.
    pub(super) fn is_taken(&self, id: i64) -> bool {
        id != 0 && (self.watchers.contains_key(&id) || self.retired.contains(&id))
    }

    /// Returns `wanted`, which must be free, or the next free id if it is 0.
    pub(super) fn assign_id(&mut self, wanted: i64) -> i64 {
        if wanted != 0 {
            return wanted;
        }
        let is_taken = |id: &i64| self.watchers.contains_key(id) || self.retired.contains(id);
        while is_taken(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    /// Reserves the id of a watcher that compaction cancelled. Returns whether the set grew.
    pub(super) fn retire(&mut self, id: i64) -> bool {
        let forgets = self.retired.len() == RETIRED_MAX;
        if forgets {
            self.retired.pop_first();
        }
        self.retired.insert(id) && !forgets
    }

    /// The budget charged for the reserved ids.
    pub(super) fn retired_bytes(&self) -> usize {
        self.retired.len() * RETIRED_BYTES
    }

    /// Frees a reserved id. Returns whether it was reserved.
    pub(super) fn release(&mut self, id: i64) -> bool {
        self.retired.remove(&id)
    }

    /// Queues a response, or holds it while a watcher is awaited.
    pub(super) fn push(&mut self, position: Position, response: Response) {
        self.queued_bytes += response.wire_bytes();
        if self.awaited.is_empty() {
            assert!(self.held.is_empty(), "nothing is held for nobody");
            self.queue.push_back(response);
        } else {
            self.last_held += 1;
            self.may_hold_progress |= response.watch_id == NO_WATCHER;
            self.held.insert((position, self.last_held), response);
        }
    }

    /// Queues the held responses that no awaited watcher's events can precede.
    pub(super) fn release_held(&mut self) {
        let next = self.awaited.first().map_or(i64::MAX, |(next, _)| *next);
        while let Some(first) = self.held.first_entry()
            && first.key().0.revision < next
        {
            self.queue.push_back(first.remove());
        }
    }

    /// Drops the held progress notices for the whole stream, and returns their bytes.
    pub(super) fn drop_held_progress(&mut self) -> usize {
        if !std::mem::take(&mut self.may_hold_progress) {
            return 0;
        }
        let is_notice = |_: &_, it: &mut Response| {
            it.watch_id == NO_WATCHER && matches!(it.kind, Kind::Progress)
        };
        let notices = self.held.extract_if(.., is_notice);
        let bytes = notices.map(|(_, it)| it.wire_bytes()).sum();
        self.queued_bytes -= bytes;
        bytes
    }

    /// Shows `keeps` all responses in order, and drops those that it rejects. Returns the bytes and
    /// the number of events that were dropped.
    pub(super) fn retain(&mut self, mut keeps: impl FnMut(&Response) -> bool) -> (usize, usize) {
        let (mut bytes, mut events) = (0, 0);
        let mut keeps = |response: &Response| {
            let is_kept = keeps(response);
            if !is_kept {
                bytes += response.wire_bytes();
                events += response.event_count();
            }
            is_kept
        };
        self.queue.retain(&mut keeps);
        self.held.retain(|_, response| keeps(response));
        self.queued_bytes -= bytes;
        (bytes, events)
    }

    /// Whether [`Stream::pop`] has a response.
    pub(super) fn has_output(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Splits the next response between revisions, into responses of about `bytes_max`.
    pub(super) fn split_next(&mut self, bytes_max: usize) {
        let is_long = |next: &mut Response| {
            next.wire_bytes() > bytes_max
                && matches!(&next.kind, Kind::Events { batch, .. } if batch.has_revisions())
        };
        let Some(whole) = self.queue.pop_front_if(is_long) else {
            return;
        };
        self.queued_bytes -= whole.wire_bytes();
        if let Kind::Events {
            batch,
            prev_kv,
            fragment,
        } = whole.kind
        {
            for run in batch.runs(bytes_max, prev_kv).into_iter().rev() {
                let batch = Arc::new(run);
                let kind = Kind::Events {
                    batch,
                    prev_kv,
                    fragment,
                };
                let part = Response { kind, ..whole };
                self.queued_bytes += part.wire_bytes();
                self.queue.push_front(part);
            }
        }
    }

    pub(super) fn pop(&mut self) -> Option<Response> {
        const IDLE_CAPACITY: usize = 32;
        let response = self.queue.pop_front()?;
        self.queued_bytes -= response.wire_bytes();
        if self.queue.is_empty() && self.queue.capacity() > IDLE_CAPACITY {
            self.queue = VecDeque::new();
        }
        Some(response)
    }

    pub(super) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(super) fn queued_events(&self) -> usize {
        let responses = self.queue.iter().chain(self.held.values());
        responses.map(Response::event_count).sum()
    }
}
