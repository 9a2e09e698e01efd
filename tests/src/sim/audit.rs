//! Checks a quiescent node against the model: the settled revision, the state at many revisions,
//! the watch history and the leases. `world` calls it after each recovery and at the end of each
//! life without a crash.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use engine::error::Error;
use engine::keys::KeyRange;
use engine::watch::{CreateRequest, Kind};
use testkit::random::Random;

use crate::sim::client::Recorder;
use crate::sim::invariants::same_state;
use crate::sim::model::Watched;
use crate::sim::node::SimCore;
use crate::sim::tasks;

/// Timeout, in virtual time.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Compares the node with the model. The observer must be running.
pub async fn audit(
    cores: Rc<Vec<SimCore>>,
    book: Recorder,
    mut random: Random,
) -> Result<(), String> {
    let core = cores[random.below(cores.len() as u64) as usize].clone();
    // Lease expiry may still delete keys, so use a revision that the observer has fully seen.
    let settled = observed(&core, &book).await?;
    book.with(|model| model.close(settled))?;
    states(&core, &book, settled, &mut random).await?;
    history(&core, &book, settled, &mut random).await?;
    while !leases(&core, &book).await? {
        tasks::sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

/// Waits until the observer has seen every settled revision and this node has all that other nodes
/// acknowledged meanwhile. Returns the settled revision.
async fn observed(core: &SimCore, book: &Recorder) -> Result<i64, String> {
    let waited = tasks::timeout(TIMEOUT, async {
        loop {
            let settled = core.revision();
            let (through, told) = book.with(|model| (model.shown_through(), model.promise()));
            if through >= settled && settled >= told || book.failure().is_some() {
                return settled;
            }
            tasks::sleep(Duration::from_millis(1)).await;
        }
    });
    let settled = waited.await.or_else(|_| {
        let through = book.with(|model| model.shown_through());
        match core.revision() {
            // The node lacks acknowledged writes; the model reports that.
            settled if through >= settled => Ok(settled),
            settled => Err(format!(
                "a watcher was shown through {through} and no further; {settled} is settled"
            )),
        }
    })?;
    book.failure().map_or(Ok(settled), Err)
}

async fn states(
    core: &SimCore,
    book: &Recorder,
    settled: i64,
    random: &mut Random,
) -> Result<(), String> {
    let oldest = book.with(|model| model.compaction().1).max(1);
    let mut at = vec![oldest.min(settled), settled];
    at.extend((0..6).map(|_| random.between(oldest.min(settled) as u64, settled as u64) as i64));
    for revision in at {
        let reply = core.reads.range(&same_state::request(revision)).await;
        let reply = reply.map_err(|error| format!("a read at {revision} failed: {error}"))?;
        book.with(|model| model.check_state(revision, &reply))?;
    }
    refuses_compacted(core, book).await
}

/// Checks that an acknowledged compaction persists.
async fn refuses_compacted(core: &SimCore, book: &Recorder) -> Result<(), String> {
    let (compacted, _) = book.with(|model| model.compaction());
    if compacted < 2 {
        return Ok(());
    }
    match core.reads.range(&same_state::request(compacted - 1)).await {
        Err(Error::Compacted) => Ok(()),
        other => Err(format!(
            "a read below the compaction at {compacted} gave {other:?}"
        )),
    }
}

/// A watch of everything from an old revision shows the history once, in order.
async fn history(
    core: &SimCore,
    book: &Recorder,
    settled: i64,
    random: &mut Random,
) -> Result<(), String> {
    let oldest = book.with(|model| model.compaction().1).max(1);
    if oldest >= settled {
        return Ok(());
    }
    let start = random.between(oldest as u64 + 1, settled as u64) as i64;
    let stream = core.watches.open(0);
    let range = KeyRange::From("\0".into());
    let mut request = CreateRequest::new(range.clone(), start);
    request.prev_kv = random.one_in(2);
    let created = stream.create(&request).await;
    created.map_err(|error| format!("a watch from {start} was refused: {error}"))?;
    let mut watched = Watched {
        range,
        start,
        prev_kv: request.prev_kv,
        events: Vec::new(),
        through: settled,
    };
    let read = tasks::timeout(TIMEOUT, async {
        while watched
            .events
            .last()
            .is_none_or(|last| last.revision.main < settled)
        {
            for response in stream.next().await {
                match response.kind {
                    Kind::Events { batch, .. } => {
                        watched.events.extend(batch.events().iter().cloned());
                    }
                    Kind::Created | Kind::Progress => {}
                    other => return Err(format!("a watch from {start} was told {other:?}")),
                }
            }
        }
        Ok(())
    });
    read.await
        .map_err(|_| format!("a watch from {start} did not reach {settled}"))??;
    watched
        .events
        .retain(|event| event.revision.main <= settled);
    book.with(|model| model.check_watched(&watched))
}

/// Compares the leases. Returns false if one expired during the read, since the model does not know
/// yet which keys it deleted.
async fn leases(core: &SimCore, book: &Recorder) -> Result<bool, String> {
    let settled = observed(core, book).await?;
    book.with(|model| model.close(settled))?;
    let failed = |error: Error| format!("leases could not be read: {error}");
    let (_, ids) = core.leases.list().await.map_err(failed)?;
    let mut found = BTreeMap::new();
    for id in ids {
        found.insert(id, core.leases.keys(id).await.map_err(failed)?);
    }
    let (_, left) = core.leases.list().await.map_err(failed)?;
    found.retain(|id, _| left.contains(id));
    // Keys are detached from a lease before their deletion has settled.
    if core.context().order.last() != settled {
        return Ok(false);
    }
    book.with(|model| model.check_leases(&found))?;
    Ok(true)
}
