//! A core's watch tasks: subscribing to the shards' events, reading history for lagging watchers,
//! and periodic progress notifications.

use std::rc::Rc;
use std::time::Duration;

use crate::env::Env;
use crate::error::Error;
use crate::event::Event;
use crate::keys::KeyRange;
use crate::node::core::Core;
use crate::node::message::{History, InterestBarrier};
use crate::node::order::Interest;
use crate::node::route::shard_of;
use crate::node::task::yield_now;
use crate::watch::{CatchUp, Job};

/// Maximum interval between checks for due progress notifications.
const PROGRESS_EVERY: Duration = Duration::from_millis(500);

/// Minimum interval between those checks.
const PROGRESS_EVERY_MIN: Duration = Duration::from_millis(50);

impl<E: Env> Core<E> {
    /// Subscribes this core to all shards' events, with previous values if `previous`. On return,
    /// every event after the hub's delivered revision either arrives here or is read from history.
    pub(crate) async fn want_events(&self, previous: bool) -> Result<(), Error> {
        let wanted = if previous {
            Interest::Previous
        } else {
            Interest::Events
        };
        if self.context.interest() >= wanted && self.context.watching.is_open() {
            return Ok(());
        }
        self.context
            .order
            .set_interest(self.context.core, wanted.max(self.context.interest()));
        // Barrier: once a core replies, it sends events for everything it evaluates.
        self.shards.ask_cores(|| InterestBarrier).await?;
        if !self.context.watching.is_open() {
            // Changes evaluated before the barrier may have no events. Wait for them to settle.
            while self.context.order.settled() < self.context.order.last() {
                let seen = self.context.order.last();
                match self.context.settled(seen).await {
                    Ok(()) => break,
                    // The revision may be void, so check again.
                    Err(Error::LeaderChanged) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        if !self.context.watching.is_open() {
            let compacted = self.context.order.compacted();
            self.context
                .watching
                .open(self.context.order.settled(), compacted);
            self.context.settle();
        }
        Ok(())
    }

    /// Task that reads history for lagging watchers. Live delivery never waits for it.
    pub async fn catch_up(self: Rc<Self>) {
        loop {
            match self.context.watching.next_catch_up().await {
                CatchUp::Read(job) => self.read_history(job).await,
                CatchUp::Again | CatchUp::Idle => {}
            }
            yield_now::<E>().await;
        }
    }

    async fn read_history(&self, job: Job) {
        let id = job.id;
        match self.history(&job).await {
            Ok((events, through)) => {
                self.context
                    .watching
                    .with(|hub| hub.complete_job(id, events, through));
            }
            Err(error @ (Error::Damaged(_) | Error::Storage(_))) => {
                tracing::error!(%error, "the history of a watcher cannot be read");
                let reason = error.to_string();
                self.context.watching.with(|hub| hub.broken(id, &reason));
            }
            Err(error) => {
                tracing::debug!(%error, "history for a watcher could not be read");
                self.context.watching.with(|hub| hub.failed(id));
                if self.context.stopped().is_some() {
                    // Retrying cannot succeed once the node has stopped.
                    std::future::pending::<()>().await;
                }
            }
        }
    }

    async fn history(&self, job: &Job) -> Result<(Vec<Event>, i64), Error> {
        let wanted = History {
            range: job.range.clone(),
            from: job.from,
            through: job.through,
            no_put: job.filters.no_put,
            no_delete: job.filters.no_delete,
            previous: job.prev_kv,
            revisions_max: job.revisions_max,
            bytes_max: job.bytes_max,
        };
        let found = match &job.range {
            KeyRange::One(key) => {
                let shard = shard_of(key, self.context.shards);
                vec![self.ask(shard, wanted).await?]
            }
            _ => self.shards.ask_all(|| wanted.clone()).await?,
        };
        let mut events = Vec::new();
        let mut through = job.through;
        for mut past in found {
            events.append(&mut past.events);
            through = through.min(past.through);
        }
        events.retain(|event| event.revision.main <= through);
        events.sort_by_key(|event| event.revision);
        Ok((events, through))
    }

    /// Task that sends periodic progress notifications.
    pub async fn notify_progress(self: Rc<Self>) {
        let grain = self.context.watching.with(|hub| hub.progress_grain_ns());
        let every = Duration::from_nanos(grain).clamp(PROGRESS_EVERY_MIN, PROGRESS_EVERY);
        loop {
            E::sleep(every).await;
            if self.context.stopped().is_some() {
                return;
            }
            let now = self.context.clock.now_ns();
            self.context.watching.with(|hub| hub.progress_tick(now));
            if self.context.watching.close_if_idle() {
                self.context
                    .order
                    .set_interest(self.context.core, Interest::None);
            }
        }
    }
}
