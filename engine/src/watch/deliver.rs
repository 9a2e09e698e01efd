//! The live path: the core loop delivers each settled revision to the matching watchers. Only
//! watchers whose range contains a changed key are visited.

use std::collections::BTreeMap;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::watch::batch::EventBatch;
use crate::watch::hub::Hub;
use crate::watch::queue::State;
use crate::watch::response::{Filters, Kind, Response};
use crate::watch::stream::Position;

impl Hub {
    /// Delivers all events of one settled revision, sorted by sub-revision. `settled` is the
    /// store's current settled revision.
    ///
    /// Revisions must ascend; omitted ones count as skipped (see [`Hub::advance`]). A revision at
    /// or below the delivered one is ignored, so no watcher receives it twice. Returns whether the
    /// events were delivered.
    pub fn deliver_batch(&mut self, batch: Arc<EventBatch>, settled: i64) -> bool {
        let Some(revision) = batch.events().first().map(|event| event.revision.main) else {
            return false;
        };
        debug_assert!(batch.events().iter().all(|e| e.revision.main == revision));
        debug_assert!(batch.events().is_sorted_by_key(|event| event.revision));
        if revision <= self.delivered {
            return false;
        }
        self.advance(revision - 1);
        self.delivered = revision;
        self.settled = self.settled.max(settled).max(revision);
        self.recent.push(revision, batch.clone());
        match batch.events() {
            [_] => self.deliver_one(revision, &batch),
            _ => self.deliver_many(revision, &batch),
        }
        true
    }

    /// Marks all revisions up to `through` as delivered. Those that were skipped must have no
    /// events for this hub's watchers.
    pub fn advance(&mut self, through: i64) {
        if through > self.delivered {
            self.delivered = through;
            self.skipped = through;
            self.settled = self.settled.max(through);
        }
    }

    /// Like [`Hub::advance`], for revisions whose events are unknown. Watchers read those from
    /// history, and the recent events before them are dropped.
    pub fn leave_to_history(&mut self, through: i64) {
        assert!(through >= self.delivered, "revisions ascend");
        let live = self.watchers.iter().filter(|it| it.1.state == State::Live);
        let nexts = live.map(|(watcher, it)| (watcher as u32, it.next.max(self.delivered + 1)));
        for (watcher, next) in Vec::from_iter(nexts.filter(|it| it.1 <= through)) {
            self.await_history(watcher, next);
        }
        self.advance(through);
        self.recent.restart(through + 1);
    }

    /// Notes that the revisions so far may lack events of keys that nobody watched.
    pub fn note_gaps(&mut self) {
        self.skipped = self.delivered;
    }

    /// Whether any watcher, live or behind, watches `key`.
    #[cfg(test)]
    pub fn wants(&self, key: &[u8]) -> bool {
        let mut wanted = false;
        self.ranges.holding(key, |_| wanted = true);
        wanted
    }

    fn deliver_one(&mut self, revision: i64, batch: &Arc<EventBatch>) {
        let event = &batch.events()[0];
        let mut slots: SmallVec<u32, 8> = SmallVec::new();
        self.ranges.holding(&event.kv.key, |slot| slots.push(slot));
        for slot in slots {
            for at in 0..self.ranges.watchers(slot).len() {
                let watcher = self.ranges.watchers(slot)[at];
                if self.watcher(watcher).filters.admits(event.delete) {
                    self.offer(watcher, revision, batch);
                }
            }
        }
    }

    fn deliver_many(&mut self, revision: i64, batch: &Arc<EventBatch>) {
        let mut matched: BTreeMap<u32, Vec<u32>> = BTreeMap::new();
        for (at, event) in batch.events().iter().enumerate() {
            self.ranges.holding(&event.kv.key, |slot| {
                matched.entry(slot).or_default().push(at as u32);
            });
        }
        let mut cuts = SubBatches::new(batch.clone());
        for (slot, places) in matched {
            // One sub-batch per filter combination, built on first use.
            let mut by_class: [Option<Option<Arc<EventBatch>>>; 4] = Default::default();
            for at in 0..self.ranges.watchers(slot).len() {
                let watcher = self.ranges.watchers(slot)[at];
                let filters = self.watcher(watcher).filters;
                let cut = by_class[filters.class()]
                    .get_or_insert_with(|| cuts.take(&places, filters))
                    .clone();
                if let Some(cut) = cut {
                    self.offer(watcher, revision, &cut);
                }
            }
        }
    }

    /// Queues one revision's events for a live watcher that starts at or before it. If the stream
    /// is full or a previous value is unknown, the watcher stops being live at this revision.
    fn offer(&mut self, watcher: u32, revision: i64, batch: &Arc<EventBatch>) {
        let it = self.watcher(watcher);
        if it.state != State::Live || revision < it.next {
            return;
        }
        if it.prev_kv && batch.lacks_prev() {
            self.await_history(watcher, revision);
        } else if !self.push_events(watcher, revision, batch) {
            self.place(watcher, revision, State::Blocked);
        }
    }

    /// Queues events for a watcher as one response. Returns `false` and queues nothing if the
    /// stream is full.
    pub(super) fn push_events(
        &mut self,
        watcher: u32,
        header_revision: i64,
        batch: &Arc<EventBatch>,
    ) -> bool {
        let has_room = self.has_room_for(watcher, batch);
        if has_room {
            self.push_fragments(watcher, self.position_in_turn(), header_revision, batch);
        }
        has_room
    }

    /// A nearly empty stream has room for any events.
    pub(super) fn has_room_for(&self, watcher: u32, batch: &EventBatch) -> bool {
        let it = self.watcher(watcher);
        let queued = self.stream(it.stream).queued_bytes();
        queued <= self.settings.stream_bytes / 64
            || queued + batch.wire_bytes(it.prev_kv) <= self.stream_room()
    }

    /// Queues one response, in fragments if the watcher has asked for that.
    pub(super) fn push_fragments(
        &mut self,
        watcher: u32,
        position: Position,
        header_revision: i64,
        batch: &Arc<EventBatch>,
    ) {
        /// Upper bound on header, ids and flags, since etcd's limit covers the whole message.
        const MESSAGE_BYTES: usize = 64;
        let it = &mut self.watchers[watcher as usize];
        it.quiet = false;
        let (watch_id, slot, prev_kv) = (it.id, it.stream, it.prev_kv);
        let response = |batch, fragment| Response {
            watch_id,
            header_revision,
            kind: Kind::Events {
                batch,
                prev_kv,
                fragment,
            },
        };
        let limit = self.settings.fragment_bytes.saturating_sub(MESSAGE_BYTES);
        let limit_reached = batch.wire_bytes(prev_kv) >= limit && batch.events().len() > 1;
        if !(it.fragment && limit_reached) {
            return self.push_at(slot, position, response(batch.clone(), false));
        }
        let pieces = batch.pieces(limit, prev_kv);
        let last = pieces.len() - 1;
        for (at, piece) in pieces.into_iter().enumerate() {
            self.push_at(slot, position, response(Arc::new(piece), at < last));
        }
    }
}

/// Parts of one batch, shared by all watchers that get the same events.
struct SubBatches {
    whole: Arc<EventBatch>,
    parts: BTreeMap<Vec<u32>, Arc<EventBatch>>,
}

impl SubBatches {
    fn new(whole: Arc<EventBatch>) -> Self {
        Self {
            whole,
            parts: BTreeMap::new(),
        }
    }

    /// The events at `places` that pass `filters`; `None` if none does.
    fn take(&mut self, places: &[u32], filters: Filters) -> Option<Arc<EventBatch>> {
        let events = self.whole.events();
        let admitted = |at: &&u32| filters.admits(events[**at as usize].delete);
        let places: Vec<u32> = places.iter().filter(admitted).copied().collect();
        if places.is_empty() {
            return None;
        }
        if places.len() == events.len() {
            return Some(self.whole.clone());
        }
        let whole = &self.whole;
        let part = self
            .parts
            .entry(places)
            .or_insert_with_key(|at| Arc::new(whole.pick(at)));
        Some(part.clone())
    }
}
