//! Drives a run: connect, prefill, measure, verify.

use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};

use super::check::Checked;
use super::client::Shared;
use super::load::Load;
use super::start;
use super::watchers::Watchers;
use crate::client::{Options, Status, calls, within};
use crate::measured;
use crate::progress::{Progress, Stop};
use crate::session::{Outcome, Session, When, Worker};

/// Limits each put of the prefill, and the whole check.
const CALL_LIMIT: Duration = Duration::from_secs(120);

/// Concurrent puts of each thread during the prefill.
const FILLERS: usize = 64;

/// A finished run of one generator, or the sum of several.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Run {
    pub load: Load,
    pub endpoints: Vec<String>,
    pub outcome: Outcome,
    pub check: Option<Checked>,
    /// Why a part of the load did not run, if so.
    pub gaps: Vec<String>,
    /// Empty without `--start-at`.
    #[serde(default)]
    pub began: start::Began,
}

/// Runs a load. The caller's `LocalSet` is its first thread.
///
/// # Errors
/// The server is unreachable at startup or rejects a setup request, or the start time has passed.
pub async fn run(
    load: &Load,
    options: &Options,
    stop: Stop,
    progress: &Progress,
) -> Result<Run, String> {
    let shared = Arc::new(Shared::new(load.clone()));
    let prepare = async {
        let session = Session::open(options, load.threads, load.conns, shared.clone()).await?;
        let watchers = Watchers::start(&session).await?;
        if load.needs_keys() {
            progress.say("filling the keys");
            let filled = session
                .each(async move |worker, shared| fill(&worker, &shared, stop).await)
                .await;
            // A stop cancels the puts that are held back, which is no error.
            if !stop.is_set() {
                filled?;
            }
        }
        Ok::<_, Status>((session, watchers))
    };
    let (session, watchers) = prepare.await.map_err(|status| status.to_string())?;
    progress.say("waiting for the start");
    let when = When {
        begin: load.start_at.map(start::instant).transpose()?,
        ..load.when()
    };
    let mut behind = Vec::new();
    let settle = async { behind = watchers.finish(session.slot(), &shared).await };
    let outcome = session
        .hold_then(&when, "measuring", stop, progress, settle)
        .await;
    let mut outcome = outcome.map_err(|status| status.to_string())?;
    for status in behind.iter().filter(|_| load.is_fanout()) {
        measured::failed(&mut outcome.results.errors, status);
    }
    progress.say("checking");
    let is_cut = outcome.results.measured < load.duration;
    Ok(Run {
        load: load.clone(),
        endpoints: options.endpoints.clone(),
        outcome,
        check: finish_check(&session).await,
        began: start::began(options, when.begin.filter(|_| !is_cut)).await,
        gaps: Vec::from_iter(is_cut.then(|| "the run was interrupted".to_owned())),
    })
}

async fn finish_check(session: &Session<Shared>) -> Option<Checked> {
    let check = Some(&session.source().check).filter(|check| check.is_on())?;
    let read = async {
        check
            .read_back(&session.slot().channel().await?.ungated())
            .await
    };
    // Keep the measurements even if the server has since gone down.
    if let Err(status) = within(CALL_LIMIT, read).await {
        check.fault(format!(
            "cannot read back the acknowledged writes: {status}"
        ));
    }
    Some(check.found())
}

async fn fill(worker: &Worker, shared: &Shared, stop: Stop) -> Result<(), Status> {
    let put = async |(place, number): (usize, usize)| {
        let channel = worker.slots[place % worker.slots.len()].channel().await?;
        let value = shared.value(number as u64, Instant::now());
        let put = calls::put(shared.keys.key(number as u64), value);
        let header = within(CALL_LIMIT, channel.put(&put)).await?.header;
        let revision = header.unwrap_or_default().revision;
        shared
            .check
            .acknowledged(&put.key, Some(&put.value), revision);
        Ok(())
    };
    let numbers = worker.share.of(shared.keys.count() as usize).enumerate();
    stream::iter(numbers.take_while(|_| !stop.is_set()))
        .map(put)
        .buffer_unordered(FILLERS)
        .try_collect()
        .await
}
