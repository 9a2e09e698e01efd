//! What a data directory holds. Every procedure asks here, so that none takes the leftovers of an
//! interrupted one for its own.

use std::io;
use std::path::Path;

use engine::format::{superblock, witness};
use engine::mvcc::{checkpoint, pages};
use engine::node::cluster::markers::{INITIALIZING, RESTORING};
use engine::node::options::WAL_DIR;

use super::{BEHIND, ETCD_DATABASE, IMPORT_WORK, IMPORTING};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum State {
    /// No member's data, so the flags decide which cluster it is of.
    New,
    /// Only an interrupted restore.
    Restoring,
    /// etcd's data, perhaps with an import that can resume.
    Etcd,
    /// An import has moved etcd's data aside, and has yet to put its own in place.
    Imported,
    /// An etcd member that could not import, and is to copy the data from its peers.
    Behind,
    Store,
    /// A store, and etcd's database as well.
    Both,
    /// Parts of a store without their superblock. The engine says what is missing.
    Damaged,
}

impl State {
    /// `wal` is the separate WAL directory, if any.
    pub fn of(dir: &Path, wal: Option<&Path>) -> io::Result<Self> {
        let (store, has) = (super::of(dir), |name: &str| dir.join(name).try_exists());
        let (is_importing, is_restoring) = (has(IMPORTING)?, has(RESTORING)?);
        let is_built = has(superblock::NAME)? && !is_restoring;
        let has_store = store.join(superblock::NAME).try_exists()? || is_built && !is_importing;
        let is_behind = has(BEHIND)? || dir.join(IMPORT_WORK).join(BEHIND).try_exists()?;
        Ok(match (has_store, has(ETCD_DATABASE)?) {
            (true, true) => Self::Both,
            (true, false) => Self::Store,
            (false, true) => Self::Etcd,
            _ if is_importing && (is_built || is_behind) && is_committed(dir)? => Self::Imported,
            _ if has(BEHIND)? => Self::Behind,
            _ if has_parts(&[&store], wal) => Self::Damaged,
            _ if is_importing => Self::New,
            _ if is_restoring => Self::Restoring,
            _ if has_parts(&[dir, &store], wal) => Self::Damaged,
            _ => Self::New,
        })
    }

    pub fn has_store(self) -> bool {
        matches!(self, Self::Store | Self::Both)
    }

    /// Whether it has yet to import or copy its data. Like a member with a store, it ignores the
    /// flags that form a cluster.
    pub fn is_etcd_member(self) -> bool {
        matches!(
            self,
            Self::Etcd | Self::Imported | Self::Behind | Self::Both
        )
    }
}

/// Whether etcd's files are where the import moves them, or it has gone on from there. Otherwise
/// the operator has moved them, and etcd may have taken writes that the import's copy lacks.
fn is_committed(dir: &Path) -> io::Result<bool> {
    let is_aside = super::import_aside(dir)?.map_or(Ok(false), |it| dir.join(it).try_exists())?;
    Ok(is_aside || super::of(dir).try_exists()? || dir.join(BEHIND).try_exists()?)
}

fn has_parts(places: &[&Path], wal: Option<&Path>) -> bool {
    // `--wal-dir` may be inside the data directory under any name, and does not indicate data.
    let wal = wal.and_then(|wal| wal.canonicalize().ok());
    let is_part = |path: &Path| path.canonicalize().is_ok_and(|path| Some(path) != wal);
    let has = |part: &str| places.iter().any(|place| is_part(&place.join(part)));
    // A store whose initialization was interrupted never held data.
    !has(INITIALIZING)
        && [
            WAL_DIR,
            checkpoint::DIR,
            pages::DIR,
            witness::NAME,
            RESTORING,
        ]
        .into_iter()
        .any(has)
}
