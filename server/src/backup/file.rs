//! A snapshot file: an etcd database, followed by its SHA-256 if it came from `snapshot save`. Used
//! by `status`, `restore` and `import`.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use sha2::{Digest, Sha256};

use super::bbolt::{BoltError, Bucket, Cursor, Database, Pair};
use crate::fatal::Exit;

const HASH_BYTES: u64 = 32;

/// The database size is a multiple of this, so the remainder reveals a trailing hash, as in etcd.
const SECTOR_BYTES: u64 = 512;

pub struct SnapshotFile {
    path: PathBuf,
    database: Database<File>,
}

type Hash = [u8; HASH_BYTES as usize];

impl SnapshotFile {
    /// Opens the file. Unless `skip_hash` is set, verifies the hash and, with `need_hash`, rejects
    /// a file that has none.
    pub fn open(path: &Path, skip_hash: bool, need_hash: bool) -> Result<Self, Exit> {
        let bad = |what: String| Exit::BadSnapshot(format!("{}: {what}", path.display()));
        let file = File::open(path).map_err(|error| bad(error.to_string()))?;
        let about = file.metadata().map_err(|error| bad(error.to_string()))?;
        if !about.is_file() {
            return Err(bad("not a regular file".to_owned()));
        }
        let mut len = about.len();
        let has_hash = len % SECTOR_BYTES == HASH_BYTES;
        if has_hash {
            len -= HASH_BYTES;
        }
        if !skip_hash {
            match has_hash {
                true => check_hash(&file, len).map_err(bad)?,
                false if need_hash => {
                    let what = "no integrity hash: the file is truncated or was not made by \
                                `snapshot save`; use --skip-hash-check for a copied database";
                    return Err(bad(what.to_owned()));
                }
                false => {}
            }
        }
        let database = Database::open(file, len).map_err(|error| bad(error.to_string()))?;
        let path = path.to_owned();
        Ok(Self { path, database })
    }

    pub fn bytes(&self) -> u64 {
        self.database.bytes()
    }

    pub fn buckets(&self) -> Result<Vec<(Vec<u8>, Bucket)>, Exit> {
        self.database.buckets().map_err(|error| self.bad(&error))
    }

    /// A cursor over the bucket `name`, or `None` if there is no such bucket.
    pub fn bucket(&self, name: &[u8]) -> Result<Option<Pairs<'_>>, Exit> {
        let found = self.database.bucket(name);
        match found.map_err(|error| self.bad(&error))? {
            Some(bucket) => self.pairs(&bucket).map(Some),
            None => Ok(None),
        }
    }

    pub fn pairs(&self, bucket: &Bucket) -> Result<Pairs<'_>, Exit> {
        let cursor = Cursor::new(&self.database, bucket).map_err(|error| self.bad(&error))?;
        Ok(Pairs { file: self, cursor })
    }

    pub fn value(&self, name: &[u8], key: &[u8]) -> Result<Option<Vec<u8>>, Exit> {
        let Some(mut pairs) = self.bucket(name)? else {
            return Ok(None);
        };
        while let Some((found, value)) = pairs.next()? {
            if found == key {
                return Ok(Some(value.to_vec()));
            }
        }
        Ok(None)
    }

    pub fn bad(&self, what: &dyn std::fmt::Display) -> Exit {
        Exit::BadSnapshot(format!("{}: {what}", self.path.display()))
    }
}

pub struct Pairs<'a> {
    file: &'a SnapshotFile,
    cursor: Cursor<'a, File>,
}

impl Pairs<'_> {
    #[allow(clippy::should_implement_trait)]
    pub fn next(&mut self) -> Result<Option<Pair<'_>>, Exit> {
        let bad = |error: BoltError| self.file.bad(&error);
        self.cursor.next().map_err(bad)
    }
}

/// Read buffer size for hashing, in bytes.
const HASH_STEP: usize = 1 << 20;

/// Verifies the first `len` bytes against the hash that follows them.
fn check_hash(mut file: &File, len: u64) -> Result<(), String> {
    let found = hash(file, len).map_err(|error| error.to_string())?;
    let mut expected = Hash::default();
    let read = file.read_exact(&mut expected);
    read.map_err(|error| error.to_string())?;
    if found == expected {
        return Ok(());
    }
    Err("SHA-256 mismatch: the file is damaged".to_owned())
}

/// Hashes the first `len` bytes and leaves the file position after them.
fn hash(file: &File, len: u64) -> io::Result<Hash> {
    let progress = Progress::new("checking", len);
    let mut hash = Sha256::new();
    let read = progress.0.wrap_read(file.take(len));
    let mut read = BufReader::with_capacity(HASH_STEP, read);
    while !read.fill_buf()?.is_empty() {
        hash.update(read.buffer());
        read.consume(read.buffer().len());
    }
    Ok(hash.finalize().into())
}

/// A progress bar that counts bytes. Hidden unless stderr is a terminal.
pub struct Progress(ProgressBar);

impl Progress {
    pub fn new(what: &'static str, bytes: u64) -> Self {
        let target = ProgressDrawTarget::stderr_with_hz(10);
        let bar = ProgressBar::with_draw_target(Some(bytes), target);
        let form = "{msg:9} [{bar:40}] {bytes}/{total_bytes} {bytes_per_sec} {eta}";
        if let Ok(style) = ProgressStyle::with_template(form) {
            bar.set_style(style.progress_chars("=> "));
        }
        bar.set_message(what);
        Self(bar)
    }

    pub fn add(&self, bytes: usize) {
        self.0.inc(bytes as u64);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.0.finish_and_clear();
    }
}
