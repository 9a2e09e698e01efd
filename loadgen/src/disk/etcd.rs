//! Emulates etcd's WAL I/O. Segments of 64 MiB are preallocated but not written. Records are padded
//! to 8 bytes and buffered, and each batch costs one buffered write and one fdatasync. A full
//! segment is truncated and synced, then a spare prepared by a background thread is renamed into
//! place.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::{self, JoinHandle};
use std::time::Instant;

use super::files;
use super::recorder::{Interval, Recorder};

const SEGMENT_BYTES: u64 = 64 << 20;
/// Size of etcd's write buffer, which is flushed in whole pages.
const GATHER_BYTES: usize = 128 << 10;
/// Size of a record's length prefix.
const LENGTH_BYTES: usize = 8;
/// Size of the hard state record (term, vote, commit) that ends each batch.
const STATE_BYTES: usize = 32;
/// Segments retained, standing in for those not yet covered by a snapshot.
const KEPT: usize = 2;

/// Appends batches of `batch` entries to a log in `dir`. Each entry is recorded with its batch's
/// latency.
pub fn run(
    dir: &Path,
    entry_bytes: usize,
    batch: usize,
    interval: &Interval,
) -> io::Result<Recorder> {
    let mut log = Log::create(dir)?;
    let records = records(entry_bytes, batch);
    let mut recorder = Recorder::new(interval.zero);
    let begin = Instant::now();
    while !interval.is_over(begin) {
        let began = Instant::now();
        log.append(&records)?;
        let ended = Instant::now();
        for _ in 0..batch {
            recorder.record(began, ended);
        }
    }
    Ok(recorder)
}

fn records(entry_bytes: usize, batch: usize) -> Vec<u8> {
    let entry = LENGTH_BYTES + entry_bytes.next_multiple_of(8);
    let mut bytes = vec![0; entry * batch + LENGTH_BYTES + STATE_BYTES];
    rand::Rng::fill_bytes(&mut rand::rng(), &mut bytes);
    bytes
}

struct Log {
    dir: PathBuf,
    file: File,
    at: u64,
    number: usize,
    spares: Option<Receiver<io::Result<File>>>,
    pipeline: Option<JoinHandle<()>>,
}

impl Log {
    fn create(dir: &Path) -> io::Result<Log> {
        let (ready, spares) = sync_channel(0);
        let below = dir.to_owned();
        let pipeline = thread::Builder::new()
            .name("etcd-pipeline".to_owned())
            .spawn(move || make_spares(&below, &ready))?;
        let mut log = Log {
            dir: dir.to_owned(),
            file: File::open(dir)?,
            at: 0,
            number: 0,
            spares: Some(spares),
            pipeline: Some(pipeline),
        };
        log.begin_segment()?;
        Ok(log)
    }

    fn append(&mut self, records: &[u8]) -> io::Result<()> {
        let mut rest = records;
        while !rest.is_empty() {
            // A batch larger than the buffer is flushed at page boundaries.
            let room = GATHER_BYTES - (self.at % 4096) as usize;
            let (piece, after) = rest.split_at(rest.len().min(room));
            self.file.write_all_at(piece, self.at)?;
            self.at += piece.len() as u64;
            rest = after;
        }
        self.file.sync_data()?;
        if self.at >= SEGMENT_BYTES {
            self.file.set_len(self.at)?;
            self.file.sync_all()?;
            self.begin_segment()?;
        }
        Ok(())
    }

    fn begin_segment(&mut self) -> io::Result<()> {
        let ended = || io::Error::other("the thread that prepares segments ended");
        let spares = self.spares.as_ref().ok_or_else(ended)?;
        self.file = spares.recv().map_err(|_| ended())??;
        self.number += 1;
        // Segment header: checksum, metadata and state.
        let head = records(64, 1);
        self.file.write_all_at(&head, 0)?;
        self.at = head.len() as u64;
        self.file.sync_data()?;
        let own = |number: usize| self.dir.join(format!("{number:016x}.wal"));
        fs::rename(spare(&self.dir, self.number), own(self.number))?;
        File::open(&self.dir)?.sync_all()?;
        if let Some(old) = self.number.checked_sub(KEPT).filter(|old| *old > 0) {
            fs::remove_file(own(old))?;
        }
        Ok(())
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        // The thread ends when its channel is closed.
        drop(self.spares.take());
        let _ = self.pipeline.take().map(JoinHandle::join);
        // Free the space for the next case. Any leftovers are removed with the directory.
        for number in 1..=self.number + 1 {
            let _ = fs::remove_file(spare(&self.dir, number));
            let _ = fs::remove_file(self.dir.join(format!("{number:016x}.wal")));
        }
    }
}

fn spare(dir: &Path, number: usize) -> PathBuf {
    dir.join(format!("{number}.tmp"))
}

/// Preallocates segments, staying one ahead of the writer.
fn make_spares(dir: &Path, ready: &SyncSender<io::Result<File>>) {
    for number in 1.. {
        let made = File::create(spare(dir, number))
            .and_then(|file| files::reserve(&file, SEGMENT_BYTES).map(|()| file));
        if ready.send(made).is_err() {
            return;
        }
    }
}
