//! Falls back to buffered I/O where direct I/O needs larger blocks than the engine's.

use std::io;
use std::os::fd::AsFd;

use engine::env::ALIGN_BYTES;
use rustix::fs::{AtFlags, OFlags, StatxFlags};

/// Turns direct I/O off for `file` if the file system says that it would refuse blocks of
/// [`ALIGN_BYTES`], as XFS with 16 KiB sectors does. Kernels before 6.1 do not say.
///
/// # Errors
/// The file's flags cannot be changed.
pub fn fit_alignment(file: impl AsFd) -> io::Result<()> {
    let Ok(stat) = rustix::fs::statx(&file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN) else {
        return Ok(());
    };
    let is_known = stat.stx_mask & StatxFlags::DIOALIGN.bits() != 0;
    let needed = stat.stx_dio_offset_align.max(stat.stx_dio_mem_align);
    match is_known && needed as usize > ALIGN_BYTES {
        true => use_page_cache(file),
        false => Ok(()),
    }
}

pub(crate) fn use_page_cache(file: impl AsFd) -> io::Result<()> {
    let flags = rustix::fs::fcntl_getfl(&file)?;
    Ok(rustix::fs::fcntl_setfl(&file, flags - OFlags::DIRECT)?)
}
