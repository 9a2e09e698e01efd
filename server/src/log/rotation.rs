//! Size-based log rotation with etcd's settings and file names: `etcd.log` becomes
//! `etcd-2026-12-22T12-52-33.123.log`. Runs on the writer thread.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;

use super::line;
use crate::log::settings::Rotation;
use crate::whole_file;

const DAY: Duration = Duration::from_secs(24 * 3600);
const COMPRESSED: &str = "gz";

fn bytes_max(rotation: Rotation) -> u64 {
    match rotation.maxsize {
        0 => 100 << 20,
        megabytes => u64::from(megabytes) << 20,
    }
}

/// A log names keys and users, so only its owner may read it.
const PRIVATE: u32 = 0o600;

/// Opens or creates a file for appending.
pub fn open(path: &Path) -> io::Result<File> {
    let mut options = File::options();
    let file = options.create(true).append(true).mode(PRIVATE).open(path)?;
    make_private(path);
    Ok(file)
}

/// Closes a log file that anybody may read. One that its owner shares only with a group stays so.
fn make_private(path: &Path) {
    if fs::metadata(path).is_ok_and(|it| it.is_file() && it.mode() & 0o004 != 0) {
        // The mode of another user's file is that user's choice.
        let _ = fs::set_permissions(path, Permissions::from_mode(PRIVATE));
    }
}

#[derive(Debug)]
pub struct RotatedFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Rotation,
}

impl RotatedFile {
    /// # Errors
    /// The file cannot be created or opened for writing.
    pub fn open(path: &Path, rotation: Rotation) -> io::Result<Self> {
        let file = open(path)?;
        rotated(path).iter().for_each(|it| make_private(it));
        Ok(Self {
            path: path.to_owned(),
            bytes: file.metadata()?.len(),
            file,
            rotation,
        })
    }

    /// The path of a file rotated at `time`.
    fn rotated_path(&self, time: SystemTime) -> PathBuf {
        let time = line::time(time).replace(':', "-");
        let name = format!(
            "{}{}",
            rotated_prefix(&self.path),
            time.trim_end_matches('Z')
        );
        let mut rotated = self.path.with_file_name(name);
        if let Some(ending) = self.path.extension() {
            rotated.as_mut_os_string().push(".");
            rotated.as_mut_os_string().push(ending);
        }
        rotated
    }

    /// Renames the current file and opens a new one.
    fn rotate(&mut self) -> io::Result<()> {
        let mut time = SystemTime::now();
        let is_taken = |rotated: PathBuf| {
            let mut packed = rotated.clone();
            packed.as_mut_os_string().push(".gz");
            rotated.exists() || packed.exists()
        };
        // Several rotations can fall in the same millisecond.
        while is_taken(self.rotated_path(time)) {
            time += Duration::from_millis(1);
        }
        let rotated = self.rotated_path(time);
        match fs::rename(&self.path, &rotated) {
            // The file was moved or deleted externally.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        let next = open(&self.path)?;
        // A file system without modes must not stop the rotation.
        let _ = next.set_permissions(self.file.metadata()?.permissions());
        self.file = next;
        self.bytes = 0;
        let (path, rotation) = (self.path.clone(), self.rotation);
        // Compression is too slow to run on the writer thread.
        let thread = std::thread::Builder::new().name("stoa-log-tidy".to_owned());
        thread
            .spawn(move || prune_and_compress(&path, rotation))
            .map(drop)
    }
}

impl Write for RotatedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = bytes.len() as u64;
        if self.bytes > 0 && self.bytes + len > bytes_max(self.rotation) {
            // If rotation fails, an oversized file is better than lost lines.
            let _ = self.rotate();
        }
        let written = self.file.write(bytes)?;
        self.bytes += written as u64;
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// The name prefix of rotated files.
fn rotated_prefix(path: &Path) -> String {
    let stem = path.file_stem().unwrap_or_default();
    format!("{}-", stem.to_string_lossy())
}

/// The rotated files, newest first.
fn rotated(path: &Path) -> Vec<PathBuf> {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
    let prefix = rotated_prefix(path);
    let is_rotated = |found: &PathBuf| {
        let name = found.file_name().unwrap_or_default().to_string_lossy();
        let Some(rest) = name.strip_prefix(&prefix) else {
            return false;
        };
        // A timestamp such as `2026-12-22T12-52-33.123`, then the extensions.
        let (date, endings) = rest.split_at_checked(23).unwrap_or_default();
        let own = path.extension().unwrap_or_default().to_string_lossy();
        let endings = endings.strip_suffix(".gz").unwrap_or(endings);
        let is_date = |(at, byte): (usize, u8)| match at {
            4 | 7 | 13 | 16 => byte == b'-',
            10 => byte == b'T',
            19 => byte == b'.',
            _ => byte.is_ascii_digit(),
        };
        date.len() == 23
            && date.bytes().enumerate().all(is_date)
            && endings.trim_start_matches('.') == own
    };
    let entries = fs::read_dir(dir.unwrap_or(Path::new(".")))
        .into_iter()
        .flatten();
    let mut all: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    all.retain(is_rotated);
    all.sort_unstable_by(|one, other| other.cmp(one));
    all
}

/// Prunes and compresses rotated files. Failures are retried at the next rotation.
fn prune_and_compress(path: &Path, rotation: Rotation) {
    /// Stops concurrent runs from compressing the same files.
    static RUNNING: Mutex<()> = Mutex::new(());
    let _only = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
    let too_old = SystemTime::now().checked_sub(DAY * rotation.maxage);
    let too_old = too_old.filter(|_| rotation.maxage > 0);
    for (number, rotated) in rotated(path).into_iter().enumerate() {
        let is_too_many = rotation.maxbackups > 0 && number >= rotation.maxbackups as usize;
        let written = fs::metadata(&rotated).and_then(|data| data.modified()).ok();
        if is_too_many || written.is_some_and(|at| too_old.is_some_and(|old| at < old)) {
            let _ = fs::remove_file(&rotated);
        } else if rotation.compress && rotated.extension() != Some(OsStr::new(COMPRESSED)) {
            let _ = compress(&rotated);
        }
    }
}

fn compress(rotated: &Path) -> io::Result<()> {
    let with = |ending: &str| {
        let mut path = rotated.to_owned();
        path.as_mut_os_string().push(ending);
        path
    };
    let mut whole = File::open(rotated)?;
    // Write to a temporary name, so that the next run redoes an interrupted compression.
    let part = with(".part");
    let file = whole_file::create(&part)?;
    let _ = file.set_permissions(whole.metadata()?.permissions());
    let mut packed = GzEncoder::new(file, Compression::default());
    io::copy(&mut whole, &mut packed)?;
    packed.finish()?.sync_all()?;
    fs::rename(&part, with(".gz"))?;
    fs::remove_file(rotated)
}

#[cfg(test)]
mod tests;
