//! One core's watchers. Events of their keys arrive before they settle and are delivered to the
//! hub in revision order afterwards. Watch stream tasks wait here for responses.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Poll, Waker};

use smallvec::SmallVec;

use crate::env::activity::Activity;
use crate::env::task::spawn_as;
use crate::event::Event;
use crate::ids::CoreId;
use crate::limits::WATCH_DRAIN_BYTES;
use crate::memory::is_sparse;
use crate::node::cores::shared::Shared;
use crate::node::cores::shared::order::Order;
use crate::node::cores::shared::watchers::{Interest, Watchers};
use crate::watch::{
    CatchUp, CreateRequest, EventBatch, Hub, Lag, Part, Response, Router, Settings, StreamId,
};

/// More streams are woken in steps, so that other short work does not queue behind all of them.
const FEW_STREAMS: usize = 32;

/// A core's hub with its inbox.
pub struct Watching {
    hub: RefCell<Hub>,
    core: CoreId,
    order: Arc<Order>,
    watchers: Arc<Watchers>,
    /// Events not yet settled, by revision.
    inbox: RefCell<BTreeMap<i64, SmallVec<Part, 1>>>,
    /// All shards are sending events to this core.
    open: Cell<bool>,
    /// Revisions up to this one may have parts that were staged before that, without events.
    incomplete_through: Cell<i64>,
    /// Number of watchers being created. They keep the event feed open.
    coming: Cell<usize>,
    streams: RefCell<HashMap<StreamId, Option<Waker>, FixedState>>,
    /// The tasks that read history, by [`Lag`].
    catchers: RefCell<[Option<Waker>; 2]>,
}

/// Guard that keeps the event feed open while a watcher is being created.
pub struct PendingWatcher<'a>(&'a Watching);

impl Drop for PendingWatcher<'_> {
    fn drop(&mut self) {
        self.0.coming.set(self.0.coming.get() - 1);
    }
}

/// A hasher without a random seed.
type FixedState = std::hash::BuildHasherDefault<std::hash::DefaultHasher>;

impl Watching {
    /// Creates a closed, empty hub.
    pub fn new(settings: Settings, core: CoreId, shared: &Shared) -> Self {
        Self {
            core,
            order: shared.order.clone(),
            watchers: shared.watchers.clone(),
            hub: RefCell::new(Hub::new(settings, 1, 0).within(shared.memory.clone())),
            inbox: RefCell::default(),
            open: Cell::new(false),
            incomplete_through: Cell::new(0),
            coming: Cell::new(0),
            streams: RefCell::default(),
            catchers: RefCell::default(),
        }
    }

    /// Starts delivery. All shards must be making events for what they stage from now on.
    pub fn open(&self) {
        let mut hub = self.hub.borrow_mut();
        hub.advance(self.order.settled());
        hub.compacted(self.order.oldest_readable());
        self.incomplete_through.set(self.order.last());
        self.open.set(true);
    }

    /// Whether events are being delivered.
    pub fn is_open(&self) -> bool {
        self.open.get()
    }

    /// Keeps the event feed open until the returned guard is dropped.
    pub fn coming(&self) -> PendingWatcher<'_> {
        self.coming.set(self.coming.get() + 1);
        PendingWatcher(self)
    }

    /// Gives up what only past watchers needed, even those that were never fully created.
    pub fn release_unused(&self) {
        let mut hub = self.hub.borrow_mut();
        self.watchers.set_held_bytes(self.core, hub.held_bytes());
        if self.coming.get() > 0 {
            return;
        }
        if hub.counts().watchers == 0 {
            self.watchers.set_interest(self.core, Interest::None);
            self.open.set(false);
            self.inbox.borrow_mut().clear();
            let delivered = hub.delivered();
            hub.leave_to_history(delivered);
        } else if hub.counts().prev_kv == 0 {
            self.watchers.set_interest(self.core, Interest::Events);
        }
    }

    /// Passes on events that this core has committed, and calls `wake` with the other cores that
    /// have to call [`Watching::deliver`].
    pub fn route(&self, parts: Vec<Part>, mut wake: impl FnMut(CoreId)) {
        match &self.watchers.router {
            Some(router) => {
                router.route(self.core, parts.into_iter(), |core| {
                    if core != self.core {
                        wake(core)
                    }
                });
                self.collect();
            }
            None if self.watchers.interest(self.core) == Interest::None => {}
            None => self.buffer(parts),
        }
    }

    /// Returns a settled revision, through which all events are in the inbox.
    fn collect(&self) -> i64 {
        let settled = self.order.settled();
        if let Some(router) = &self.watchers.router {
            self.buffer(router.take(self.core, settled));
        }
        settled
    }

    fn buffer(&self, parts: impl IntoIterator<Item = Part>) {
        let mut inbox = self.inbox.borrow_mut();
        for part in parts {
            let known = inbox.entry(part.revision()).or_default();
            if !known.iter().any(|known| Arc::ptr_eq(known, &part)) {
                known.push(part);
            }
        }
    }

    /// Drops the events of void revisions. Called between epochs.
    pub fn drop_void(&self) {
        self.watchers.router.iter().for_each(Router::end_epoch);
        let settled = self.collect();
        self.inbox.borrow_mut().split_off(&(settled + 1));
        self.incomplete_through
            .update(|through| through.min(settled));
    }

    /// The lowest revision that may have events for this core once it settles.
    pub fn next_unsettled(&self) -> Option<i64> {
        // Nothing is delivered while closed, so a wake-up would be useless.
        let next = self.open.get().then(|| self.hub.borrow().delivered() + 1)?;
        match next <= self.last_incomplete() {
            true => Some(next),
            false => self.inbox.borrow().keys().next().copied(),
        }
    }

    fn last_incomplete(&self) -> i64 {
        self.incomplete_through.get().max(self.watchers.omitted())
    }

    /// Delivers all settled events.
    pub fn deliver(&self) {
        if self.open.get() {
            self.with(|_| ());
        }
    }

    /// Runs `work` on the hub, then wakes the streams that gained output. The hub is brought up to
    /// date first, since nothing wakes this core for revisions that it does not watch.
    pub fn with<T>(&self, work: impl FnOnce(&mut Hub) -> T) -> T {
        let (settled, mut hub) = (self.collect(), self.hub.borrow_mut());
        if self.open.get() {
            let incomplete = settled.min(self.last_incomplete());
            if incomplete > hub.delivered() {
                hub.leave_to_history(incomplete);
            }
            let mut inbox = self.inbox.borrow_mut();
            while let Some(first) = inbox.first_entry().filter(|it| *it.key() <= settled) {
                hub.deliver_batch(join(first.remove()), settled);
            }
            hub.advance(settled);
        }
        let result = work(&mut hub);
        for range in hub.take_unwatched() {
            self.watchers
                .router
                .iter()
                .for_each(|it| it.unsubscribe(self.core, &range));
        }
        drop(hub);
        self.wake();
        result
    }

    fn wake(&self) {
        let ready = self.hub.borrow_mut().take_ready();
        let mut streams = self.streams.borrow_mut();
        let waiting = ready
            .into_iter()
            .filter_map(|it| streams.get_mut(&it)?.take());
        wake_in_steps(waiting);
        drop(streams);
        let hub = self.hub.borrow();
        for lag in Lag::ALL.into_iter().filter(|it| hub.has_waiting(*it)) {
            let catcher = self.catchers.borrow_mut()[lag as usize].take();
            catcher.into_iter().for_each(Waker::wake);
        }
    }

    /// Opens a stream for connection `owner`.
    pub fn open_stream(&self, owner: u64, random: u64) -> StreamId {
        let stream = self.hub.borrow_mut().open(owner, random);
        self.streams.borrow_mut().insert(stream, None);
        stream
    }

    /// Closes a stream and all its watchers.
    pub fn close_stream(&self, stream: StreamId) {
        self.with(|hub| hub.close(stream));
        let streams = &mut *self.streams.borrow_mut();
        streams.remove(&stream);
        if is_sparse(streams.len(), streams.capacity()) {
            streams.shrink_to_fit();
        }
    }

    /// Adds a watcher and queues the response on the stream. The inbox may gain unsettled events.
    pub fn create(&self, stream: StreamId, request: &CreateRequest) {
        let (range, router) = (&request.range, self.watchers.router.as_ref());
        let subscribes =
            router.filter(|_| !range.is_empty() && !self.hub.borrow().has_range(range));
        subscribes.inspect(|router| router.subscribe(self.core, range));
        self.with(|hub| {
            router.inspect(|_| hub.note_gaps());
            hub.set_held_elsewhere(self.watchers.held_elsewhere(self.core));
            hub.create(stream, request, hub.delivered());
            if !hub.has_range(range) {
                subscribes.inspect(|router| router.unsubscribe(self.core, range));
            }
        });
    }

    /// Bytes that the watchers hold.
    pub fn held_bytes(&self) -> usize {
        self.hub.borrow().held_bytes()
    }

    #[cfg(any(test, feature = "testing"))]
    pub fn held_for_calls(&self) -> [(&'static str, usize); 5] {
        let (counts, interest) = (
            self.hub.borrow().counts(),
            self.watchers.interest(self.core),
        );
        [
            ("watch streams", counts.streams),
            ("watchers", counts.watchers + self.coming.get()),
            ("feeds of events", (interest >= Interest::Events).into()),
            (
                "feeds of previous values",
                (interest >= Interest::Previous).into(),
            ),
            ("undelivered revisions", self.inbox.borrow().len()),
        ]
    }

    /// Waits for output and drains up to `max` responses, totaling at most about
    /// [`WATCH_DRAIN_BYTES`]. `each_max` is as in [`Hub::drain`].
    pub async fn next(
        &self,
        stream: StreamId,
        max: usize,
        each_max: impl Fn() -> usize,
    ) -> Vec<Response> {
        poll_fn(|cx| {
            let responses = self
                .hub
                .borrow_mut()
                .drain(stream, max, WATCH_DRAIN_BYTES, each_max());
            if responses.is_empty() {
                let mut streams = self.streams.borrow_mut();
                if let Some(waker) = streams.get_mut(&stream) {
                    *waker = Some(cx.waker().clone());
                }
                return Poll::Pending;
            }
            // Draining the stream may unblock watchers under backpressure.
            self.wake();
            Poll::Ready(responses)
        })
        .await
    }

    /// Waits until a watcher is lagging and returns its next catch-up step.
    pub async fn next_catch_up(&self, lag: Lag) -> CatchUp {
        poll_fn(|cx| match self.with(|hub| hub.next_catch_up(lag)) {
            CatchUp::Idle => {
                self.catchers.borrow_mut()[lag as usize] = Some(cx.waker().clone());
                Poll::Pending
            }
            step => Poll::Ready(step),
        })
        .await
    }
}

fn wake_in_steps(mut streams: impl Iterator<Item = Waker>) {
    streams.by_ref().take(FEW_STREAMS).for_each(Waker::wake);
    let mut rest = Vec::from_iter(streams).into_iter();
    if rest.len() == 0 {
        return;
    }
    let step = poll_fn(move |cx| {
        rest.by_ref().take(FEW_STREAMS).for_each(Waker::wake);
        if rest.len() == 0 {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    });
    spawn_as(Activity::Request, step);
}

/// All events of a revision, in order.
fn join(mut parts: SmallVec<Part, 1>) -> Part {
    if parts.len() == 1 {
        return parts.remove(0);
    }
    let mut events: Vec<Event> = parts.iter().flat_map(|it| it.events()).cloned().collect();
    events.sort_by_key(|event| event.revision);
    Arc::new(EventBatch::new(events))
}
