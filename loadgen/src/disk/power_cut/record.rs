//! The record file: a ring of one-block records, so that a run can last for hours.
//!
//! - Bytes 0..8: magic.
//! - Bytes 8..16: run ID.
//! - Bytes 16..24: record number, starting at 1.
//! - Bytes 24..28: CRC32C of all other bytes.
//! - Bytes 28..4096: the low byte of the record number, repeated.
//!
//! A record's slot is its number modulo [`SLOTS`]. Only one write is in flight at a time, so the
//! only older record a power cut may damage is the one being overwritten.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fmt, io};

use super::{FILE, Sync};
use crate::disk::files;

pub const RECORD_BYTES: usize = 4096;
/// Records in the ring: 64 MiB.
pub const SLOTS: u64 = 16_384;
const MAGIC: [u8; 8] = *b"STOAPCUT";

/// Identifies a writer run, to distinguish its records from those of earlier runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunId(pub u64);

impl fmt::Display for RunId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl FromStr for RunId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<RunId, Self::Err> {
        u64::from_str_radix(text, 16).map(RunId)
    }
}

/// Record storage: a file or a simulated disk.
pub trait Medium {
    /// Writes a record. It is durable after the next sync at the latest.
    fn write(&mut self, offset: u64, record: &[u8]) -> io::Result<()>;
    fn sync(&mut self) -> io::Result<()>;
    /// Reads a record.
    ///
    /// # Errors
    /// `UnexpectedEof` if there is no record at `offset`, or any I/O error.
    fn read(&mut self, offset: u64, record: &mut [u8]) -> io::Result<()>;
}

impl Medium for File {
    fn write(&mut self, offset: u64, record: &[u8]) -> io::Result<()> {
        self.write_all_at(record, offset)
    }

    fn sync(&mut self) -> io::Result<()> {
        self.sync_data()
    }

    fn read(&mut self, offset: u64, record: &mut [u8]) -> io::Result<()> {
        self.read_exact_at(record, offset)
    }
}

pub fn offset(number: u64) -> u64 {
    number % SLOTS * RECORD_BYTES as u64
}

/// Encodes a record into a buffer of `RECORD_BYTES`.
pub fn image(run: RunId, number: u64, record: &mut [u8]) {
    record.fill(number as u8);
    record[..8].copy_from_slice(&MAGIC);
    record[8..16].copy_from_slice(&run.0.to_le_bytes());
    record[16..24].copy_from_slice(&number.to_le_bytes());
    let sum = checksum(record);
    record[24..28].copy_from_slice(&sum.to_le_bytes());
}

fn checksum(record: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&record[..24]), &record[28..])
}

pub fn parse(record: &[u8]) -> Option<(RunId, u64)> {
    let number = |at: usize| Some(u64::from_le_bytes(record.get(at..at + 8)?.try_into().ok()?));
    let sum = u32::from_le_bytes(record.get(24..28)?.try_into().ok()?);
    let is_whole = record.len() == RECORD_BYTES && record[..8] == MAGIC && sum == checksum(record);
    is_whole.then_some((RunId(number(8)?), number(16)?))
}

/// Returns an ID for `dir` on this host that is stable across reboots.
///
/// # Errors
/// `dir` does not exist.
pub(super) fn place(dir: &Path) -> io::Result<String> {
    let named = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", dir.display()));
    let dir = std::fs::canonicalize(dir).map_err(named)?;
    // Without a machine ID, only the path distinguishes hosts.
    let host = std::fs::read("/etc/machine-id").unwrap_or_default();
    let sum = crc32c::crc32c(&host);
    let place = crc32c::crc32c(dir.as_os_str().as_encoded_bytes());
    Ok(format!("{sum:08x}{place:08x}"))
}

pub trait Promise {
    /// Reports that all records up to and including `number` are synced.
    fn promise(&mut self, number: u64) -> io::Result<()>;
}

/// The record file and its sync method.
#[derive(Debug)]
pub struct Disk {
    file: File,
    sync: Sync,
}

impl Medium for Disk {
    fn write(&mut self, offset: u64, record: &[u8]) -> io::Result<()> {
        self.file.write(offset, record)
    }

    fn sync(&mut self) -> io::Result<()> {
        match self.sync {
            Sync::Fdatasync => self.file.sync_data(),
            Sync::Dsync => Ok(()),
        }
    }

    fn read(&mut self, offset: u64, record: &mut [u8]) -> io::Result<()> {
        self.file.read(offset, record)
    }
}

/// Recreates and prefills the record file, then syncs it and its directory.
pub(super) fn create(dir: &Path, sync: Sync) -> io::Result<(RunId, Disk)> {
    let path = dir.join(FILE);
    let named = |e: io::Error| io::Error::new(e.kind(), format!("{}: {e}", path.display()));
    // Removed and not truncated, since the name may be a link to another file.
    match std::fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(named(error)),
        _ => {}
    }
    let (free, need) = (files::free_bytes(dir)?, 2 * SLOTS * RECORD_BYTES as u64);
    if free < need {
        let text = format!(
            "{} MiB are free and {} MiB are needed",
            free >> 20,
            need >> 20
        );
        return Err(named(io::Error::new(io::ErrorKind::StorageFull, text)));
    }
    let made = File::create_new(&path).map_err(named)?;
    let piece = files::random(1 << 20);
    for at in (0..SLOTS * RECORD_BYTES as u64).step_by(piece.len()) {
        std::os::unix::fs::FileExt::write_all_at(&made, &piece, at).map_err(named)?;
    }
    made.sync_all().map_err(named)?;
    File::open(dir)?.sync_all()?;
    let flags = match sync {
        Sync::Fdatasync => 0,
        Sync::Dsync => libc::O_DIRECT | libc::O_DSYNC,
    };
    let file = files::open(&path, OpenOptions::new().write(true), flags).map_err(named)?;
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    let run = RunId(since.as_nanos() as u64);
    Ok((run, Disk { file, sync }))
}

/// Writes, syncs and promises one record at a time. Returns the last record number.
pub fn promise_all(
    run: RunId,
    medium: &mut impl Medium,
    records: Option<u64>,
    observer: &mut impl Promise,
    is_over: impl Fn() -> bool,
) -> io::Result<u64> {
    let mut record = files::random(RECORD_BYTES);
    let mut number = 0;
    while records.is_none_or(|records| number < records) && !is_over() {
        image(run, number + 1, &mut record);
        medium.write(offset(number + 1), &record)?;
        medium.sync()?;
        number += 1;
        observer.promise(number)?;
    }
    Ok(number)
}

/// Promised records that are missing or corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lost {
    pub numbers: Vec<u64>,
    /// Number of records checked. Older ones have been overwritten in the ring.
    pub checked: u64,
    /// The last record found, promised or not; 0 if there is none.
    pub last: u64,
}

impl Lost {
    pub fn describe(&self, run: RunId, promised: u64) -> String {
        let (Some(first), Some(last)) = (self.numbers.first(), self.numbers.last()) else {
            return format!(
                "run {run}: all of the last {} synced records, up to {promised}, are intact (the \
                 disk has them up to {})",
                self.checked, self.last
            );
        };
        format!(
            "run {run}: LOST: {} of {} synced records are missing, from {first} to {last}: the \
             disk, or a layer above it, ignores syncs and is unfit for a WAL",
            self.numbers.len(),
            self.checked
        )
    }
}

/// The oldest record that must have survived. The write in flight at the power cut may have damaged
/// its predecessor.
fn first_checked(promised: u64) -> u64 {
    (promised + 2).saturating_sub(SLOTS).max(1)
}

/// Verifies the records of `run` up to `promised` that are still in the ring.
///
/// # Errors
/// The medium cannot be read. Missing or corrupt records are reported in the result instead.
pub fn check(medium: &mut impl Medium, run: RunId, promised: u64) -> io::Result<Lost> {
    let mut lost = Lost {
        numbers: Vec::new(),
        checked: 0,
        last: 0,
    };
    for number in first_checked(promised)..=promised {
        lost.checked += 1;
        match is_present(medium, run, number)? {
            true => lost.last = number,
            false => lost.numbers.push(number),
        }
    }
    // The next record may have become durable before its promise reached the observer.
    if lost.last == promised && is_present(medium, run, promised + 1)? {
        lost.last += 1;
    }
    Ok(lost)
}

fn is_present(medium: &mut impl Medium, run: RunId, number: u64) -> io::Result<bool> {
    let mut bytes = vec![0; RECORD_BYTES];
    match medium.read(offset(number), &mut bytes) {
        Ok(()) => Ok(parse(&bytes) == Some((run, number))),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(false),
        Err(error) => Err(error),
    }
}
