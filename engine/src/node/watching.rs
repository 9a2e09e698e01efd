//! One core's watchers. Events arrive from all shards before they settle and are delivered to the
//! hub in revision order afterwards. Watch stream tasks wait here for responses.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, HashMap};
use std::future::poll_fn;
use std::task::{Poll, Waker};

use crate::event::Event;
use crate::ids::CoreId;
use crate::limits::WATCH_DRAIN_BYTES;
use crate::node::order::Order;
use crate::node::shared::watchers::Watchers;
use crate::watch::{CatchUp, CreateRequest, Hub, Response, Settings, StreamId};

/// A core's hub with its inbox.
pub struct Watching {
    hub: RefCell<Hub>,
    /// Events not yet settled, by revision, and the epoch in which they were committed.
    inbox: RefCell<BTreeMap<i64, (u64, Vec<Event>)>>,
    /// All shards are sending events to this core, so deliveries are complete.
    open: Cell<bool>,
    /// Number of watchers being created. They keep the event feed open.
    coming: Cell<usize>,
    /// Event batches received, by sending core.
    event_batches: RefCell<Vec<u64>>,
    /// A settled revision whose delivery is waiting for `event_batches` to reach these counts.
    due: RefCell<Option<(i64, Vec<u64>)>>,
    streams: RefCell<HashMap<StreamId, Option<Waker>, FixedState>>,
    catcher: RefCell<Option<Waker>>,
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
    /// Creates a closed, empty hub for a node with `cores` cores.
    pub fn new(settings: Settings, cores: u16) -> Self {
        Self {
            hub: RefCell::new(Hub::new(settings, 1, 0)),
            inbox: RefCell::default(),
            open: Cell::new(false),
            coming: Cell::new(0),
            event_batches: RefCell::new(vec![0; usize::from(cores)]),
            due: RefCell::default(),
            streams: RefCell::default(),
            catcher: RefCell::default(),
        }
    }

    /// Starts delivery. All shards must be sending the events after `delivered`.
    pub fn open(&self, delivered: i64, compacted: i64) {
        self.hub.borrow_mut().advance(delivered);
        self.hub.borrow_mut().compacted(compacted);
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

    /// Stops delivery if there are no watchers. Returns whether it did.
    pub fn close_if_idle(&self) -> bool {
        let empty = self.coming.get() == 0 && self.hub.borrow().counts().watchers == 0;
        let idle = self.open.get() && empty;
        if idle {
            self.open.set(false);
            self.inbox.borrow_mut().clear();
            self.due.borrow_mut().take();
        }
        idle
    }

    /// Buffers events committed in `epoch`, which arrive in order per shard. Events for the same
    /// revision from an earlier epoch are void and are discarded.
    pub fn take_events(&self, epoch: u64, events: Vec<Event>) {
        let mut inbox = self.inbox.borrow_mut();
        for event in events {
            let found = inbox.entry(event.revision.main).or_default();
            if found.0 < epoch {
                *found = (epoch, Vec::new());
            }
            if found.0 == epoch {
                found.1.push(event);
            }
        }
    }

    /// Counts an event batch received from another core.
    pub fn count_event_batch(&self, from: CoreId) {
        if let Some(count) = self.event_batches.borrow_mut().get_mut(from.0 as usize) {
            *count += 1;
        }
    }

    /// The lowest buffered revision waiting to settle. `None` while delivery is waiting for event
    /// batches, since their arrival triggers it.
    pub fn next_unsettled(&self) -> Option<i64> {
        // Nothing is delivered while closed, so a wake-up would be useless.
        if !self.open.get() || self.due.borrow().is_some() {
            return None;
        }
        self.inbox
            .borrow()
            .first_key_value()
            .map(|(revision, _)| *revision)
    }

    /// Delivers all settled events. A revision can settle while another core's events for it are
    /// still in the mailbox, so delivery waits for every batch sent before it settled.
    pub fn deliver(&self, order: &Order, watchers: &Watchers, core: CoreId) {
        while self.open.get() {
            let due = self.due.borrow_mut().take();
            let (settled, event_batches) = match due {
                Some(due) => due,
                None => {
                    let settled = order.settled();
                    if watchers.event_batches_to(core).eq(self
                        .event_batches
                        .borrow()
                        .iter()
                        .copied())
                    {
                        (settled, Vec::new())
                    } else {
                        (settled, watchers.event_batches_to(core).collect())
                    }
                }
            };
            let taken = self.event_batches.borrow();
            if event_batches
                .iter()
                .zip(taken.iter())
                .any(|(sent, taken)| taken < sent)
            {
                *self.due.borrow_mut() = Some((settled, event_batches));
                return;
            }
            drop(taken);
            self.deliver_through(settled);
            if order.settled() == settled {
                return;
            }
        }
    }

    fn deliver_through(&self, settled: i64) {
        {
            let mut hub = self.hub.borrow_mut();
            loop {
                let mut inbox = self.inbox.borrow_mut();
                let Some(first) = inbox.first_entry().filter(|first| *first.key() <= settled)
                else {
                    break;
                };
                let (_, mut events) = first.remove();
                events.sort_by_key(|event| event.revision);
                hub.deliver(events, settled);
            }
            hub.advance(settled);
        }
        self.wake();
    }

    /// Runs `work` on the hub, then wakes the streams that gained output.
    pub fn with<T>(&self, work: impl FnOnce(&mut Hub) -> T) -> T {
        let result = work(&mut self.hub.borrow_mut());
        self.wake();
        result
    }

    fn wake(&self) {
        let ready = self.hub.borrow_mut().take_ready();
        let mut streams = self.streams.borrow_mut();
        for stream in ready {
            if let Some(waker) = streams.get_mut(&stream).and_then(Option::take) {
                waker.wake();
            }
        }
        drop(streams);
        if self.hub.borrow().counts().slow > 0
            && let Some(waker) = self.catcher.borrow_mut().take()
        {
            waker.wake();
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
        self.streams.borrow_mut().remove(&stream);
    }

    /// Adds a watcher and queues the response on the stream. `elsewhere` is the bytes held by
    /// watchers on other cores.
    pub fn create(
        &self,
        stream: StreamId,
        request: &CreateRequest,
        settled: i64,
        elsewhere: usize,
    ) {
        self.with(|hub| {
            hub.set_held_elsewhere(elsewhere);
            hub.create(stream, request, settled)
        });
    }

    /// Bytes that the watchers hold.
    pub fn held_bytes(&self) -> usize {
        self.hub.borrow().held_bytes()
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
    pub async fn next_catch_up(&self) -> CatchUp {
        poll_fn(|cx| match self.with(Hub::next_catch_up) {
            CatchUp::Idle => {
                *self.catcher.borrow_mut() = Some(cx.waker().clone());
                Poll::Pending
            }
            step => Poll::Ready(step),
        })
        .await
    }
}
