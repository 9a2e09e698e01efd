//! Watchers for the fan-out workload and for `--check`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use proto::etcdserverpb as pb;
use tokio::sync::oneshot;

use super::client::Shared;
use super::keys::Keys;
use super::load::Operation;
use crate::client::{Status, calls, within};
use crate::session::{Record, Session, Slot, Worker};
use crate::threads::lock;

const DRAIN_TIMEOUT: Duration = Duration::from_secs(20);
const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(10);
const READ_LIMIT: Duration = Duration::from_secs(20);

/// Reports whether all watches of a stream were created.
type Ready = oneshot::Sender<Result<(), Status>>;

/// What one watch has received.
struct Received {
    /// The revision of each event, for `--check`.
    revisions: Vec<i64>,
    newest: i64,
}

type Watch = Arc<Mutex<Received>>;

#[derive(Default)]
pub(super) struct Watchers {
    watches: Vec<Watch>,
    /// The revision after which they start.
    after: i64,
}

impl Watchers {
    /// Starts the watchers the load needs, spread over the threads, and waits until all exist.
    pub async fn start(session: &Session<Shared>) -> Result<Watchers, Status> {
        let load = &session.source().load;
        let count = match (load.is_fanout(), load.check) {
            (true, _) => load.watchers,
            (false, true) => 1,
            (false, false) => return Ok(Watchers::default()),
        };
        let after = within(READ_LIMIT, newest(session.slot())).await?;
        let watch = |_| {
            Arc::new(Mutex::new(Received {
                revisions: Vec::new(),
                newest: after,
            }))
        };
        let watches: Vec<Watch> = (0..count).map(watch).collect();
        let all = watches.clone();
        let start =
            session.each(async move |worker, shared| start_streams(&worker, &shared, &all).await);
        start.await.map(|_| Watchers { watches, after })
    }

    /// Waits for all watchers to catch up, and checks their events against the acknowledged writes.
    /// Returns an error for each that stays behind.
    pub async fn finish(&self, slot: &Slot, shared: &Shared) -> Vec<Status> {
        let mut behind = Vec::new();
        if self.watches.is_empty() {
            return behind;
        }
        // If this read fails, fall back to the newest revision the check has recorded.
        let stored = within(READ_LIMIT, newest_change(slot, &shared.keys)).await;
        let revision = shared.check.newest().max(stored.unwrap_or_default());
        let limit = Instant::now() + DRAIN_TIMEOUT;
        for watch in &self.watches {
            while lock(watch).newest < revision && Instant::now() < limit {
                tokio::time::sleep(DRAIN_POLL_INTERVAL).await;
            }
            let Received { revisions, newest } = &*lock(watch);
            if *newest < revision {
                let text = format!(
                    "the store is at revision {revision}, but a watch only reached {newest} \
                     within {DRAIN_TIMEOUT:?}"
                );
                behind.push(Status::new(Status::DEADLINE_EXCEEDED, text.clone()));
                shared.check.fault(text);
            }
            shared.check.watched(revisions, self.after + 1);
        }
        behind
    }
}

/// Starts one thread's share of the streams.
async fn start_streams(worker: &Worker, shared: &Arc<Shared>, all: &[Watch]) -> Result<(), Status> {
    let streams: Vec<_> = all
        .chunks(shared.load.watches_per_stream.max(1) as usize)
        .collect();
    for (number, slot) in worker
        .share
        .of(streams.len())
        .zip(worker.slots.iter().cycle())
    {
        let (shared, record, slot) = (shared.clone(), worker.record.clone(), slot.clone());
        let (watches, (ready, is_ready)) = (streams[number].to_vec(), oneshot::channel());
        worker.spawn(async move {
            let mut ready = Some(ready);
            loop {
                let ended = follow(&shared, &record, &slot, &watches, &mut ready).await;
                let status = ended
                    .err()
                    .unwrap_or(Status::unavailable("the server ended a watch"));
                // A failure during setup aborts the run.
                if let Some(ready) = ready.take() {
                    return drop(ready.send(Err(status)));
                }
                record.failed(&status, Instant::now(), 1);
                tokio::time::sleep(Slot::PAUSE).await;
            }
        });
        let ended = |_| Status::unavailable("a watch was not created");
        within(READ_LIMIT, async { is_ready.await.map_err(ended)? }).await?;
    }
    Ok(())
}

async fn newest(slot: &Slot) -> Result<i64, Status> {
    let none = calls::read("stoa-loadgen");
    let answer = slot.channel().await?.range(&none).await?;
    Ok(answer.header.unwrap_or_default().revision)
}

/// The highest mod revision among the run's existing keys.
async fn newest_change(slot: &Slot, keys: &Keys) -> Result<i64, Status> {
    let (key, range_end) = keys.whole();
    let newest_first = pb::RangeRequest {
        key,
        range_end,
        limit: 1,
        keys_only: true,
        sort_order: pb::range_request::SortOrder::Descend.into(),
        sort_target: pb::range_request::SortTarget::Mod.into(),
        ..Default::default()
    };
    let answer = slot.channel().await?.range(&newest_first).await?;
    Ok(answer.kvs.first().map_or(0, |kv| kv.mod_revision))
}

/// Runs one stream of `watches` until it breaks. The next call resumes after their last events.
async fn follow(
    shared: &Shared,
    record: &Record,
    slot: &Slot,
    watches: &[Watch],
    ready: &mut Option<Ready>,
) -> Result<(), Status> {
    let (load, channel) = (&shared.load, slot.channel().await?);
    let (key, range_end) = shared.keys.whole();
    let create = |watch: &Watch| pb::WatchCreateRequest {
        key: key.clone(),
        range_end: range_end.clone(),
        start_revision: lock(watch).newest + 1,
        ..Default::default()
    };
    let [first, others @ ..] = watches else {
        return Ok(());
    };
    let mut stream = channel.watch(create(first))?;
    for watch in others {
        let create = pb::watch_request::RequestUnion::CreateRequest(create(watch));
        stream.send(&pb::WatchRequest {
            request_union: Some(create),
        })?;
    }
    // The server confirms watches in request order.
    let mut created = HashMap::new();
    while let Some(response) = stream.next().await? {
        if response.created && !response.canceled {
            let place = created.len();
            created.insert(response.watch_id, place);
        }
        let Some(watch) = created
            .get(&response.watch_id)
            .and_then(|place| watches.get(*place))
        else {
            return Err(Status::new(Status::ABORTED, response.cancel_reason));
        };
        let (mut received, now) = (lock(watch), Instant::now());
        if response.canceled {
            // Compacted events are gone, so resume at the compaction revision.
            let compacted = response.compact_revision - 1;
            received.newest = received.newest.max(compacted);
            return Err(Status::new(Status::ABORTED, response.cancel_reason));
        }
        if created.len() == others.len() + 1
            && let Some(ready) = ready.take()
        {
            let _ = ready.send(Ok(()));
        }
        for event in &response.events {
            let Some(kv) = &event.kv else { continue };
            if load.is_fanout()
                && let Some(due) = shared.due_of(&kv.value)
            {
                record.took(Operation::WatchFanout.name(), due, due, now);
            }
            if load.check {
                received.revisions.push(kv.mod_revision);
            }
            received.newest = received.newest.max(kv.mod_revision);
        }
    }
    Ok(())
}
