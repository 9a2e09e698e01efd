//! Brings lagging watchers up to date from recent events or from history, round-robin and in
//! bounded steps. The core's history tasks drive this between deliveries, which never wait for it
//! (etcd 22264).

use std::cell::OnceCell;
use std::sync::Arc;

use crate::event::Event;
use crate::keys::KeyRange;
use crate::limits;
use crate::watch::batch::{self, EventBatch};
use crate::watch::hub::{Hub, Watcher};
use crate::watch::queue::{Lag, Members, State, WatcherKey};
use crate::watch::response::{Filters, Kind};
use crate::watch::stream::Position;

/// A watcher with fewer than one in so many recent revisions is cheaper to serve from history.
const SPARSE: usize = 16;

/// The caller's next catch-up action.
#[derive(Debug)]
pub enum CatchUp {
    /// Read history and hand it to [`Hub::complete_job`].
    Read(Job),
    /// Progress was made. Yield, then call again.
    Again,
    /// No watcher needs history. (Some may wait for their stream to be drained.)
    Idle,
}

/// Identifies a history read in progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId(u64);

/// A request to read, in order, all changes in `range` with a main revision in `from..=through`.
/// The read may stop early after any complete revision.
#[derive(Clone, Debug)]
pub struct Job {
    /// Pass it back to the hub with the result.
    pub id: JobId,
    pub range: KeyRange,
    /// The first revision, inclusive.
    pub from: i64,
    /// The last revision, inclusive.
    pub through: i64,
    /// Kinds of events that no watcher wants. As in etcd, their revisions count all the same.
    pub filters: Filters,
    /// Whether [`Event::prev`] must be filled in. Any left unknown is treated as absent.
    pub prev_kv: bool,
    /// End early after this many revisions that have events.
    pub revisions_max: usize,
    /// End early after the revision that brings the events to this size.
    pub bytes_max: usize,
}

/// How a replay of recent events ended.
enum Replay {
    /// The watcher is now live, blocked or requeued.
    Done,
    /// The watcher's next events must be read from history.
    HistoryNeeded,
}

impl Hub {
    /// Whether [`Hub::next_catch_up`] has anything to do for `lag`.
    pub fn has_waiting(&self, lag: Lag) -> bool {
        self.queue.first(lag).is_some()
    }

    /// Makes one bounded step for the watcher that has waited longest with this `lag`.
    pub fn next_catch_up(&mut self, lag: Lag) -> CatchUp {
        let Some(watcher) = self.queue.first(lag) else {
            return CatchUp::Idle;
        };
        let it = self.watcher(watcher);
        let (next, unseen) = (it.next, it.unseen);
        let queued = self.stream(it.stream).queued_bytes();
        if queued > 0 && queued >= self.stream_room() {
            self.place(watcher, next, State::Blocked);
            return CatchUp::Again;
        }
        if next >= self.recent.from()
            && next > unseen
            && let Replay::Done = self.replay(watcher, true)
        {
            return CatchUp::Again;
        }
        if self.watcher(watcher).next < self.compact_revision {
            self.retire(watcher);
            return CatchUp::Again;
        }
        CatchUp::Read(self.start_job(watcher))
    }

    /// Completes a job with its events, in order and complete through revision `through`. Ignored
    /// if the job is obsolete (its watchers are gone).
    pub fn complete_job(&mut self, job: JobId, events: impl Into<Arc<[Event]>>, through: i64) {
        let Some(members) = self.queue.end_job(job.0) else {
            return;
        };
        let members = self.still_reading(job.0, members);
        let Some(&first) = members.first() else {
            return;
        };
        let from = self.watcher(first).next;
        // Later revisions arrive through `deliver`.
        let through = through.min(self.delivered);
        let events = events.into();
        let begin = events.partition_point(|event| event.revision.main < from);
        let end = events.partition_point(|event| event.revision.main <= through);
        debug_assert!(events.is_sorted_by_key(|event| event.revision));
        let whole = Arc::new(EventBatch::new(match begin == 0 && end == events.len() {
            true => events,
            false => events[begin.min(end)..end].into(),
        }));
        let mut by_class: [Option<Option<Past>>; 4] = Default::default();
        for watcher in members {
            let filters = self.watcher(watcher).filters;
            let past = by_class[filters.class()]
                .get_or_insert_with(|| admitted(&whole, filters).map(Past::new));
            self.take_history(watcher, past.as_ref(), through);
        }
    }

    /// Requeues the watchers of a job that failed temporarily. If its start revision has been
    /// compacted, [`Hub::compacted`] has already cancelled them.
    pub fn failed(&mut self, job: JobId) {
        let Some(members) = self.queue.end_job(job.0) else {
            return;
        };
        for watcher in self.still_reading(job.0, members) {
            self.stop_awaiting(watcher);
            self.requeue(watcher, self.watcher(watcher).next);
        }
    }

    /// Cancels, with `reason`, the watchers of a job that failed permanently.
    pub fn broken(&mut self, job: JobId, reason: &str) {
        let Some(members) = self.queue.end_job(job.0) else {
            return;
        };
        let reason: Arc<str> = reason.into();
        for watcher in self.still_reading(job.0, members) {
            let reason = reason.clone();
            self.end(watcher, self.settled, Kind::Failed { reason });
        }
    }

    /// Records a compaction at `revision`. Immediately cancels every watcher that still needs an
    /// earlier revision, however many are behind (etcd 22294). `revision` itself remains readable.
    pub fn compacted(&mut self, revision: i64) {
        self.compact_revision = self.compact_revision.max(revision);
        self.recent.compacted(self.compact_revision);
        while let Some(watcher) = self.queue.any_below(self.compact_revision) {
            self.retire(watcher);
        }
    }

    /// The byte limit of one catch-up step. It is large, to send the events in one response as etcd
    /// does, but shrinks while slow clients have a lot queued.
    fn catch_up_bytes(&self) -> usize {
        let least = limits::WATCH_CATCH_UP_BYTES_MIN.min(self.settings.catch_up_bytes);
        let left = self.queue_room();
        self.settings.catch_up_bytes.min(left / 4).max(least)
    }

    /// Puts a watcher at the end of the queue.
    pub(super) fn requeue(&mut self, watcher: u32, next: i64) {
        let ticket = self.queue.ticket(match self.watcher(watcher).is_awaited {
            true => Lag::Awaited,
            false => Lag::Behind,
        });
        self.place(watcher, next, State::Waiting { ticket });
    }

    /// Starts a read for `watcher` and all others waiting for the same range and revision.
    fn start_job(&mut self, watcher: u32) -> Job {
        let it = self.watcher(watcher);
        let (slot, from) = (it.place.slot, it.next);
        let (mut filters, mut prev_kv) = (it.filters, it.prev_kv);
        let members = self.queue.alike(WatcherKey {
            watcher,
            slot,
            next: from,
        });
        let job = self.queue.begin_job(members.clone());
        for member in members {
            let it = self.watcher(member);
            filters = filters.common(it.filters);
            prev_kv |= it.prev_kv;
            self.place(member, from, State::Reading { job });
        }
        Job {
            id: JobId(job),
            range: self.ranges.range(slot).clone(),
            from,
            through: self.delivered,
            filters,
            prev_kv,
            revisions_max: self.settings.catch_up_revisions,
            bytes_max: self.catch_up_bytes(),
        }
    }

    /// The `members` that still wait for `job`. A slot may have been reused by another watcher.
    fn still_reading(&self, job: u64, mut members: Members) -> Members {
        members.retain(|&watcher| {
            let it = self.watchers.get(watcher as usize);
            it.is_some_and(|it| it.state == State::Reading { job })
        });
        members
    }

    /// Queues history for a watcher, followed by the recent events if they close the gap.
    fn take_history(&mut self, watcher: u32, past: Option<&Past>, through: i64) {
        let next = self.watcher(watcher).next;
        if let Some(past) = past
            && !self.push_past(watcher, past)
        {
            self.place(watcher, next, State::Blocked);
            return;
        }
        let next = next.max(through + 1);
        self.requeue(watcher, next);
        // On a busy store a read always ends slightly behind. Without replaying immediately, the
        // watcher might never become live.
        if next >= self.recent.from() && next > self.watcher(watcher).unseen {
            self.replay(watcher, false);
        }
    }

    /// As in etcd, only a watcher whose client is behind gets several revisions in one response.
    /// Returns `false` and queues nothing if the stream is full.
    fn push_past(&mut self, watcher: u32, past: &Past) -> bool {
        if !self.watcher(watcher).is_awaited {
            return self.push_events(watcher, self.settled, &past.whole);
        }
        if !self.has_room_for(watcher, &past.whole) {
            return false;
        }
        for batch in past.revisions() {
            let position = Position {
                revision: batch.revision(),
                is_in_turn: false,
            };
            self.push_fragments(watcher, position, batch.revision(), batch);
        }
        true
    }

    /// Queues a watcher's recent events from its next revision on, with the same response size
    /// limits as for history. If `may_give_up`, it leaves a watcher with few of them to the
    /// history, which finds those without looking at the others.
    fn replay(&mut self, watcher: u32, may_give_up: bool) -> Replay {
        let recent = std::mem::take(&mut self.recent);
        let mut gathered = Gathered::default();
        let mut history_needed = false;
        let mut open = true;
        let bytes_max = self.catch_up_bytes();
        let mut passed = 0;
        for (revision, batch) in recent.since(self.watcher(watcher).next) {
            passed += 1;
            let is_sparse = may_give_up && passed > SPARSE * (gathered.revisions + SPARSE);
            let it = self.watcher(watcher);
            let range = self.ranges.range(it.place.slot);
            if is_sparse || !gathered.add(range, it, batch) {
                // Discard the gathered events and read them from history too. Mixing the two
                // sources would make response boundaries depend on other watchers.
                history_needed = true;
                break;
            }
            if gathered.revisions >= self.settings.catch_up_revisions || gathered.bytes >= bytes_max
            {
                passed = 0;
                open = self.flush_gathered(watcher, &mut gathered, revision + 1);
                if !open {
                    break;
                }
            }
        }
        if open && !history_needed {
            open = self.flush_gathered(watcher, &mut gathered, self.delivered + 1);
        }
        self.recent = recent;
        if open && history_needed {
            return Replay::HistoryNeeded;
        }
        Replay::Done
    }

    /// Queues the gathered events and advances the watcher to `next`, making it live if that is
    /// above the delivered revision. If the stream is full, blocks the watcher and returns `false`.
    fn flush_gathered(&mut self, watcher: u32, gathered: &mut Gathered, next: i64) -> bool {
        if let Some(batch) = gathered.take()
            && !self.push_past(watcher, &Past::new(batch))
        {
            self.place(watcher, self.watcher(watcher).next, State::Blocked);
            return false;
        }
        let state = match (next > self.delivered, self.watcher(watcher).state) {
            (true, _) => State::Live,
            (false, state) => state,
        };
        self.place(watcher, next, state);
        true
    }
}

/// Events of past revisions. Their watchers share them, whole or by revision.
struct Past {
    whole: Arc<EventBatch>,
    revisions: OnceCell<Vec<Arc<EventBatch>>>,
}

impl Past {
    fn new(whole: Arc<EventBatch>) -> Self {
        let revisions = OnceCell::new();
        Self { whole, revisions }
    }

    fn revisions(&self) -> &[Arc<EventBatch>] {
        if !self.whole.has_revisions() {
            return std::slice::from_ref(&self.whole);
        }
        let split = || Vec::from_iter(self.whole.runs(0, false).into_iter().map(Arc::new));
        self.revisions.get_or_init(split)
    }
}

/// The events of a batch that pass `filters`; `None` if none does.
fn admitted(whole: &Arc<EventBatch>, filters: Filters) -> Option<Arc<EventBatch>> {
    let events = whole.events();
    let passing = || events.iter().filter(|event| filters.admits(event.delete));
    match passing().count() {
        0 => None,
        count if count == events.len() => Some(whole.clone()),
        _ => Some(Arc::new(EventBatch::new(
            passing().cloned().collect::<Vec<_>>(),
        ))),
    }
}

/// Recent events picked out for one watcher.
#[derive(Default)]
struct Gathered {
    /// Set while the selection is exactly one whole batch, so that its encoding stays shared.
    /// Otherwise the events are copied to `events`.
    whole: Option<Arc<EventBatch>>,
    events: Vec<Event>,
    bytes: usize,
    revisions: usize,
}

impl Gathered {
    fn is_empty(&self) -> bool {
        self.events.is_empty() && self.whole.is_none()
    }

    /// Adds the events of one revision that match `watcher`. Returns `false` and adds nothing if a
    /// required previous value is not in memory.
    fn add(&mut self, range: &KeyRange, watcher: &Watcher, batch: &Arc<EventBatch>) -> bool {
        let wanted =
            |event: &&Event| range.contains(&event.kv.key) && watcher.filters.admits(event.delete);
        let events = batch.events();
        let count = events.iter().filter(wanted).count();
        // As in etcd, a revision counts even if the filters leave nothing of it.
        let is_watched = count > 0 || events.iter().any(|event| range.contains(&event.kv.key));
        self.revisions += usize::from(is_watched);
        if count == 0 {
            return true;
        }
        if watcher.prev_kv && events.iter().filter(wanted).any(batch::lacks_prev) {
            return false;
        }
        if count == events.len() && self.is_empty() {
            self.bytes += batch.wire_bytes(watcher.prev_kv);
            self.whole = Some(batch.clone());
            return true;
        }
        if let Some(whole) = self.whole.take() {
            self.events.extend_from_slice(whole.events());
        }
        for event in events.iter().filter(wanted) {
            self.bytes += batch::event_wire_bytes(event, watcher.prev_kv);
            self.events.push(event.clone());
        }
        true
    }

    fn take(&mut self) -> Option<Arc<EventBatch>> {
        (self.bytes, self.revisions) = (0, 0);
        let events = std::mem::take(&mut self.events);
        let whole = self.whole.take();
        whole.or_else(|| (!events.is_empty()).then(|| Arc::new(EventBatch::new(events))))
    }
}
