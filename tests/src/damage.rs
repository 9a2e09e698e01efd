//! Corrupts a stopped server's files the way crashes and bad disks do.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};

use testkit::random::Random;

/// All files below `dir` whose name `wanted` accepts, in a fixed order.
pub fn files(dir: &Path, wanted: impl Fn(&str) -> bool) -> io::Result<Vec<PathBuf>> {
    let (mut found, mut dirs) = (Vec::new(), vec![dir.to_owned()]);
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                dirs.push(entry.path());
            } else if wanted(&entry.file_name().to_string_lossy()) {
                found.push(entry.path());
            }
        }
    }
    found.sort();
    Ok(found)
}

/// Lists the paths under `dir`, itself included, that have any group or other permission.
pub fn open_to_others(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let mut open = Vec::new();
    if fs::metadata(dir)?.permissions().mode() & 0o077 != 0 {
        open.push(dir.to_owned());
    }
    if dir.is_dir() {
        for entry in fs::read_dir(dir)? {
            open.extend(open_to_others(&entry?.path())?);
        }
    }
    Ok(open)
}

/// Flips a random bit in the byte range `from..to` and returns the byte's offset.
pub fn flip_bit(path: &Path, from: u64, to: u64, random: &mut Random) -> io::Result<u64> {
    let file = OpenOptions::new().read(true).write(true).open(path)?;
    let offset = from + random.below((to - from).max(1));
    let mut byte = [0u8];
    file.read_exact_at(&mut byte, offset)?;
    byte[0] ^= 1 << random.below(8);
    file.write_all_at(&byte, offset)?;
    file.sync_all()?;
    Ok(offset)
}

/// Flips a bit at `at` in a page file and corrects the checksums, as if it had flipped in memory.
pub fn forge(file: &mut [u8], at: usize) {
    file[at] ^= 1;
    let mut blocks = (0..at).step_by(4096);
    let start = blocks.rfind(|start| file[*start..].starts_with(b"STOAPAGE"));
    let page = &mut file[start.unwrap_or(0)..];
    let len = usize::from(u16::from_le_bytes([page[24], page[25]])) * 4096;
    for (field, covered) in [(36, 64..len), (60, 0..60)] {
        let crc = crc32c::crc32c(&page[covered]);
        page[field..field + 4].copy_from_slice(&crc.to_le_bytes());
    }
}

/// Overwrites `from..to` with random bytes, like a recycled or torn region.
pub fn garbage(path: &Path, from: u64, to: u64, random: &mut Random) -> io::Result<()> {
    let file = OpenOptions::new().write(true).open(path)?;
    let bytes: Vec<u8> = (from..to).map(|_| random.bits() as u8).collect();
    file.write_all_at(&bytes, from)?;
    file.sync_all()
}

/// Simulates a torn write by zeroing the last `len` written bytes. Logs are preallocated, so the
/// written data ends at the last nonzero byte. Returns the offset of the zeros.
pub fn tear_last_write(path: &Path, len: u64) -> io::Result<u64> {
    let end = written_end(path)?;
    let from = end.saturating_sub(len);
    let zeros = vec![0u8; usize::try_from(end - from).map_err(io::Error::other)?];
    let file = OpenOptions::new().write(true).open(path)?;
    file.write_all_at(&zeros, from)?;
    file.sync_all()?;
    Ok(from)
}

/// The offset just past the last nonzero byte.
pub fn written_end(path: &Path) -> io::Result<u64> {
    const PIECE: u64 = 1 << 20;
    let file = File::open(path)?;
    let mut end = file.metadata()?.len();
    let mut piece = vec![0u8; PIECE as usize];
    while end > 0 {
        let from = end.saturating_sub(PIECE);
        let piece = &mut piece[..(end - from) as usize];
        file.read_exact_at(piece, from)?;
        if let Some(last) = piece.iter().rposition(|b| *b != 0) {
            return Ok(from + last as u64 + 1);
        }
        end = from;
    }
    Ok(0)
}

#[cfg(test)]
mod tests;
