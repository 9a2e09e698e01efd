//! A snapshot file: an etcd database, followed by its SHA-256 if it came from `snapshot save`. Used
//! by `status`, `restore` and `import`.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::sync::{LazyLock, OnceLock};
use std::thread;

use aws_lc_rs::digest::{Context, Digest, SHA256};
use indicatif::{MultiProgress, ProgressBar, ProgressDrawTarget, ProgressStyle};

use super::bbolt::{BoltError, Bucket, Cursor, Database, Pair};
use super::etcd;
use crate::fatal::Exit;

const HASH_BYTES: u64 = 32;

/// The database size is a multiple of this, so the remainder reveals a trailing hash, as in etcd.
const SECTOR_BYTES: u64 = 512;

/// Takes the key and the value of a record in the bucket `key`.
pub type Visit<'a> = &'a mut dyn FnMut(&[u8], &[u8]) -> Result<(), Exit>;

/// Visits further records, each time it is called.
type Records = Box<dyn Fn(Visit<'_>) -> Result<(), Exit> + Send + Sync>;

pub struct SnapshotFile {
    path: PathBuf,
    database: Database<File>,
    /// The file and the offset of its hash, if that is to be checked.
    hashed: Option<(File, u64)>,
    verdict: OnceLock<Result<(), String>>,
    later: Option<Records>,
}

type Hash = [u8; HASH_BYTES as usize];

impl SnapshotFile {
    /// Opens the file. Unless `skip_hash` is set, verifies the hash and, with `need_hash`, rejects
    /// a file that has none.
    pub fn open(path: &Path, skip_hash: bool, need_hash: bool) -> Result<Self, Exit> {
        let file = Self::open_unverified(path, skip_hash, need_hash)?;
        file.verify().map(|()| file)
    }

    /// Like [`SnapshotFile::open`], but leaves the hash to [`SnapshotFile::verify`].
    pub fn open_unverified(path: &Path, skip_hash: bool, need_hash: bool) -> Result<Self, Exit> {
        let bad = |what: String| Exit::BadSnapshot(format!("{}: {what}", path.display()));
        let file = File::open(path).map_err(|error| bad(error.to_string()))?;
        let about = file.metadata().map_err(|error| bad(error.to_string()))?;
        if !about.is_file() {
            return Err(bad("not a regular file".to_owned()));
        }
        let mut len = about.len();
        let has_hash = Self::has_hash(len);
        if has_hash {
            len -= HASH_BYTES;
        }
        if need_hash && !has_hash && !skip_hash {
            let what = "no integrity hash: the file is truncated or was not made by \
                        `snapshot save`; use --skip-hash-check for a copied database";
            return Err(bad(what.to_owned()));
        }
        let shared = file.try_clone().map_err(|error| bad(error.to_string()))?;
        let hashed = (has_hash && !skip_hash).then_some((shared, len));
        let database = Database::open(file, len).map_err(|error| {
            let mismatch = check_hash(hashed.as_ref()).err();
            bad(mismatch.unwrap_or_else(|| error.to_string()))
        })?;
        Ok(Self {
            path: path.to_owned(),
            database,
            hashed,
            verdict: OnceLock::new(),
            later: None,
        })
    }

    /// Whether a file of `len` bytes ends in a hash.
    pub fn has_hash(len: u64) -> bool {
        len % SECTOR_BYTES == HASH_BYTES
    }

    /// Checks the hash once, or waits for the thread that does.
    pub fn verify(&self) -> Result<(), Exit> {
        let verdict = self
            .verdict
            .get_or_init(|| check_hash(self.hashed.as_ref()));
        verdict.clone().map_err(|what| self.bad(&what))
    }

    /// Runs `work` while another thread checks the hash. A mismatch overrides its error.
    pub fn verify_during<T>(&self, work: impl FnOnce() -> Result<T, Exit>) -> Result<T, Exit> {
        thread::scope(|scope| {
            // Without a thread, the check runs afterwards.
            let _ = thread::Builder::new().spawn_scoped(scope, || self.verify());
            let done = work();
            self.verify().and(done)
        })
    }

    /// Makes [`SnapshotFile::records`] go on with those of `later` revisions.
    #[must_use]
    pub fn followed_by(self, later: Records) -> Self {
        let later = Some(later);
        Self { later, ..self }
    }

    /// Visits all versions of all keys, in revision order.
    pub fn records(&self, visit: Visit<'_>) -> Result<(), Exit> {
        self.records_after(0, visit)
    }

    /// The same for those after `revision`.
    pub fn records_after(&self, revision: i64, visit: Visit<'_>) -> Result<(), Exit> {
        let Some(mut pairs) = self.bucket(etcd::KEY)? else {
            return Err(self.bad(&"not an etcd database: no bucket `key`"));
        };
        let from = revision.saturating_add(1).to_be_bytes();
        if revision > 0 {
            pairs.cursor.seek(&from);
        }
        while let Some((key, value)) = pairs.next()? {
            visit(key, value)?;
        }
        let mut visit = |key: &[u8], value: &[u8]| match *key >= from[..] {
            true => visit(key, value),
            false => Ok(()),
        };
        self.later
            .as_ref()
            .map_or(Ok(()), |later| later(&mut visit))
    }

    pub fn bad_record(&self, key: &[u8]) -> Exit {
        self.bad(&format!("invalid key-value record {}", key.escape_ascii()))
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
fn check_hash(hashed: Option<&(File, u64)>) -> Result<(), String> {
    let Some((mut file, len)) = hashed.map(|(file, len)| (file, *len)) else {
        return Ok(());
    };
    let found = hash(file, len).map_err(|error| error.to_string())?;
    let mut expected = Hash::default();
    let read = file.read_exact(&mut expected);
    read.map_err(|error| error.to_string())?;
    if found.as_ref() == expected {
        return Ok(());
    }
    Err("SHA-256 mismatch: the file is damaged".to_owned())
}

/// Hashes the first `len` bytes and leaves the file position after them.
fn hash(file: &File, len: u64) -> io::Result<Digest> {
    let progress = Progress::new("checking", len);
    // ring has vector code for processors without SHA instructions, and `sha2` has not.
    let mut hash = Context::new(&SHA256);
    let read = progress.0.wrap_read(file.take(len));
    let mut read = BufReader::with_capacity(HASH_STEP, read);
    while !read.fill_buf()?.is_empty() {
        hash.update(read.buffer());
        read.consume(read.buffer().len());
    }
    Ok(hash.finish())
}

/// A progress bar that counts bytes. Hidden unless stderr is a terminal.
pub struct Progress(ProgressBar);

impl Progress {
    pub fn new(what: &'static str, bytes: u64) -> Self {
        static BARS: LazyLock<MultiProgress> = LazyLock::new(|| {
            MultiProgress::with_draw_target(ProgressDrawTarget::stderr_with_hz(10))
        });
        let bar = BARS.add(ProgressBar::new(bytes));
        let form = "{msg:9} [{bar:40}] {bytes}/{total_bytes} {bytes_per_sec} {eta}";
        if let Ok(style) = ProgressStyle::with_template(form) {
            bar.set_style(style.progress_chars("=> "));
        }
        bar.set_message(what);
        Self(bar)
    }

    pub fn set(&self, bytes: u64, of: u64) {
        self.0.set_length(of);
        self.0.set_position(bytes);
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
