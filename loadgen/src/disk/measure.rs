//! Runs one case: prepares its files, spawns a thread per log and merges the results.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};
use std::{io, thread};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use runtime::executor::{Runtime, check_io_uring};
use tuning::Durable;

use super::background::Checkpoint;
use super::case::{Case, Pattern};
use super::files::{self, WorkDir};
use super::priority::Watch;
use super::recorder::{Interval, Recorder};
use super::uring::{self, Shape};
use super::{etcd, wal};

/// Fixed seed for random offsets, so that every run uses the same sequence.
pub const SEED: u64 = 1;
/// Size of the overwritten file.
pub const FILE_BYTES: u64 = 64 << 20;
/// Size of each file when writing parallel logs.
const LOG_BYTES: u64 = 16 << 20;
/// Size of the file for unsynced buffered writes.
const UNSYNCED_BYTES: u64 = 16 << 20;
/// Total appended bytes, across all logs, at which an append case stops.
const APPEND_BYTES: u64 = 512 << 20;
/// Space for everything but the parallel logs: overwritten files, an appended file or log segments,
/// and a checkpoint.
const OTHER_BYTES: u64 = 1 << 30;

/// Free space required for a run with up to `logs` parallel logs.
pub fn bytes_needed(logs: usize) -> u64 {
    // Buffered and direct writes use separate files.
    OTHER_BYTES + 2 * LOG_BYTES * logs as u64
}

#[derive(Clone, Debug)]
pub struct Measurement {
    pub case: Case,
    pub recorder: Recorder,
}

impl Measurement {
    pub fn per_second(&self) -> f64 {
        self.recorder.count as f64 / self.recorder.length().as_secs_f64().max(1e-9)
    }

    /// The latency at `quantile`, from 0 to 1.
    pub fn quantile(&self, quantile: f64) -> Duration {
        Duration::from_nanos(self.recorder.histogram.value_at_quantile(quantile))
    }

    /// The mean latency. At depth 1 this is the sustained cost of a write, which is far above the
    /// median on a disk throttled in bursts.
    pub fn mean(&self) -> Duration {
        Duration::from_nanos(self.recorder.histogram.mean() as u64)
    }

    pub fn durable(&self) -> Durable {
        let us = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        Durable {
            p50_us: us(self.quantile(0.5)),
            mean_us: us(self.mean()),
            p99_us: us(self.quantile(0.99)),
        }
    }

    pub fn max(&self) -> Duration {
        Duration::from_nanos(self.recorder.histogram.max())
    }
}

/// Measures `case` in `work` for the length of `interval`. The WAL patterns run on `runtime`.
///
/// # Errors
/// `InvalidInput` if the disk does not support the pattern (no direct I/O, or the block is too
/// small), or any I/O error.
pub fn run(
    work: &WorkDir,
    case: &Case,
    interval: &Interval,
    runtime: Runtime,
) -> io::Result<Measurement> {
    let beside = case
        .background
        .then(|| Checkpoint::start(work, interval))
        .transpose()?;
    let recorder = match case.pattern {
        Pattern::Wal | Pattern::WalWriteSync => {
            let root = tempfile::tempdir_in(work.path())?;
            // A lane fills two segments, which should take as long as filling one file.
            let name = file_name(case.pattern, 0);
            let (_, bytes) = work.written(&name, FILE_BYTES, interval.setup, interval.stop)?;
            wal::run(root.path(), case, bytes / 2, interval, runtime)?
        }
        _ => run_threads(work, case, interval)?,
    };
    if let Some(beside) = beside {
        beside.finish()?;
    }
    // Flush file removals now so that they do not disturb the next case.
    work.sync()?;
    match recorder.count {
        0 => Err(io::ErrorKind::Interrupted.into()),
        _ => Ok(Measurement {
            case: *case,
            recorder,
        }),
    }
}

fn run_threads(work: &WorkDir, case: &Case, interval: &Interval) -> io::Result<Recorder> {
    let names: Vec<String> = (0..case.logs)
        .map(|log| file_name(case.pattern, log))
        .collect();
    let files = names.iter().map(|name| prepare(work, case, name, interval));
    let files: Vec<(File, u64)> = files.collect::<io::Result<_>>()?;
    let barrier = Arc::new(Barrier::new(case.logs));
    let drive = |(file, bytes): (File, u64)| {
        let barrier = barrier.clone();
        move || {
            barrier.wait();
            let watch = Watch::begin();
            let mut recorder = drive(work, &file, bytes, case, interval)?;
            recorder.waited = watch.end();
            Ok(recorder)
        }
    };
    let measured: Vec<io::Result<Recorder>> = thread::scope(|scope| {
        let threads: Vec<_> = files
            .into_iter()
            .map(|file| scope.spawn(drive(file)))
            .collect();
        let ended = |thread: thread::ScopedJoinHandle<'_, _>| {
            let panicked = |_| Err(io::Error::other("a driver panicked"));
            thread.join().unwrap_or_else(panicked)
        };
        threads.into_iter().map(ended).collect()
    });
    let mut all = Recorder::new(interval.zero);
    for one in measured {
        all.merge(&one?);
    }
    for name in &names {
        clean_up(work, case, name);
    }
    Ok(all)
}

/// Buffered and direct writes use separate files, to avoid interfering through the page cache.
fn file_name(pattern: Pattern, log: usize) -> String {
    let kind = match pattern {
        Pattern::AppendFdatasync => "appended",
        Pattern::BufferedUnsynced => "unsynced",
        Pattern::OverwriteFdatasync | Pattern::OverwriteFdatasyncUring => "buffered",
        _ => "direct",
    };
    format!("{kind}-{log}")
}

/// Removes files whose dirty pages or size would affect the next case.
fn clean_up(work: &WorkDir, case: &Case, name: &str) {
    if matches!(
        case.pattern,
        Pattern::AppendFdatasync | Pattern::BufferedUnsynced
    ) {
        work.forget(name);
    }
}

/// Opens one log's file as the pattern requires. Also returns the size of the region to use.
fn prepare(
    work: &WorkDir,
    case: &Case,
    name: &str,
    interval: &Interval,
) -> io::Result<(File, u64)> {
    let mut bytes = match case.pattern {
        Pattern::BufferedUnsynced => UNSYNCED_BYTES,
        Pattern::AppendFdatasync => {
            let room = files::free_bytes(work.path())?.saturating_sub(files::SPARE_BYTES);
            APPEND_BYTES.min(room / 2) / case.logs as u64
        }
        _ if case.logs > 1 => LOG_BYTES,
        _ => FILE_BYTES,
    };
    let (mut read, mut write) = (OpenOptions::new(), OpenOptions::new());
    let (read, write) = (read.read(true), write.write(true));
    let mut written = || {
        let (path, size) = work.written(name, bytes, interval.setup, interval.stop)?;
        bytes = size;
        io::Result::Ok(path)
    };
    let file = match case.pattern {
        Pattern::Etcd | Pattern::Wal | Pattern::WalWriteSync => File::open(work.path()),
        Pattern::AppendFdatasync => files::open(&work.empty(name)?, write, 0),
        Pattern::OverwriteFdatasync
        | Pattern::OverwriteFdatasyncUring
        | Pattern::BufferedUnsynced => {
            let path = written()?;
            // Warm the page cache so that partial-page writes need no read.
            io::copy(&mut File::open(&path)?, &mut io::sink())?;
            files::open(&path, write, 0)
        }
        Pattern::DirectDsync | Pattern::DirectDsyncPwrite => {
            files::open(&written()?, write, libc::O_DIRECT | libc::O_DSYNC)
        }
        Pattern::LinkedFsync | Pattern::SequentialWrite | Pattern::RandomWrite => {
            files::open(&written()?, write, libc::O_DIRECT)
        }
        Pattern::SequentialRead | Pattern::RandomRead => {
            files::open(&written()?, read, libc::O_DIRECT)
        }
    };
    Ok((file?, bytes))
}

fn drive(
    work: &WorkDir,
    file: &File,
    bytes: u64,
    case: &Case,
    interval: &Interval,
) -> io::Result<Recorder> {
    let (block, depth) = (case.block_bytes, case.depth);
    let places: &mut dyn Iterator<Item = u64> = match case.pattern {
        Pattern::AppendFdatasync => &mut once(block, bytes),
        Pattern::RandomRead | Pattern::RandomWrite => &mut random_offsets(block, bytes),
        _ => &mut round(block, bytes),
    };
    let shape = match case.pattern {
        Pattern::Etcd => return etcd::run(work.path(), block, depth, interval),
        Pattern::Wal | Pattern::WalWriteSync => {
            return Err(io::Error::other("the WAL has at least one executor"));
        }
        Pattern::AppendFdatasync
        | Pattern::OverwriteFdatasync
        | Pattern::OverwriteFdatasyncUring => Shape::WriteThenSync,
        Pattern::LinkedFsync => Shape::WriteLinkedSync,
        Pattern::SequentialRead | Pattern::RandomRead => Shape::Read,
        _ => Shape::Write,
    };
    let is_blocking = match case.pattern {
        Pattern::DirectDsyncPwrite | Pattern::BufferedUnsynced => true,
        Pattern::AppendFdatasync | Pattern::OverwriteFdatasync => depth == 1,
        pattern => !pattern.is_durable() && depth == 1 && check_io_uring().is_err(),
    };
    match is_blocking {
        true => blocking(file, shape, block, places, interval),
        false => uring::run(file, shape, block, depth, places, interval),
    }
}

/// Sequential block offsets for one pass over `bytes`.
fn once(block: usize, bytes: u64) -> impl Iterator<Item = u64> + Clone {
    let block = block as u64;
    (0..(bytes / block).max(1)).map(move |number| number * block)
}

/// Sequential block offsets that wrap around at `bytes`.
pub fn round(block: usize, bytes: u64) -> impl Iterator<Item = u64> {
    once(block, bytes).cycle()
}

/// Random block offsets below `bytes`.
fn random_offsets(block: usize, bytes: u64) -> impl Iterator<Item = u64> {
    let block = block as u64;
    let mut random = SmallRng::seed_from_u64(SEED);
    std::iter::repeat_with(move || random.random_range(0..(bytes / block).max(1)) * block)
}

/// Reads or writes blocks with plain system calls. A sync is timed with its write.
fn blocking(
    file: &File,
    shape: Shape,
    block: usize,
    offsets: &mut dyn Iterator<Item = u64>,
    interval: &Interval,
) -> io::Result<Recorder> {
    let mut recorder = Recorder::new(interval.zero);
    let mut buf = files::random(block);
    let begin = Instant::now();
    for (number, offset) in offsets.enumerate() {
        if interval.is_over(begin) {
            break;
        }
        buf[..8].copy_from_slice(&(number as u64).to_le_bytes());
        let began = Instant::now();
        match shape {
            Shape::Read => file.read_exact_at(&mut buf, offset)?,
            _ => file.write_all_at(&buf, offset)?,
        }
        if matches!(shape, Shape::WriteThenSync) {
            file.sync_data()?;
        }
        recorder.record(began, Instant::now());
    }
    Ok(recorder)
}
