//! The record file: one-block records that overwrite each other in turn, so that a run can last
//! for hours.
//!
//! - Bytes 0..8: `STOAPCUT`, or `STOAPEND` in the mark that a writer leaves when it stops.
//! - Bytes 8..16: run ID.
//! - Bytes 16..24: record number, starting at 1.
//! - Bytes 24..28: CRC32C of all other bytes.
//! - Bytes 28..4096: filler.
//!
//! A record's slot is its number times [`STRIDE`], modulo the file's slots. Only one write is in
//! flight, so the only older record a power cut may damage is the one it replaces.

use std::fs::{self, File};
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::path::Path;

use rustix::io::{ReadWriteFlags, pwritev2};

use super::run_id::RunId;
use crate::disk::files;
use crate::progress::Stop;

/// Name of the record file in the test directory.
pub const FILE: &str = "stoa-power-cut.records";
/// The file's size is a multiple of this.
pub const UNIT_BYTES: u64 = 1 << 20;
const RECORD_BYTES: usize = 4096;
/// A prime above any number of slots, so that the records visit all of them. A cache takes longer
/// to write back scattered blocks, and so holds more of them at the cut.
const STRIDE: u128 = 11_400_714_819_323_198_549;
const MAGIC: &[u8] = b"STOAPCUT";
const END_MAGIC: &[u8] = b"STOAPEND";
/// [`Sync::Both`] flushes rarely, since a flush also saves the records whose FUA was ignored.
const FLUSH_EVERY: u64 = 16;

/// How a record is made durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Sync {
    /// Stoa's two ways, mixed: direct writes with O_DSYNC, or followed by fdatasync
    Both,
    /// A buffered write, then fdatasync, as in etcd
    Fdatasync,
    /// A direct write with O_DSYNC
    Dsync,
}

#[derive(Clone, Copy, Debug)]
pub struct Record {
    pub run: RunId,
    pub number: u64,
    pub is_end: bool,
}

pub struct RecordFile {
    file: File,
    pub slots: u64,
}

impl RecordFile {
    /// Recreates and prefills the file, then syncs it and its directory.
    pub fn create(dir: &Path, bytes: u64, sync: Sync, stop: Stop) -> io::Result<RecordFile> {
        let path = dir.join(FILE);
        let old_bytes = path.symlink_metadata().map_or(0, |old| old.len());
        let margin = bytes.min(files::SPARE_BYTES);
        files::require_free(dir, (bytes + margin).saturating_sub(old_bytes))?;
        // Removed and not truncated, since the name may be a link to another file.
        match fs::remove_file(&path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let buffered = File::create_new(&path)?;
        let direct = files::open_direct_if_possible(&path)?;
        if let Err(error) = files::fill(&direct, bytes, std::time::Duration::MAX, stop) {
            return fs::remove_file(&path).and(Err(error));
        }
        File::open(dir)?.sync_all()?;
        RecordFile::new(match sync {
            Sync::Fdatasync => buffered,
            Sync::Both | Sync::Dsync => direct,
        })
    }

    pub fn new(file: File) -> io::Result<RecordFile> {
        let slots = file.metadata()?.len().max(UNIT_BYTES) / RECORD_BYTES as u64;
        Ok(RecordFile { file, slots })
    }

    fn offset(&self, number: u64) -> u64 {
        (u128::from(number) * STRIDE % u128::from(self.slots)) as u64 * RECORD_BYTES as u64
    }

    /// Returns once the disk has acknowledged the record as durable.
    pub fn write(&self, record: Record, sync: Sync) -> io::Result<()> {
        let mut block = files::random(RECORD_BYTES);
        block[..8].copy_from_slice(if record.is_end { END_MAGIC } else { MAGIC });
        block[8..16].copy_from_slice(&record.run.0.to_le_bytes());
        block[16..24].copy_from_slice(&record.number.to_le_bytes());
        let sum = checksum(&block);
        block[24..28].copy_from_slice(&sum);
        let at = self.offset(record.number);
        let is_flush_due = sync == Sync::Both && record.number.is_multiple_of(FLUSH_EVERY);
        if sync == Sync::Fdatasync || is_flush_due {
            self.file.write_all_at(&block, at)?;
            return self.file.sync_data();
        }
        let slices = [IoSlice::new(&block)];
        match pwritev2(&self.file, &slices, at, ReadWriteFlags::DSYNC)? {
            RECORD_BYTES => Ok(()),
            _ => Err(io::ErrorKind::WriteZero.into()),
        }
    }

    /// Whatever intact record is in the slot of `number`.
    pub fn read(&self, number: u64) -> io::Result<Option<Record>> {
        let mut block = [0; RECORD_BYTES];
        match self.file.read_exact_at(&mut block, self.offset(number)) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
            read => read?,
        }
        let (words, _) = block.as_chunks::<8>();
        let is_end = words[0] == END_MAGIC;
        let is_intact = (is_end || words[0] == MAGIC) && block[24..28] == checksum(&block);
        Ok(is_intact.then(|| Record {
            run: RunId(u64::from_le_bytes(words[1])),
            number: u64::from_le_bytes(words[2]),
            is_end,
        }))
    }

    /// The run whose first slot holds a record.
    pub fn run(&self) -> Option<RunId> {
        Some(self.read(1).ok()??.run)
    }
}

fn checksum(block: &[u8]) -> [u8; 4] {
    crc32c::crc32c_append(crc32c::crc32c(&block[..24]), &block[28..]).to_le_bytes()
}
