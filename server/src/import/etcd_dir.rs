//! File handling for the in-place import of an etcd data directory: separates etcd's files from
//! Stoa's and moves etcd's aside. Used by `import`.
//!
//! The [`IMPORTING`] marker exists from before the first file is created until etcd's files have
//! been moved aside. Until then etcd can still start there, and an interrupted import resumes
//! if it has not.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use engine::format::superblock;
use engine::mvcc::{checkpoint, pages};
use engine::node::cluster::markers::{JOINING, RESTORING};
use engine::node::options::WAL_DIR;

use crate::fatal::{Exit, lock};
use crate::snapshot::etcd;
use crate::store_dir;
use crate::whole_file::{self, create_dir, remove, sync};

/// Marks an import in progress. Contains the directory name that etcd's files will move to.
const IMPORTING: &str = "IMPORTING";

/// Where etcd's files are moved. A number is appended if the name is taken.
const ASIDE: &str = "member.etcd";

/// What building a store creates in its directory, apart from the WAL. The marker comes last.
const PARTS: [&str; 5] = [
    superblock::NAME,
    checkpoint::DIR,
    pages::DIR,
    JOINING,
    RESTORING,
];

/// The directories that hold etcd's files and the store built from them.
pub struct EtcdDir<'a> {
    pub dir: &'a Path,
    /// The WAL directory, if it is outside `dir`.
    pub wal: Option<&'a Path>,
}

impl EtcdDir<'_> {
    fn mark(&self) -> PathBuf {
        self.dir.join(IMPORTING)
    }

    /// The directory name that etcd's files will move to. `None` if no import is in progress.
    fn aside(&self) -> io::Result<Option<PathBuf>> {
        match fs::read_to_string(self.mark()) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            read => read.map(|name| Some(name.into())),
        }
    }

    /// etcd's WAL directory.
    pub fn log(&self) -> PathBuf {
        let own = || self.dir.join("member/wal");
        self.wal.map_or_else(own, Path::to_owned)
    }

    /// The error for data that cannot be imported. `what` gives the reason and the remedy.
    pub fn refused(&self, what: &str) -> Exit {
        Exit::NewerFormat {
            file: self
                .dir
                .join(store_dir::ETCD_DATABASE)
                .display()
                .to_string(),
            what: format!("cannot import etcd's data: {what}"),
        }
    }

    pub fn failed(&self, error: &io::Error) -> Exit {
        Exit::of_io(&self.dir.display().to_string(), error)
    }

    /// Opens and locks etcd's database. No other process changes it while the file is open.
    pub fn hold(&self) -> Result<File, Exit> {
        let path = self.dir.join(store_dir::ETCD_DATABASE);
        let failed = |error: io::Error| Exit::of_io(&path.display().to_string(), &error);
        let database = File::open(&path).map_err(failed)?;
        match lock::hold(&database, lock::PATIENCE).unwrap_or(true) {
            true => Ok(database),
            false => Err(Exit::DataDirInUse {
                dir: self.dir.to_owned(),
                holder: "etcd itself".to_owned(),
            }),
        }
    }

    /// Whether etcd was started on a Stoa store and left a database behind. etcd creates one before
    /// it fails on the WAL guard file.
    pub fn has_stray(&self) -> io::Result<bool> {
        let is_ours = store_dir::has_store(self.dir)?;
        Ok(is_ours
            && self.aside()?.is_none()
            && store_dir::has_etcd_data(self.dir)
            && etcd::is_wal_guard(&self.log().join(etcd::WAL_GUARD))?)
    }

    /// Moves such a stray database aside.
    pub fn remove_stray(&self) -> Result<(), Exit> {
        let _held = self.hold()?;
        let aside = self.dir.join(self.unused_name());
        let mut made = fs::DirBuilder::new();
        let made = made.mode(0o700).create(&aside);
        let renamed =
            made.and_then(|()| fs::rename(self.dir.join("member/snap"), aside.join("snap")));
        renamed.map_err(|error| self.failed(&error))
    }

    /// Refuses to create a store if `--wal-dir` holds the WAL of an etcd whose data is elsewhere.
    pub fn check_new(&self) -> Result<(), Exit> {
        let Some(wal) = self.wal else { return Ok(()) };
        let has_store = store_dir::has_store(self.dir).map_err(|error| self.failed(&error))?;
        if has_store || store_dir::is_etcd_member(self.dir) || !etcd::has_log(wal) {
            return Ok(());
        }
        Err(Exit::BadConfig(format!(
            "--wal-dir: {} contains an etcd WAL, but {} has no etcd database; use etcd's \
             --data-dir (is its volume mounted?), or another --wal-dir",
            wal.display(),
            self.dir.display()
        )))
    }

    /// Writes the import marker, unless an earlier attempt has.
    pub fn begin(&self) -> Result<(), Exit> {
        self.check_wal_location()?;
        // Cleanup must remove only our files, but etcd's WAL may be at the path we would use.
        let log = self.own_log();
        if etcd::has_log(&log) {
            return Err(self.conflict(&[log]));
        }
        match self.aside().map_err(|error| self.failed(&error))? {
            Some(aside) if self.dir.join(&aside).exists() => Err(self.refused(&format!(
                "etcd created this database after the import, so it lacks the imported data; \
                 remove {}",
                self.dir.join("member").display()
            ))),
            Some(_) => Ok(()),
            None => {
                let store = std::iter::once(store_dir::of(self.dir).join(superblock::NAME));
                let found = self.parts().chain(store).filter(|part| part.exists());
                let found: Vec<PathBuf> = found.collect();
                match found.is_empty() {
                    true => whole_file::write(self.dir, IMPORTING, &self.unused_name())
                        .map_err(|error| self.failed(&error)),
                    false => Err(self.conflict(&found)),
                }
            }
        }
    }

    fn conflict(&self, parts: &[PathBuf]) -> Exit {
        let parts: Vec<String> = parts
            .iter()
            .map(|part| part.display().to_string())
            .collect();
        self.refused(&format!(
            "etcd's database conflicts with {}: if that is etcd's WAL, set --wal-dir; if it is \
             Stoa's data, move the older of the two away",
            parts.join(", ")
        ))
    }

    /// Rejects a WAL directory under `member`, which would be moved aside along with it.
    fn check_wal_location(&self) -> Result<(), Exit> {
        let real = |path: &Path| path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let member = real(&self.dir.join("member"));
        match self.wal.is_some_and(|wal| real(wal).starts_with(member)) {
            false => Ok(()),
            true => Err(Exit::BadConfig(
                "--wal-dir is inside etcd's `member` directory, which the import moves; omit \
                 --wal-dir"
                    .to_owned(),
            )),
        }
    }

    fn own_log(&self) -> PathBuf {
        self.wal.unwrap_or(self.dir).join(WAL_DIR)
    }

    /// The paths that make up a store.
    fn parts(&self) -> impl Iterator<Item = PathBuf> {
        std::iter::once(self.own_log()).chain(PARTS.map(|part| self.dir.join(part)))
    }

    pub fn work(&self) -> PathBuf {
        self.dir.join(store_dir::IMPORT_WORK)
    }

    /// Keeps the progress of an earlier attempt only if that had the same `input`.
    pub fn resume(&self, input: &str) -> io::Result<()> {
        let work = self.work();
        if fs::read_to_string(work.join("input")).is_ok_and(|it| it == input) {
            remove(&self.dir.join(superblock::NAME))?;
            return remove(&self.own_log());
        }
        self.clear()?;
        create_dir(&work)?;
        create_dir(&work.join("member"))?;
        whole_file::write(&work, "input", input)
    }

    /// Removes the partial store and leaves etcd's files untouched.
    fn clear(&self) -> io::Result<()> {
        remove(&self.work().join("input"))?;
        remove(&self.work())?;
        sync(self.dir)?;
        self.parts().try_for_each(|path| remove(&path))?;
        sync(self.dir)
    }

    /// Aborts the import, leaving the directory usable by etcd.
    pub fn abort(&self) -> io::Result<()> {
        self.clear()?;
        fs::remove_file(self.mark())
    }

    /// A name that is unused in both the data and the WAL directory.
    fn unused_name(&self) -> String {
        let is_free = |name: &String| {
            let mut dirs = std::iter::once(self.dir).chain(self.wal);
            dirs.all(|dir| !dir.join(name).exists())
        };
        let mut name = ASIDE.to_owned();
        let mut number = 1;
        while !is_free(&name) {
            number += 1;
            name = format!("{ASIDE}.{number}");
        }
        name
    }

    /// Moves etcd's `member` directory aside. This is the commit point of the import.
    pub fn set_aside(&self) -> Result<(), Exit> {
        let aside = self.aside().map_err(|error| self.failed(&error))?;
        let aside = self.dir.join(aside.unwrap_or_else(|| ASIDE.into()));
        fs::rename(self.dir.join("member"), &aside).map_err(|error| {
            self.refused(&format!(
                "cannot rename the directory `member` to {} ({error}); if it is a mount point, \
                 mount the volume one level higher",
                aside.display()
            ))
        })?;
        tracing::info!(
            dir = %aside.display(),
            "moved etcd's files aside; delete them when they are no longer needed"
        );
        sync(self.dir).map_err(|error| self.failed(&error))
    }

    /// Moves etcd's WAL aside if it has its own directory and the import's files into place, then
    /// removes the marker.
    pub fn end(&self) -> io::Result<()> {
        let Some(aside) = self.aside()? else {
            return Ok(());
        };
        if let Some(wal) = self.wal {
            let mut made = fs::DirBuilder::new();
            made.recursive(true).mode(0o700).create(wal.join(&aside))?;
            for entry in fs::read_dir(wal)? {
                let (name, path) = entry.map(|entry| (entry.file_name(), entry.path()))?;
                let end = path.extension();
                if end.is_some_and(|end| end == "wal" || end == "tmp") {
                    fs::rename(&path, wal.join(&aside).join(name))?;
                }
            }
            sync(wal)?;
        }
        let (left, member) = (self.work().join("member"), self.dir.join("member"));
        if left.try_exists()? {
            create_dir(&member)?;
            for entry in fs::read_dir(&left)? {
                let name = entry?.file_name();
                fs::rename(left.join(&name), member.join(&name))?;
            }
            sync(&member)?;
        }
        remove(&self.work())?;
        fs::remove_file(self.mark())?;
        sync(self.dir)
    }
}
