//! Background load: a disk writer and busy loops. `run` starts them for each server as separate
//! processes, so that their CPU time is not attributed to the client.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Serialize;

const CHUNK_BYTES: usize = 64 << 10;
/// 3 MiB/s.
const CHUNKS_PER_SECOND: u32 = 48;
/// Writes after which the file is synced: 1 MiB.
const CHUNKS_PER_SYNC: u64 = 16;
/// Writes after which the file is truncated: 64 MiB.
const CHUNKS_PER_FILE: u64 = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Wrote {
    pub bytes: u64,
    pub millis: u64,
}

/// A child process that is killed on drop.
#[derive(Debug)]
struct Process(Child);

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The background writer. Dropping it kills the process and removes its file.
#[derive(Debug)]
pub struct BackgroundWriter {
    child: Process,
    // Removes the file even if the writer was killed.
    _file: tempfile::TempPath,
}

impl BackgroundWriter {
    /// Re-executes this program as the writer, on a file in `dir`.
    pub fn start(dir: &Path) -> io::Result<BackgroundWriter> {
        let file = tempfile::Builder::new()
            .prefix("beside-")
            .tempfile_in(dir)?;
        let file = file.into_temp_path();
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args(["side_by_side", "--write-beside"])
            .arg(&file)
            .process_group(0);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let child = command.stderr(Stdio::piped()).spawn()?;
        Ok(BackgroundWriter {
            child: Process(child),
            _file: file,
        })
    }

    pub fn finish(mut self) -> io::Result<Wrote> {
        drop(self.child.0.stdin.take());
        let (mut told, mut why) = (String::new(), String::new());
        if let Some(out) = &mut self.child.0.stdout {
            out.read_to_string(&mut told)?;
        }
        if let Some(err) = &mut self.child.0.stderr {
            err.read_to_string(&mut why)?;
        }
        let status = self.child.0.wait()?;
        let numbers = told.trim().split_once(' ');
        let numbers = numbers.and_then(|(b, m)| Some((b.parse().ok()?, m.parse().ok()?)));
        match numbers {
            Some((bytes, millis)) if status.success() => Ok(Wrote { bytes, millis }),
            _ => Err(io::Error::other(format!(
                "the background writer failed ({status}): {}",
                why.trim()
            ))),
        }
    }
}

/// Processes that each keep a core busy until this is dropped.
#[derive(Debug)]
pub struct BusyCores(Vec<Process>);

impl BusyCores {
    /// Re-executes this program `loops` times as a busy loop.
    pub fn start(loops: u16) -> io::Result<BusyCores> {
        let mut all = BusyCores(Vec::new());
        for _ in 0..loops {
            let mut command = Command::new(std::env::current_exe()?);
            command
                .args(["side_by_side", "--loop-beside"])
                .process_group(0);
            // The child exits when its stdin closes, so it cannot outlive this process.
            let child = command
                .stdin(Stdio::piped())
                .stdout(Stdio::null())
                .spawn()?;
            all.0.push(Process(child));
        }
        Ok(all)
    }
}

/// Entry point of the [`BusyCores::start`] children: spins until stdin closes.
pub fn spin_until_eof() {
    let told = std::sync::Arc::new(std::sync::atomic::AtomicBool::new(false));
    let tell = told.clone();
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        tell.store(true, std::sync::atomic::Ordering::Relaxed);
    });
    while !told.load(std::sync::atomic::Ordering::Relaxed) {
        // No `spin_loop`: its pause would leave the core to a sibling thread.
    }
}

/// Entry point of the [`BackgroundWriter::start`] child. Writes until stdin closes, which includes
/// the parent's death, then removes the file and returns the totals.
pub fn write(path: &Path) -> io::Result<Wrote> {
    let (tell, told) = channel::<()>();
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        drop(tell);
    });
    let mut file = File::create(path)?;
    let mut chunk = vec![0; CHUNK_BYTES];
    SmallRng::seed_from_u64(1).fill_bytes(&mut chunk);
    let (begun, mut number) = (Instant::now(), 0_u64);
    loop {
        // Use an absolute schedule, to catch up after a slow fsync.
        let due = Duration::from_secs(number) / CHUNKS_PER_SECOND;
        let left = due.saturating_sub(begun.elapsed());
        if told.recv_timeout(left) == Err(RecvTimeoutError::Disconnected) {
            break;
        }
        file.write_all(&chunk)?;
        number += 1;
        if number.is_multiple_of(CHUNKS_PER_SYNC) {
            file.sync_data()?;
        }
        if number.is_multiple_of(CHUNKS_PER_FILE) {
            file.set_len(0)?;
            file.seek(SeekFrom::Start(0))?;
        }
    }
    let millis = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
    std::fs::remove_file(path)?;
    Ok(Wrote {
        bytes: number * CHUNK_BYTES as u64,
        millis,
    })
}
