//! Benchmarks Stoa's real WAL writer on the server's runtime, including framing, group commit and
//! segment rotation. Each client appends one entry at a time and waits until it is durable.

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::rc::Rc;
use std::sync::mpsc::{Sender, channel};
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use engine::format::identity::Identity;
use engine::ids::{GroupId, LaneId};
use engine::wal::{FrameHead, Lane, LaneOptions, WalError};
use futures::channel::oneshot;
use futures::future::{Either, join_all, select};
use runtime::disk::DirectDisk;
use runtime::executor::{ExecutorConfig, Runtime, start};
use runtime::timer::Sleep;

use super::case::{Case, Pattern};
use super::priority::Watch;
use super::recorder::{Interval, Recorder};

/// The smallest segment, for a disk that is slow to fill one.
const SEGMENT_BYTES_MIN: u64 = 2 << 20;
/// How long to retry after `NoSpace` while segments are being released.
const FULL_LIMIT: Duration = Duration::from_secs(2);
/// Release the durable prefix every this many entries, so that segments are recycled.
const RELEASE_EVERY: u64 = 256;

#[derive(Clone)]
struct Job {
    root: PathBuf,
    case: Case,
    segment_bytes: u64,
    interval: Interval,
    begin: Arc<Barrier>,
    result: Sender<io::Result<Recorder>>,
}

/// Measures `case.logs` lanes in `root`, each on its own executor with `case.depth` clients.
pub fn run(
    root: &Path,
    case: &Case,
    segment_bytes: u64,
    interval: &Interval,
    runtime: Runtime,
) -> io::Result<Recorder> {
    let (result, results) = channel();
    let job = Job {
        root: root.to_owned(),
        case: *case,
        segment_bytes: segment_bytes.max(SEGMENT_BYTES_MIN),
        interval: *interval,
        begin: Arc::new(Barrier::new(case.logs)),
        result,
    };
    let cores = u16::try_from(case.logs).map_err(io::Error::other)?;
    let executors = start(
        &ExecutorConfig {
            runtime,
            ..ExecutorConfig::new(cores)
        },
        vec![job; case.logs],
        |core, job| core_loop(core.0, job),
    );
    let executors = executors.map_err(io::Error::other)?;
    for exit in executors.join() {
        if let runtime::executor::Ending::Panicked(why) = exit.ending {
            return Err(io::Error::other(format!(
                "the log's executor panicked: {why}"
            )));
        }
    }
    let mut all = Recorder::new(interval.zero);
    for measured in results.iter() {
        all.merge(&measured?);
    }
    Ok(all)
}

async fn core_loop(core: u16, job: Job) {
    let measured = measure(core, &job).await;
    // Nothing to do if the caller has already failed and dropped the receiver.
    let _ = job.result.send(measured);
}

async fn measure(core: u16, job: &Job) -> io::Result<Recorder> {
    let lane = create(core, job).await;
    // Reach the barrier even on failure, or the other cores would hang.
    job.begin.wait();
    let lane = lane?;
    let running = lane.clone();
    let mut running = pin!(running.run());
    let clients = pin!(clients(&lane, job));
    let measured = match select(clients, &mut running).await {
        Either::Left((measured, _)) => measured,
        Either::Right((ended, _)) => {
            ended.map_err(of_log)?;
            return Err(io::Error::other("the WAL stopped unexpectedly"));
        }
    };
    lane.stop();
    running.await.map_err(of_log)?;
    measured.map_err(of_log)
}

async fn create(core: u16, job: &Job) -> io::Result<Lane> {
    let disk = DirectDisk::open(&job.root).await?.shared();
    let options = LaneOptions {
        durable_writes: job.case.pattern == Pattern::Wal,
        segment_bytes: job.segment_bytes,
        spare_segments: 1,
        keep_segments: 3,
        ..LaneOptions::default()
    };
    let identity = Identity::new(1, 1);
    let lane = Lane::create(
        disk,
        String::new(),
        LaneId(core),
        1,
        identity,
        None,
        options,
    );
    lane.await.map_err(of_log)
}

/// Converts a WAL error, keeping the kind that [`super::results::Failure`] uses to identify disk
/// faults.
fn of_log(error: WalError) -> io::Error {
    let kind = match &error {
        WalError::Io(failure) => failure.source.kind(),
        WalError::Corrupt { .. } => io::ErrorKind::InvalidData,
        WalError::NoSpace => io::ErrorKind::StorageFull,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

/// Warms the lane up until its spare segment is ready, then runs and measures all clients.
async fn clients(lane: &Lane, job: &Job) -> Result<Recorder, WalError> {
    // Past the limit, measuring starts without the spare segment.
    let (warm, limit) = (Instant::now(), job.interval.setup * 3);
    while lane.stats().ready == 0 && warm.elapsed() < limit && !job.interval.stop.is_set() {
        one(lane, &[0; 64]).await?;
    }
    let recorder = Rc::new(RefCell::new(Recorder::new(job.interval.zero)));
    let payload = super::files::random(job.case.block_bytes);
    let begin = Instant::now();
    let watch = Watch::begin();
    let client = || async {
        while !job.interval.is_over(begin) {
            let began = Instant::now();
            one(lane, &payload).await?;
            let mut recorder = recorder.borrow_mut();
            recorder.record(began, Instant::now());
            if recorder.count.is_multiple_of(RELEASE_EVERY) {
                lane.release(lane.durable());
            }
        }
        Ok(())
    };
    let ended = join_all((0..job.case.depth).map(|_| client())).await;
    ended.into_iter().collect::<Result<(), WalError>>()?;
    let mut recorder = recorder.replace(Recorder::new(job.interval.zero));
    recorder.waited = watch.end();
    Ok(recorder)
}

/// Appends one entry and waits until it is durable.
async fn one(lane: &Lane, payload: &[u8]) -> Result<(), WalError> {
    let head = FrameHead {
        group: GroupId(0),
        kind: 1,
        term: 1,
        index: 1,
    };
    let begin = Instant::now();
    loop {
        let (durable, wait) = oneshot::channel();
        let done = Box::new(move |result| {
            // The receiver is dropped only if the run has failed.
            let _ = durable.send(result);
        });
        match lane.append(head, &[payload], Some(done)) {
            Ok(_) => return wait.await.unwrap_or(Err(WalError::Stopped)),
            // Retry while the next segment is being prepared. That wait counts as client latency.
            Err(WalError::NoSpace) if begin.elapsed() > FULL_LIMIT => {
                return Err(WalError::NoSpace);
            }
            Err(WalError::Busy | WalError::NoSpace) => {
                lane.release(lane.durable());
                Sleep::new(Duration::from_micros(200)).await;
            }
            Err(error) => return Err(error),
        }
    }
}
