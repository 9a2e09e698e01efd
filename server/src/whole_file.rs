//! Atomic, crash-safe writes of small files in the data directory.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufWriter, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;

use runtime::disk::syncs::sync_all;

/// Creates or truncates a file. New files are owner-only, like the rest of the data directory.
pub fn create(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    options.write(true).create(true).truncate(true).mode(0o600);
    options.open(path)
}

/// Atomically and durably creates or replaces the file `name` in `dir`.
pub fn write(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    write_with(&dir.join(name), |out| out.write_all(text.as_bytes()))
}

/// The same for the file `path`, with what `fill` writes.
pub fn write_with(
    path: &Path,
    fill: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> io::Result<()> {
    let (dir, name) = path
        .parent()
        .zip(path.file_name())
        .ok_or(ErrorKind::InvalidInput)?;
    let made = dir.join(format!(".{}-new", name.display()));
    let mut file = BufWriter::new(create(&made)?);
    fill(&mut file)?;
    sync_all(&file.into_inner()?)?;
    fs::rename(made, path)?;
    sync(dir)
}

/// Whether an interrupted [`write_with`] has left the file of this name.
pub fn is_temporary(name: &OsStr) -> bool {
    name.to_str()
        .is_some_and(|it| it.starts_with('.') && it.ends_with("-new"))
}

/// Durably creates an owner-only directory in an existing one, unless it is there.
pub fn create_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)?;
    sync(&path.join(".."))
}

/// Removes a file or a whole directory, if it is there.
pub fn remove(path: &Path) -> io::Result<()> {
    let removed = match path.is_dir() {
        true => fs::remove_dir_all(path),
        false => fs::remove_file(path),
    };
    match removed {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Fsyncs a directory.
pub fn sync(dir: &Path) -> io::Result<()> {
    sync_all(&File::open(dir)?)
}
