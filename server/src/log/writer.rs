//! The log writer thread and its bounded queue.

use std::io::{self, Write, stderr, stdout};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, TrySendError, sync_channel};
use std::time::{Duration, Instant, SystemTime};

use super::line;
use super::rotation::{self, RotatedFile};
use crate::log::settings::{LogOutput, Rotation};

/// Queue capacity: 16 MiB at 8 KiB per line.
const QUEUE_LINES: usize = 2048;

#[derive(Clone, Debug)]
pub struct Writer {
    queue: SyncSender<Job>,
    dropped: Arc<AtomicU64>,
}

#[derive(Debug)]
enum Job {
    Line(Vec<u8>),
    /// Acknowledged once all earlier lines are written.
    Flush(SyncSender<()>),
}

impl Writer {
    /// Opens the outputs and starts the thread. `rotation` applies to file outputs.
    pub fn start(outputs: &[LogOutput], rotation: Option<Rotation>) -> Result<Self, String> {
        let opened = outputs.iter().map(|output| open(output, rotation));
        let mut outputs = opened.collect::<Result<Vec<_>, _>>()?;
        Self::start_with(QUEUE_LINES, move |bytes| {
            for output in &mut outputs {
                // There is nowhere to report a failure to write the log.
                let _ = output.write_all(bytes);
            }
        })
    }

    pub fn start_with(
        lines: usize,
        sink: impl FnMut(&[u8]) + Send + 'static,
    ) -> Result<Self, String> {
        let (queue, jobs) = sync_channel(lines);
        let dropped = Arc::new(AtomicU64::new(0));
        let counter = dropped.clone();
        std::thread::Builder::new()
            .name("stoa-log".to_owned())
            .spawn(move || run(&jobs, &counter, sink))
            .map_err(|error| format!("cannot start the log thread: {error}"))?;
        Ok(Self { queue, dropped })
    }

    /// Queues a line, or drops and counts it if the queue is full. Never blocks.
    pub fn write(&self, line: Vec<u8>) {
        match self.queue.try_send(Job::Line(line)) {
            Ok(()) => {}
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => {
                self.dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    /// Waits up to `most` for all queued lines to be written.
    pub fn flush(&self, most: Duration) {
        let deadline = Instant::now() + most;
        let (done, answer) = sync_channel(1);
        let mut job = Job::Flush(done);
        // A full queue is retried, because `SyncSender` has no send with a deadline.
        while let Err(TrySendError::Full(back)) = self.queue.try_send(job) {
            if Instant::now() >= deadline {
                return;
            }
            job = back;
            std::thread::sleep(Duration::from_millis(1));
        }
        let _ = answer.recv_timeout(deadline.saturating_duration_since(Instant::now()));
    }

    pub fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }
}

fn open(output: &LogOutput, rotation: Option<Rotation>) -> Result<Box<dyn Write + Send>, String> {
    let path = match output {
        LogOutput::Stderr => return Ok(Box::new(stderr())),
        LogOutput::Stdout => return Ok(Box::new(stdout())),
        LogOutput::File(path) => path,
    };
    let opened: io::Result<Box<dyn Write + Send>> = match rotation {
        Some(rotation) => RotatedFile::open(path, rotation).map(|file| Box::new(file) as _),
        None => rotation::open(path).map(|file| Box::new(file) as _),
    };
    opened.map_err(|error| format!("--log-outputs: {}: {error}", path.display()))
}

/// Writes lines until all senders are gone, adding a warning whenever lines were dropped.
fn run(jobs: &Receiver<Job>, dropped: &AtomicU64, mut sink: impl FnMut(&[u8])) {
    let mut reported = 0;
    while let Ok(first) = jobs.recv() {
        // Lines are dropped only while the queue is full, so one check after draining it catches
        // every drop, and an idle process needs no periodic wake-up.
        for job in std::iter::once(first).chain(jobs.try_iter()) {
            match job {
                Job::Line(line) => sink(&line),
                Job::Flush(done) => {
                    report_dropped(dropped, &mut reported, &mut sink);
                    let _ = done.send(());
                }
            }
        }
        report_dropped(dropped, &mut reported, &mut sink);
    }
}

fn report_dropped(dropped: &AtomicU64, reported: &mut u64, sink: &mut impl FnMut(&[u8])) {
    let now = dropped.load(Ordering::Relaxed);
    if now != *reported {
        let ts = line::time(SystemTime::now());
        let count = now - *reported;
        *reported = now;
        let head = format!("{{\"level\":\"warn\",\"ts\":\"{ts}\"");
        let text = format!("{head},\"msg\":\"log lines dropped\",\"count\":{count}}}\n");
        sink(text.as_bytes());
    }
}

#[cfg(test)]
mod tests;
