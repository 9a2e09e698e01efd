//! A pass over the records of a snapshot file that a later process can resume.
//!
//! Its state is saved as the last revision, then pairs of fields. A field is its length and its
//! CRC-32C, 4 bytes each and little-endian, and its bytes.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::path::Path;

use bytes::Buf;

use super::etcd;
use super::file::{Progress, SnapshotFile};
use super::pace::SavePace;
use crate::fatal::Exit;
use crate::whole_file;

pub type SavePair<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> io::Result<()>;

/// What a pass computes.
pub trait Fold {
    /// Takes the next record. `None` if it is malformed.
    fn visit(&mut self, key: &[u8], value: &[u8]) -> Option<()>;

    fn save(&self, pair: SavePair<'_>) -> io::Result<()>;

    /// Takes back a pair that was saved. `None` if it is malformed.
    fn load(&mut self, key: Vec<u8>, value: Vec<u8>) -> Option<()>;
}

/// Feeds all records to `fold` and returns the last revision. Keeps the progress in `saved`.
pub fn run(file: &SnapshotFile, fold: &mut dyn Fold, saved: Option<&Path>) -> Result<i64, Exit> {
    let failed = |error| Exit::of_io(&saved.unwrap_or("".as_ref()).display().to_string(), &error);
    let resumed = saved
        .map_or(Ok(0), |path| load(path, fold))
        .map_err(failed)?;
    let (mut last, mut pace) = (resumed, SavePace::start());
    let progress = Progress::new("reading", file.bytes());
    file.records_after(resumed, &mut |key, value| {
        progress.add(key.len() + value.len());
        let (revision, _) = etcd::read_revision(key).ok_or_else(|| file.bad_record(key))?;
        if let Some(path) = saved
            && let Some(begun) = pace.due(value.len())
            && revision.main > last
        {
            save(path, last, fold).map_err(failed)?;
            pace.saved(begun);
        }
        last = revision.main;
        fold.visit(key, value).ok_or_else(|| file.bad_record(key))
    })?;
    if let Some(path) = saved.filter(|_| last > resumed) {
        save(path, last, fold).map_err(failed)?;
    }
    Ok(last)
}

fn save(path: &Path, revision: i64, fold: &dyn Fold) -> io::Result<()> {
    whole_file::write_with(path, |out| {
        write_field(out, &revision.to_le_bytes())?;
        fold.save(&mut |key, value| write_field(out, key).and_then(|()| write_field(out, value)))
    })
}

fn load(path: &Path, fold: &mut dyn Fold) -> io::Result<i64> {
    let mut file = match File::open(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(0),
        opened => BufReader::new(opened?),
    };
    let revision = (&read_field(&mut file)?[..]).try_get_i64_le()?;
    while !file.fill_buf()?.is_empty() {
        let loaded = fold.load(read_field(&mut file)?, read_field(&mut file)?);
        loaded.ok_or(ErrorKind::InvalidData)?;
    }
    Ok(revision)
}

fn write_field(out: &mut dyn Write, field: &[u8]) -> io::Result<()> {
    out.write_all(&(field.len() as u32).to_le_bytes())?;
    out.write_all(&crc32c::crc32c(field).to_le_bytes())?;
    out.write_all(field)
}

fn read_field(file: &mut impl Read) -> io::Result<Vec<u8>> {
    let (mut head, mut field) = ([[0; 4]; 2], Vec::new());
    file.read_exact(head.as_flattened_mut())?;
    let [len, crc] = head.map(u32::from_le_bytes);
    file.take(len.into()).read_to_end(&mut field)?;
    field.shrink_to_fit();
    match crc32c::crc32c(&field) == crc {
        true => Ok(field),
        false => Err(ErrorKind::InvalidData.into()),
    }
}
