//! A core's watch streams, and the tasks behind them: subscribing to the shards' events, reading
//! history for lagging watchers, and periodic progress notifications.

use std::rc::Rc;
use std::time::Duration;

use futures::future::join_all;

use crate::env::task::{next_period, yield_now};
use crate::error::Error;
use crate::event::Event;
use crate::keys::KeyRange;
use crate::limits::HELD_PAGES_BYTES;
use crate::mvcc::pages::HeldPages;
use crate::node::cores::context::{CoreContext, counts};
use crate::node::cores::message::size;
use crate::node::cores::shared::watchers::Interest;
use crate::node::execution::shards::Shards;
use crate::node::shard::history::{self, History, PastEvents};
use crate::watch::{CatchUp, CreateRequest, Hub, Job, Lag, Merge, Response, StreamId};

/// Maximum interval between checks for due progress notifications.
const PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// Minimum interval between those checks.
const PROGRESS_EVERY_MIN: Duration = Duration::from_millis(50);

/// Responses taken from a watch stream at a time.
const WATCH_DRAIN_MAX: usize = 128;

/// A step through the history takes about this multiple of its bytes.
const STEP_MEMORY_MULTIPLE: u64 = 5;

/// The revisions of a step while the memory is short.
const SMALL_STEP_REVISIONS: usize = 16;

/// What a shard may read beyond its equal share. It is read again for the next response.
const SURPLUS_BYTES_MAX: usize = 192 << 10;

/// Serves the watches of a core's clients.
pub struct Watches {
    context: Rc<CoreContext>,
    shards: Rc<Shards>,
}

impl Watches {
    pub(super) fn new(shards: &Rc<Shards>) -> Self {
        Self {
            context: shards.context.clone(),
            shards: shards.clone(),
        }
    }

    /// Opens a watch stream for connection `owner`. A connection's watchers share one limit. The
    /// server's internal watchers use owner 0.
    pub fn open(self: &Rc<Self>, owner: u64) -> WatchStream {
        let random = self.context.entropy.next_u64();
        WatchStream {
            watches: self.clone(),
            id: self.context.watching.open_stream(owner, random),
        }
    }

    /// Subscribes this core to all shards' events, with previous values if `previous`. On return,
    /// every event after the hub's delivered revision either arrives here or is read from history.
    async fn want_events(&self, previous: bool) -> Result<(), Error> {
        let wanted = if previous {
            Interest::Previous
        } else {
            Interest::Events
        };
        let interest = self.context.watchers.interest(self.context.core);
        if interest >= wanted && self.context.watching.is_open() {
            return Ok(());
        }
        self.context
            .watchers
            .set_interest(self.context.core, wanted.max(interest));
        // Barrier: once a core replies, it sends events for everything it evaluates.
        self.shards.barrier().await?;
        if !self.context.watching.is_open() {
            self.context.watching.open();
        }
        Ok(())
    }

    /// Task that reads history for the watchers with `lag`. Live delivery never waits for it.
    pub(super) async fn catch_up(self: Rc<Self>, lag: Lag) {
        loop {
            match self.context.watching.next_catch_up(lag).await {
                CatchUp::Read(job) => self.read_history(job).await,
                CatchUp::Again | CatchUp::Idle => {}
            }
            self.context.relief.relieve();
            yield_now().await;
        }
    }

    async fn read_history(&self, mut job: Job) {
        let id = job.id;
        if !self
            .context
            .memory
            .could_fit(STEP_MEMORY_MULTIPLE * job.bytes_max as u64)
        {
            job.bytes_max = job.bytes_max.min(history::SMALL_BYTES / 4);
            job.revisions_max = job.revisions_max.min(SMALL_STEP_REVISIONS);
        }
        match self.history(&job).await {
            Ok((events, through)) => {
                self.context
                    .watching
                    .with(|hub| hub.complete_job(id, events, through));
            }
            Err(
                error @ (Error::Damaged(_)
                | Error::Io(_)
                | Error::Internal(_)
                | Error::NoMemoryForEvents),
            ) => {
                tracing::error!(%error, "failed to read watch history");
                let reason = error.to_string();
                self.context.watching.with(|hub| hub.broken(id, &reason));
            }
            Err(error) => {
                tracing::info!(target: "debug", %error, "failed to read watch history");
                self.context.watching.with(|hub| hub.failed(id));
                if self.context.stopped().is_some() {
                    // Retrying cannot succeed once the node has stopped.
                    std::future::pending::<()>().await;
                }
            }
        }
    }

    /// Reads one response's worth of history, and the revision through which it is complete. Each
    /// shard is asked for its share, and again while it is the one that is furthest behind.
    async fn history(&self, job: &Job) -> Result<(Vec<Event>, i64), Error> {
        let shards = self.shards.holders_since(&job.range, job.from)?;
        if shards.is_empty() {
            return Ok((Vec::new(), job.through));
        }
        // Half as much again, so that evenly spread keys seldom need a second round.
        let share = |all: usize| all.min((all + all / 2).div_ceil(shards.len()));
        let held = HeldPages::new(HELD_PAGES_BYTES);
        let mut merge = Merge::new(job, shards.len());
        loop {
            let (from, behind) = merge.behind();
            let wanted = History {
                held: held.clone(),
                range: job.range.clone(),
                from,
                through: job.through,
                no_put: job.filters.no_put,
                no_delete: job.filters.no_delete,
                previous: job.prev_kv,
                revisions_max: share(job.revisions_max),
                bytes_max: share(job.bytes_max)
                    .min(job.bytes_max / shards.len() + SURPLUS_BYTES_MAX),
            };
            let ask = |at: &usize| {
                let (wanted, bytes) = (wanted.clone(), size::alone(&wanted.range));
                let shard = self.shards.at(shards[*at]).limited(bytes);
                shard.call(async move |shard| history::read(&shard, &wanted).await)
            };
            for (at, past) in behind.iter().zip(join_all(behind.iter().map(ask)).await) {
                let PastEvents { events, through } = past?;
                merge.add(*at, events, through);
            }
            if let Some(done) = merge.advance() {
                return Ok(done);
            }
        }
    }

    /// Task that sends periodic progress notifications, and ends subscriptions that nobody needs.
    pub(super) async fn notify_progress(self: Rc<Self>) {
        let grain = self.context.watching.with(|hub| hub.progress_grain_ns());
        let every = Duration::from_nanos(grain).clamp(PROGRESS_EVERY_MIN, PROGRESS_EVERY);
        loop {
            next_period(every, self.context.core).await;
            if self.context.stopped().is_some() {
                return;
            }
            let now = self.context.clock.now_ns();
            self.context.watching.with(|hub| hub.progress_tick(now));
            self.context.watching.release_unused();
        }
    }
}

/// One client's watches. The stream closes on drop.
pub struct WatchStream {
    watches: Rc<Watches>,
    id: StreamId,
}

impl WatchStream {
    /// Adds a watcher. Its responses arrive through [`WatchStream::next`].
    ///
    /// # Errors
    /// The node is stopping.
    pub async fn create(&self, request: &CreateRequest) -> Result<(), Error> {
        let _coming = self.watches.context.watching.coming();
        self.watches.want_events(request.prev_kv).await?;
        self.watches.context.watching.create(self.id, request);
        self.watches.context.settler.settle();
        self.note_held();
        Ok(())
    }

    /// Rejects a create request with etcd's `reason`, in order with the other responses.
    pub fn refuse(&self, reason: String) {
        let refuse = |hub: &mut Hub| hub.refuse(self.id, reason);
        self.watches.context.watching.with(refuse);
    }

    /// Cancels a watcher.
    pub fn cancel(&self, watch_id: i64) {
        let settled = self.watches.context.order.settled();
        self.watches
            .context
            .watching
            .with(|hub| hub.cancel(self.id, watch_id, settled));
        self.note_held();
    }

    /// See [`Hub::withdraw`].
    pub fn withdraw(&self, may_read: impl Fn(&KeyRange) -> bool, reason: &str) {
        let withdraw = |hub: &mut Hub| hub.withdraw(self.id, may_read, &reason.into());
        self.watches.context.watching.with(withdraw);
        self.note_held();
    }

    /// Publishes the memory held by this core's watchers.
    fn note_held(&self) {
        let context = &self.watches.context;
        context
            .watchers
            .set_held_bytes(context.core, context.watching.held_bytes());
    }

    /// Requests a progress notification.
    pub fn progress(&self) {
        self.watches
            .context
            .watching
            .with(|hub: &mut Hub| hub.progress_request(self.id));
    }

    /// Waits for the next batch of responses.
    pub async fn next(&self) -> Vec<Response> {
        self.next_within(|| usize::MAX).await
    }

    /// Like [`WatchStream::next`], but splits a response of several revisions that exceeds what
    /// `bytes_max` returns when it is taken.
    pub async fn next_within(&self, bytes_max: impl Fn() -> usize) -> Vec<Response> {
        let context = &self.watches.context;
        let responses = context.watching.next(self.id, WATCH_DRAIN_MAX, bytes_max);
        let responses = responses.await;
        let events = responses.iter().map(Response::event_count).sum::<usize>();
        counts::add(&context.counts.events, events as u64);
        responses
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.watches.context.watching.close_stream(self.id);
        self.note_held();
    }
}
