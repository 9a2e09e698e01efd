//! Moves a store to its final location in the data directory. Restores and imports build it at the
//! top level and move it once complete; earlier builds left it at the top level.

use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::{fs, io};

use engine::format::{superblock, witness};
use engine::mvcc::{checkpoint, pages};
use engine::node::cluster::markers::{INITIALIZING, JOINING, RESTORING};
use engine::node::options::WAL_DIR;
use engine::node::resources::space::reserve;

use crate::fatal::Exit;
use crate::store_dir;
use crate::whole_file::sync;

/// The files and directories that a store can contain.
pub const PARTS: [&str; 9] = [
    WAL_DIR,
    checkpoint::DIR,
    pages::DIR,
    reserve::NAME,
    JOINING,
    INITIALIZING,
    RESTORING,
    witness::NAME,
    superblock::NAME,
];

/// Creates the store directory and moves any top-level store files into it. The next call resumes
/// an interrupted move. `wal` is the separate WAL directory, if any.
pub fn settle(dir: &Path, wal: Option<&Path>) -> Result<(), Exit> {
    let store = store_dir::of(dir);
    let failed = |error: io::Error| Exit::of_io(&store.display().to_string(), &error);
    let mut made = fs::DirBuilder::new();
    made.recursive(true)
        .mode(0o700)
        .create(&store)
        .map_err(failed)?;
    for part in PARTS {
        let (from, to) = (dir.join(part), store.join(part));
        if !from.exists() || part == WAL_DIR && (wal.is_some() || !is_own_log(dir)) {
            continue;
        }
        if to.exists() {
            return Err(Exit::BadConfig(format!(
                "{} and {} belong to two stores; move all files of the unwanted store away",
                from.display(),
                to.display()
            )));
        }
        // A moved symlink could resolve to a different target.
        let moved = match from.is_symlink() {
            true => Err(io::Error::other("it is a symbolic link")),
            false => fs::rename(&from, &to),
        };
        moved.map_err(|error| {
            Exit::BadConfig(format!(
                "cannot move {} to {} ({error}); move it yourself and restart",
                from.display(),
                to.display()
            ))
        })?;
    }
    let places = [&store, &dir.join("member"), dir];
    places.into_iter().try_for_each(sync).map_err(failed)
}

/// Whether `wal` in `dir` is the store's log, as opposed to an unrelated directory of that name.
fn is_own_log(dir: &Path) -> bool {
    let lanes = Vec::from_iter(lanes_in(dir));
    // A store that was killed during its first start has no lane yet.
    lanes.contains(&true) || lanes.is_empty() && dir.join(superblock::NAME).exists()
}

/// For each entry of `wal` in `dir`, whether it is a lane.
pub(super) fn lanes_in(dir: &Path) -> impl Iterator<Item = bool> {
    let entries = fs::read_dir(dir.join(WAL_DIR))
        .into_iter()
        .flatten()
        .flatten();
    entries.map(|entry| entry.file_name().to_string_lossy().starts_with("lane-"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::store_dir::{State, of};

    #[test]
    fn interrupted_move_is_resumed() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::create_dir_all(dir.join("wal/lane-00000")).unwrap();
        fs::create_dir(dir.join("pages")).unwrap();
        fs::write(dir.join("SUPERBLOCK"), "1").unwrap();
        assert!(State::of(dir, None).unwrap().has_store());
        // Simulate an interrupted move.
        fs::create_dir_all(of(dir).join("checkpoint")).unwrap();
        settle(dir, None).unwrap();
        for part in ["wal/lane-00000", "pages", "checkpoint", "SUPERBLOCK"] {
            assert!(of(dir).join(part).exists(), "{part}");
            assert!(!dir.join(part).exists(), "{part}");
        }
        assert!(State::of(dir, None).unwrap().has_store());
        settle(dir, None).unwrap();
        // The superblock of a second store.
        fs::write(dir.join("SUPERBLOCK"), "2").unwrap();
        let line = settle(dir, None).unwrap_err().line();
        assert!(line.contains("two stores"), "{line}");
        assert_eq!(fs::read(of(dir).join("SUPERBLOCK")).unwrap(), b"1");
    }

    #[test]
    fn foreign_wal_directory_is_not_moved() {
        let home = tempfile::tempdir().unwrap();
        let dir = home.path();
        fs::create_dir_all(dir.join("wal/wal/lane-00000")).unwrap();
        settle(dir, None).unwrap();
        assert!(dir.join("wal/wal").exists());
        fs::create_dir_all(dir.join("given/lane-00000")).unwrap();
        settle(dir, Some(dir)).unwrap();
        assert!(dir.join("wal/wal").exists());
    }
}
