//! File handling for the in-place import of an etcd data directory: separates etcd's files from
//! Stoa's and moves etcd's aside. Used by `import`.
//!
//! The [`IMPORTING`] marker exists from before the first file is created until the store is in
//! place. etcd can start there until its files are moved aside, and an interrupted import resumes
//! if it has not.

use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use engine::format::superblock;
use engine::node::options::WAL_DIR;

use crate::config::version;
use crate::fatal::{Exit, lock};
use crate::snapshot::etcd;
use crate::store_dir::{self, IMPORTING, State, import_aside, leftovers, relocate};
use crate::whole_file::{self, create_dir, remove, sync};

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
        Ok(State::of(self.dir, self.wal)? == State::Both
            && etcd::is_wal_guard(&self.log().join(etcd::WAL_GUARD))?)
    }

    /// Moves such a stray database aside.
    pub fn remove_stray(&self) -> Result<(), Exit> {
        let _held = self.hold()?;
        let aside = self.dir.join(store_dir::name_for_etcd(self.dir, self.wal));
        let mut made = fs::DirBuilder::new();
        let made = made.mode(0o700).create(&aside);
        let renamed =
            made.and_then(|()| fs::rename(self.dir.join("member/snap"), aside.join("snap")));
        renamed.map_err(|error| self.failed(&error))
    }

    /// Refuses to create a store if `--wal-dir` holds the WAL of an etcd whose data is elsewhere.
    pub fn check_new(&self) -> Result<(), Exit> {
        let Some(wal) = self.wal else { return Ok(()) };
        let state = State::of(self.dir, self.wal).map_err(|error| self.failed(&error))?;
        if state.has_store() || state.is_etcd_member() || !etcd::has_log(wal) {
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
        let is_built = self.dir.join(superblock::NAME).exists();
        match import_aside(self.dir).map_err(|error| self.failed(&error))? {
            Some(aside) if !self.dir.join(&aside).exists() => return Ok(()),
            Some(_) if is_built => {
                return Err(self.refused(&format!(
                    "etcd created this database after the import, so it lacks the imported data; \
                 move {} aside",
                    self.dir.join("member").display()
                )));
            }
            // Something else has taken that name since.
            Some(_) => {}
            None => {
                let store = store_dir::of(self.dir).join(superblock::NAME);
                let found = Vec::from_iter(
                    leftovers::parts(self.dir, self.wal)
                        .chain([store])
                        .filter(|part| part.exists()),
                );
                if !found.is_empty() {
                    return Err(self.conflict(&found));
                }
            }
        }
        whole_file::write(
            self.dir,
            IMPORTING,
            &store_dir::name_for_etcd(self.dir, self.wal),
        )
        .map_err(|error| self.failed(&error))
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

    pub fn work(&self) -> PathBuf {
        self.dir.join(store_dir::IMPORT_WORK)
    }

    /// Keeps the progress of an earlier attempt only if that had the same input.
    pub fn resume(&self, database: &Metadata, is_forced: bool) -> io::Result<()> {
        let input = format!("({:?}, {}, {is_forced})", version::OWN, stamp(database));
        let work = self.work();
        if fs::read_to_string(work.join("input")).is_ok_and(|it| it == input) {
            remove(&self.dir.join(superblock::NAME))?;
            return remove(&self.own_log());
        }
        self.clear()?;
        create_dir(&work)?;
        create_dir(&work.join("member"))?;
        whole_file::write(&work, "input", &input)
    }

    /// Removes the partial store and leaves etcd's files untouched.
    fn clear(&self) -> io::Result<()> {
        remove(&self.work().join("input"))?;
        remove(&self.work())?;
        sync(self.dir)?;
        leftovers::parts(self.dir, self.wal).try_for_each(|path| remove(&path))?;
        sync(self.dir)
    }

    /// Aborts the import, leaving the directory usable by etcd.
    pub fn abort(&self) -> io::Result<()> {
        self.clear()?;
        fs::remove_file(self.mark())
    }

    /// Moves etcd's `member` directory aside. This is the commit point of the import.
    pub fn set_aside(&self) -> Result<(), Exit> {
        let aside = import_aside(self.dir).map_err(|error| self.failed(&error))?;
        let aside = self.dir.join(aside.expect("the import has begun"));
        fs::rename(self.dir.join("member"), &aside).map_err(|error| {
            self.refused(&format!(
                "cannot rename the directory `member` to {} ({error}); if it is a mount point, \
                 mount the volume one level higher",
                aside.display()
            ))
        })?;
        tracing::info!(
            dir = %aside.display(),
            "moved etcd's files aside, where they allow an undo"
        );
        sync(self.dir).map_err(|error| self.failed(&error))
    }

    /// Refuses a finished copy of a database that has changed since. The operator may have gone
    /// back to etcd, and later given its files the name that [`Self::set_aside`] would have.
    pub fn check_unchanged(&self) -> Result<(), Exit> {
        let aside = import_aside(self.dir).map_err(|error| self.failed(&error))?;
        let aside = self.dir.join(aside.expect("the import has begun"));
        let input = fs::read_to_string(self.work().join("input"));
        match (input, aside.join("snap/db").metadata()) {
            (Ok(input), Ok(database)) if !input.contains(&stamp(&database)) => {
                Err(self.refused(&format!(
                    "the database in {} has changed since an unfinished import copied it; rename \
                     that directory to `member` to import it again, or move it out of the data \
                     directory to start without its data",
                    aside.display()
                )))
            }
            // The import removes its input once it is past this point.
            _ => Ok(()),
        }
    }

    /// Puts the store of an import in place, and removes the marker.
    pub fn end(&self) -> Result<(), Exit> {
        let failed = |error| self.failed(&error);
        let Some(aside) = import_aside(self.dir).map_err(failed)? else {
            return Ok(());
        };
        self.move_other_files(&aside).map_err(failed)?;
        if self.dir.join(superblock::NAME).exists() {
            relocate::settle(self.dir, self.wal)?;
        }
        fs::remove_file(self.mark())
            .and_then(|()| sync(self.dir))
            .map_err(failed)
    }

    /// Moves etcd's WAL aside if it has its own directory, and the import's small files into place.
    fn move_other_files(&self, aside: &Path) -> io::Result<()> {
        if let Some(wal) = self.wal {
            let mut made = fs::DirBuilder::new();
            made.recursive(true).mode(0o700).create(wal.join(aside))?;
            for entry in fs::read_dir(wal)? {
                let (name, path) = entry.map(|entry| (entry.file_name(), entry.path()))?;
                let end = path.extension();
                if end.is_some_and(|end| end == "wal" || end == "tmp") {
                    fs::rename(&path, wal.join(aside).join(name))?;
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
        remove(&self.work())
    }
}

/// Changes whenever etcd starts, since that writes to its database. 0.3.0 stored the same text.
fn stamp(database: &Metadata) -> String {
    format!("{}, {:?}", database.len(), database.modified().ok())
}
