//! The files of a backup directory: their names and locks. Files with other names are never read or
//! removed.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use server::fatal::lock;
use server::snapshot::file::SnapshotFile;
use server::whole_file;

use super::error::{Error, Refusal};
use super::moment::Moment;

/// Locked by the one process that writes.
const LOCK: &str = "stoa-backup.lock";

/// The snapshot that is being downloaded.
pub const PART: &str = "stoa-backup.part";

/// A killed process may hold its lock for a moment.
const LOCK_PATIENCE: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Snapshot,
    Changes,
    /// An empty file: the cluster went on with another history than the timeline's.
    Replaced,
    /// An empty file: the timeline may hold wrong data, and no sound member has confirmed it since.
    Suspect,
}

const EXTENSIONS: [(Kind, &str); 4] = [
    (Kind::Snapshot, "db"),
    (Kind::Changes, "changes"),
    (Kind::Replaced, "replaced"),
    (Kind::Suspect, "suspect"),
];

/// What a file's name says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Entry {
    /// Orders the files, whatever the clock did.
    pub sequence: u64,
    /// Files of one timeline belong to one unbroken history.
    pub timeline: u32,
    /// A snapshot's revision, or the one that the changes follow; otherwise 0.
    pub revision: i64,
    pub time: Moment,
    pub kind: Kind,
}

impl Entry {
    pub fn name(&self) -> String {
        let extension = EXTENSIONS[self.kind as usize].1;
        // Some file systems and `scp` take no colon.
        let time = self.time.to_string().replace(':', ".");
        let (sequence, timeline, revision) = (self.sequence, self.timeline, self.revision);
        format!("{sequence:08}-t{timeline}-r{revision}-{time}.{extension}")
    }

    pub fn parse(name: &str) -> Option<Self> {
        let (stem, extension) = name.rsplit_once('.')?;
        let mut parts = stem.splitn(4, '-');
        let entry = Self {
            sequence: parts.next()?.parse().ok()?,
            timeline: parts.next()?.strip_prefix('t')?.parse().ok()?,
            revision: parts.next()?.strip_prefix('r')?.parse().ok()?,
            time: Moment::parse(parts.next()?).ok()?,
            kind: EXTENSIONS.iter().find(|it| it.1 == extension)?.0,
        };
        (entry.name() == name).then_some(entry)
    }
}

/// The files that a directory had when it was read, oldest first.
#[derive(Clone, Debug)]
pub struct Directory {
    pub path: PathBuf,
    pub entries: Vec<Entry>,
}

impl Directory {
    pub fn read(path: &Path) -> Result<Self, Error> {
        let mut entries = Vec::new();
        for found in fs::read_dir(path).map_err(|error| Error::io(path, error))? {
            let name = found.map_err(|error| Error::io(path, error))?.file_name();
            entries.extend(name.to_str().and_then(Entry::parse));
        }
        entries.sort_unstable();
        let path = path.to_owned();
        // The number of a removed mark is used again, and a copy may keep both.
        let data = Vec::from_iter(entries.iter().filter(|it| it.kind <= Kind::Changes));
        if let Some(pair) = data.array_windows().find(|[a, b]| a.sequence == b.sequence) {
            let names = pair.map(Entry::name);
            return Err(Refusal::Mixed { dir: path, names }.into());
        }
        Ok(Self { path, entries })
    }

    /// Reads a directory that must hold a backup. Nothing is pruned until the file is closed.
    pub fn read_and_hold(path: &Path) -> Result<(Self, File), Error> {
        let hold = File::open(path).map_err(|error| Error::io(path, error))?;
        // Pruning is brief. A directory that a server has locked, or that has no locks, is read
        // all the same.
        let end = Instant::now() + LOCK_PATIENCE;
        while matches!(hold.try_lock_shared(), Err(TryLockError::WouldBlock))
            && Instant::now() < end
        {
            std::thread::sleep(LOCK_PATIENCE / 100);
        }
        let directory = Self::read(path)?;
        if directory.snapshots().next().is_none() {
            return Err(Refusal::NoBackup(path.to_owned()).into());
        }
        Ok((directory, hold))
    }

    pub fn file(&self, entry: &Entry) -> PathBuf {
        self.path.join(entry.name())
    }

    pub fn bytes(&self) -> u64 {
        self.entries.iter().map(|it| self.size(it)).sum()
    }

    /// Zero if the file is gone.
    pub fn size(&self, entry: &Entry) -> u64 {
        self.file(entry).metadata().map_or(0, |about| about.len())
    }

    /// The file and its size.
    pub fn open(&self, entry: &Entry) -> Result<(File, u64), Error> {
        let path = self.file(entry);
        let opened = File::open(&path).and_then(|file| file.metadata().map(|it| (file, it.len())));
        opened.map_err(|error| Error::unreadable(&path, error))
    }

    /// Checks a snapshot's length and first pages, but not its hash.
    pub fn open_snapshot(&self, entry: &Entry) -> Result<SnapshotFile, Error> {
        let (path, size) = (self.file(entry), self.open(entry)?.1);
        if !SnapshotFile::has_hash(size) {
            return Err(Error::damaged(
                &path,
                format!("the snapshot is cut short at {size} bytes"),
            ));
        }
        // Otherwise a failure would cost a pass over the file.
        SnapshotFile::open_unverified(&path, true, false)?;
        Ok(SnapshotFile::open_unverified(&path, false, true)?)
    }

    /// The snapshots that [`Self::open_snapshot`] accepts.
    pub fn whole_snapshots(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.snapshots().filter(|it| self.open_snapshot(it).is_ok())
    }

    pub fn snapshots(&self) -> impl DoubleEndedIterator<Item = &Entry> {
        self.entries.iter().filter(|it| it.kind == Kind::Snapshot)
    }

    /// The segments that may hold changes after `snapshot`.
    pub fn segments_after(&self, snapshot: &Entry) -> Vec<Entry> {
        let mut segments = self.entries.clone();
        segments.retain(|it| it.kind == Kind::Changes && it.timeline == snapshot.timeline);
        let is_before = |it: &Entry| it < snapshot && it.revision <= snapshot.revision;
        segments.split_off(segments.iter().rposition(is_before).unwrap_or(0))
    }

    /// The paths and sizes of `snapshot` and the segments after it.
    pub fn needed_by(&self, snapshot: &Entry) -> Vec<(PathBuf, u64)> {
        let files = self.segments_after(snapshot).into_iter().chain([*snapshot]);
        files.map(|it| (self.file(&it), self.size(&it))).collect()
    }

    /// The name for a new file.
    pub fn next(&self, kind: Kind, timeline: u32, revision: i64) -> Entry {
        Entry {
            sequence: self.entries.last().map_or(0, |it| it.sequence) + 1,
            timeline,
            revision,
            time: Moment::now(),
            kind,
        }
    }

    pub fn next_timeline(&self) -> u32 {
        self.entries.iter().map(|it| it.timeline).fold(0, u32::max) + 1
    }

    pub fn find(&self, kind: Kind, timeline: u32) -> Option<&Entry> {
        let is_it = |it: &&Entry| (it.kind, it.timeline) == (kind, timeline);
        self.entries.iter().find(is_it)
    }

    /// Durably marks the newest timeline, if there is one, as `Replaced` or `Suspect`.
    pub fn mark(&mut self, kind: Kind) -> Result<(), Error> {
        let newest = self.snapshots().next_back().map(|it| it.timeline);
        let Some(timeline) = newest.filter(|it| self.find(kind, *it).is_none()) else {
            return Ok(());
        };
        let entry = self.next(kind, timeline, 0);
        let path = self.file(&entry);
        let made = whole_file::create(&path).and_then(|_| whole_file::sync(&self.path));
        self.entries.push(entry);
        made.map_err(|error| Error::io(&path, error))
    }

    pub fn remove<'a>(&self, entries: impl IntoIterator<Item = &'a Entry>) -> Result<(), Error> {
        let mut paths = entries.into_iter().map(|it| self.file(it));
        paths.try_for_each(|path| fs::remove_file(&path).map_err(|error| Error::io(&path, error)))
    }
}

/// Creates the directory if need be, and locks out other writers until the file is closed.
pub fn lock_for_writing(path: &Path) -> Result<File, Error> {
    let take = || {
        let mut made = fs::DirBuilder::new();
        made.recursive(true).mode(0o700).create(path)?;
        // The parent need not be readable.
        let _ = whole_file::sync(&path.join(".."));
        let file = whole_file::create(&path.join(LOCK))?;
        Ok(lock::hold(&file, LOCK_PATIENCE)?.then_some(file))
    };
    let held = take().map_err(|error| Error::io(path, error))?;
    let held = held.ok_or_else(|| Refusal::InUse(path.to_owned()))?;
    // Left by a killed process, if it exists.
    let _ = fs::remove_file(path.join(PART));
    Ok(held)
}
