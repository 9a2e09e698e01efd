//! Drives a run: connect, prefill, measure, verify.

use std::rc::Rc;
use std::time::{Duration, Instant};

use super::check::Check;
use super::client::Shared;
use super::keys::Keys;
use super::load::{Load, Operation};
use super::record::Record;
pub use super::session::{Checked, Outcome};
use super::session::{DRAIN_TIMEOUT, Session, When};
use super::slot::Slot;
use super::watchers::Watchers;
use crate::client::{Options, Status, calls, within};
use crate::progress::{Progress, Stop};

const READ_LIMIT: Duration = Duration::from_secs(120);

/// Concurrent puts during the prefill.
const FILLERS: u64 = 64;

/// Runs a load on the current `LocalSet`.
///
/// # Errors
/// The server is unreachable at startup or rejects a setup request.
pub async fn run(
    load: &Load,
    options: &Options,
    stop: Stop,
    progress: &Progress,
) -> Result<Outcome, Status> {
    let (shared, record) = (Rc::new(Shared::new(load.clone())), Rc::new(Record::new()));
    let session = Session::open(options, load.conns, shared.clone()).await?;
    let slots = session.slots();
    let watchers = Watchers::start(&shared, &record, slots).await?;
    if load.needs_keys() {
        progress.say("filling the keys");
        let filled = fill(&shared, slots, stop).await;
        // A stop cancels the puts that are held back, which is no error.
        if !stop.is_set() {
            filled?;
        }
    }
    let when = When {
        schedule: &load.schedule,
        clients: load.clients,
        warmup: load.warmup,
        duration: load.duration,
        drain_timeout: drain_timeout(load),
        behind_max: None,
    };
    let outcome = session.hold(&record, &when, "measuring", stop, progress);
    let outcome = outcome.await?;
    progress.say("checking");
    let check = finish_check(&shared, &record, watchers, slots).await;
    Ok(Outcome { check, ..outcome })
}

/// The drain timeout, extended if the workload waits for leases to expire.
fn drain_timeout(load: &Load) -> Duration {
    let expires = load.mix.operations().any(|op| op == Operation::LeaseExpiry);
    let ttl = u64::try_from(load.lease_ttl).unwrap_or_default();
    if expires {
        DRAIN_TIMEOUT.max(Duration::from_secs(ttl * 3))
    } else {
        DRAIN_TIMEOUT
    }
}

async fn finish_check(
    shared: &Shared,
    record: &Record,
    watchers: Watchers,
    slots: &[Rc<Slot>],
) -> Option<Checked> {
    let check: &Check = &shared.check;
    watchers.finish(shared, record).await;
    if !check.is_on() {
        return None;
    }
    let read = async { check.read_back(&slots[0].channel().await?.ungated()).await };
    // Keep the measurements even if the server has since gone down.
    if let Err(status) = within(READ_LIMIT, read).await {
        check.fault(format!(
            "cannot read back the acknowledged writes: {status}"
        ));
    }
    let (faults, told, compared) = check.found();
    Some(Checked {
        compared,
        faults,
        told,
    })
}

async fn fill(shared: &Rc<Shared>, slots: &[Rc<Slot>], stop: Stop) -> Result<(), Status> {
    let load = &shared.load;
    let mut tasks = tokio::task::JoinSet::new();
    for part in 0..FILLERS {
        let slot = slots[part as usize % slots.len()].clone();
        let (shared, keys) = (shared.clone(), load.keys);
        let names = Keys::new(load.key_space, keys, load.key_size, 0);
        tasks.spawn_local(async move {
            let channel = slot.channel().await?;
            for number in (part..keys).step_by(FILLERS as usize) {
                if stop.is_set() {
                    break;
                }
                let put = calls::put(names.key(number), shared.value(Instant::now()));
                let header = channel.put(&put).await?.header;
                let revision = header.unwrap_or_default().revision;
                shared
                    .check
                    .acknowledged(&put.key, Some(&put.value), revision);
            }
            Ok::<(), Status>(())
        });
    }
    while let Some(result) = tasks.join_next().await {
        result.map_err(|e| Status::new(Status::INTERNAL, e.to_string()))??;
    }
    Ok(())
}
