//! The ID of a writer's run. It carries what the verifier must know even if the disk lost
//! everything, since the observer and `--promised` keep it off that disk.
//!
//! - Bit 63: set.
//! - Bits 44..63: a hash of the kernel's boot ID.
//! - Bits 28..44: a hash of the directory's file system and inode.
//! - Bits 12..28: random.
//! - Bits 0..12: a checksum of the others, against typing errors.

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::str::FromStr;
use std::{fmt, fs, io};

use crc32c::crc32c;

use crate::disk::files::named;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RunId(pub u64);

impl RunId {
    pub fn new(dir: &Path) -> io::Result<RunId> {
        let random = u64::from(rand::random::<u16>());
        let fields = (boot_tag()? << 32) | (u64::from(dir_hash(dir)?) << 16) | random;
        Ok(RunId::with_checksum(fields))
    }

    fn with_checksum(fields: u64) -> RunId {
        RunId((fields << 12) | u64::from(crc32c(&fields.to_le_bytes()) & 0xfff))
    }

    /// Whether the checksum shows that a writer made this ID.
    pub fn is_valid(self) -> bool {
        self.0 >> 63 == 1 && self == RunId::with_checksum(self.0 >> 12)
    }

    pub fn began_in(self, dir: &Path) -> bool {
        self.is_valid() && dir_hash(dir).is_ok_and(|hash| hash == (self.0 >> 28) as u16)
    }

    pub fn began_in_this_boot(self) -> io::Result<bool> {
        Ok(self.0 >> 44 == boot_tag()?)
    }
}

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

/// The top 20 bits of an ID made in this boot.
fn boot_tag() -> io::Result<u64> {
    let path = Path::new("/proc/sys/kernel/random/boot_id");
    let id = fs::read(path).map_err(named(path))?;
    Ok((1 << 19) | u64::from(crc32c(&id) >> 13))
}

fn dir_hash(dir: &Path) -> io::Result<u16> {
    let identity = [rustix::fs::statvfs(dir)?.f_fsid, fs::metadata(dir)?.ino()];
    Ok(crc32c(identity.map(u64::to_le_bytes).as_flattened()) as u16)
}
