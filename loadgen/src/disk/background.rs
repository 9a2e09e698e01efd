//! Simulates a checkpoint running concurrently with the log: bursts of large direct writes, each
//! followed by a sync.

use std::io;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::files::{self, WorkDir};
use super::recorder::Interval;

const WRITE_BYTES: usize = 256 << 10;
pub const BURST_BYTES: u64 = 8 << 20;
/// Interval between burst starts. On a slow disk bursts run back to back.
pub const EVERY: Duration = Duration::from_secs(1);
const FILE_BYTES: u64 = 4 * BURST_BYTES;
const NAME: &str = "checkpoint";

pub struct Checkpoint {
    end: Arc<AtomicBool>,
    thread: Option<JoinHandle<io::Result<()>>>,
}

impl Checkpoint {
    /// Prepares a file in `work` and starts the writer thread.
    ///
    /// # Errors
    /// The file cannot be written, or `Interrupted` if the run is stopped.
    pub fn start(work: &WorkDir, interval: &Interval) -> io::Result<Checkpoint> {
        let (path, bytes) = work.written(NAME, FILE_BYTES, interval.setup, interval.stop)?;
        let file = files::open_direct_if_possible(&path)?;
        let end = Arc::new(AtomicBool::new(false));
        let ends = end.clone();
        // A shorter measurement could fall between two bursts.
        let every = EVERY.min(interval.length);
        let write = move || {
            let piece = files::random(WRITE_BYTES);
            let mut at = 0;
            while !ends.load(Ordering::Relaxed) {
                let began = Instant::now();
                let until = at + BURST_BYTES;
                while at < until && !ends.load(Ordering::Relaxed) {
                    file.write_all_at(&piece, at % bytes)?;
                    at += WRITE_BYTES as u64;
                }
                file.sync_data()?;
                thread::park_timeout(every.saturating_sub(began.elapsed()));
            }
            Ok(())
        };
        let thread = thread::Builder::new()
            .name("checkpoint".to_owned())
            .spawn(write)?;
        Ok(Checkpoint {
            end,
            thread: Some(thread),
        })
    }

    pub fn finish(mut self) -> io::Result<()> {
        self.end_thread()
    }

    fn end_thread(&mut self) -> io::Result<()> {
        self.end.store(true, Ordering::Relaxed);
        let Some(thread) = self.thread.take() else {
            return Ok(());
        };
        thread.thread().unpark();
        let panicked = |_| io::Error::other("the checkpoint's thread panicked");
        thread.join().map_err(panicked)?
    }
}

impl Drop for Checkpoint {
    fn drop(&mut self) {
        // A caller that skipped `finish` is already handling another error.
        let _ = self.end_thread();
    }
}
