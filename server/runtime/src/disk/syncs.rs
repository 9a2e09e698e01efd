//! Whether this process makes its writes durable. If not, files use the kernel's cache, which
//! outlives a killed process but not its host.

use std::fs::File;
use std::io;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

static ARE_SKIPPED: AtomicBool = AtomicBool::new(false);

/// Call it before the store is opened.
pub fn skip() {
    ARE_SKIPPED.store(true, Relaxed);
}

/// Whether [`skip`] has been called.
pub fn are_skipped() -> bool {
    ARE_SKIPPED.load(Relaxed)
}

/// Syncs a file or directory, unless syncs are skipped.
///
/// # Errors
/// The disk has failed.
pub fn sync_all(file: &File) -> io::Result<()> {
    if are_skipped() {
        Ok(())
    } else {
        file.sync_all()
    }
}
