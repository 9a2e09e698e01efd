//! Atomic, crash-safe writes of small files in the data directory.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// Creates or truncates a file. New files are owner-only, like the rest of the data directory.
pub fn create(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path)
}

/// Atomically and durably creates or replaces the file `name` in `dir`.
pub fn write(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    let made = dir.join(format!(".{name}-new"));
    let mut file = create(&made)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(made, dir.join(name))?;
    sync(dir)
}

/// Fsyncs a directory.
pub fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}
