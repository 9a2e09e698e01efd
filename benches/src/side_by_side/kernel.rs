//! Counts the members' wake-ups, system calls and page faults in the measured time of a load.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::{io, thread};

use loadgen::progress::Progress;
use testkit::process::usage_of;

use super::perf::Perf;
use crate::schedstat::{READ_INTERVAL, Schedstat};

/// The label of a load's progress bar between the warm-up and the end of the measured time.
pub const MEASURING: &str = "measuring";

/// Sums over the members.
#[derive(Clone, Copy, Debug)]
pub struct Counts {
    pub wake_ups: u64,
    pub system_calls: Option<u64>,
    pub page_faults: u64,
}

/// Runs `load`, and counts while it labels `progress` as [`MEASURING`]. Another thread reads the
/// counters, so that no request waits for that. There are no counts if this thread was stalled for
/// all of the measured time.
pub async fn count_during<T>(
    load: impl Future<Output = Result<T, String>>,
    progress: &Progress,
    pids: Vec<u32>,
    with_system_calls: bool,
) -> Result<(T, Option<Counts>), String> {
    let perf = with_system_calls.then(|| Perf::attach(&pids));
    let perf = perf.transpose().map_err(|e| e.to_string())?;
    let (edge, edges) = sync_channel(2);
    let counter = thread::spawn(move || {
        let has_begun = edges.recv().is_ok();
        has_begun.then(|| count_until(&edges, &pids, perf))
    });
    let (mut load, mut is_measuring) = (pin!(load), false);
    let outcome = poll_fn(|cx| {
        let polled = load.as_mut().poll(cx);
        if is_measuring != (progress.label() == MEASURING) {
            is_measuring = !is_measuring;
            // A counter that has failed gives its reason below.
            let _ = edge.send(());
        }
        polled
    })
    .await;
    drop(edge);
    let counts = counter.join().expect("the counter does not panic");
    Ok((outcome?, counts.transpose().map_err(|e| e.to_string())?))
}

fn count_until(end: &Receiver<()>, pids: &[u32], mut perf: Option<Perf>) -> io::Result<Counts> {
    let mut schedstat = Schedstat::start(pids.to_vec())?;
    let faults_before = page_faults(pids)?;
    perf.iter_mut().try_for_each(Perf::start)?;
    while end.recv_timeout(READ_INTERVAL) == Err(RecvTimeoutError::Timeout) {
        schedstat.read()?;
    }
    schedstat.read()?;
    Ok(Counts {
        wake_ups: schedstat.total().wake_ups,
        page_faults: page_faults(pids)? - faults_before,
        system_calls: perf.map(Perf::finish).transpose()?,
    })
}

fn page_faults(pids: &[u32]) -> io::Result<u64> {
    let of = |pid: &u32| Ok(usage_of(&pid.to_string())?.page_faults);
    pids.iter().map(of).sum()
}
