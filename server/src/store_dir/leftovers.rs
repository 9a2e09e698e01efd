//! The files of an import or restore that has not finished. They are a copy that has never taken a
//! write, so they can go once something else takes its place.

use std::io;
use std::path::{Path, PathBuf};

use engine::format::superblock;
use engine::mvcc::{checkpoint, pages};
use engine::node::cluster::markers::{JOINING, RESTORING};
use engine::node::options::WAL_DIR;

use super::{IMPORT_WORK, IMPORTING, State, relocate};
use crate::whole_file::{remove, sync};

/// What building a store creates in the data directory, apart from the WAL and the markers.
const PARTS: [&str; 5] = [
    superblock::NAME,
    superblock::TEMP,
    checkpoint::DIR,
    pages::DIR,
    JOINING,
];

/// Those that nothing will resume, in the order in which they may be removed.
pub fn find(dir: &Path, wal: Option<&Path>) -> io::Result<Vec<PathBuf>> {
    let state = State::of(dir, wal)?;
    let are_abandoned = match dir.join(IMPORTING).try_exists()? {
        true => !matches!(state, State::Etcd | State::Imported),
        false => dir.join(RESTORING).try_exists()?,
    };
    if !are_abandoned {
        return Ok(Vec::new());
    }
    // A separate log may be that of another store, so the operator has to decide on it.
    let log = (wal.is_none() && relocate::lanes_in(dir).all(|is_lane| is_lane))
        .then(|| dir.join(WAL_DIR));
    let [work, markers @ ..] = [IMPORT_WORK, RESTORING, IMPORTING].map(|it| dir.join(it));
    let all = [work]
        .into_iter()
        .chain(PARTS.map(|it| dir.join(it)))
        .chain(log)
        .chain(markers);
    Ok(all.filter(|it| it.exists()).collect())
}

/// Removes what [`find`] finds. Call it with the directory locked.
pub fn discard(dir: &Path, wal: Option<&Path>) -> io::Result<()> {
    let found = find(dir, wal)?;
    if !found.is_empty() {
        tracing::info!("discarding the partial copy of an unfinished import or restore");
    }
    for path in found {
        remove(&path)?;
        sync(path.parent().unwrap_or(dir))?;
    }
    Ok(())
}

/// The paths of a store that is being built. The marker comes last.
pub fn parts(dir: &Path, wal: Option<&Path>) -> impl Iterator<Item = PathBuf> {
    PARTS
        .map(|it| dir.join(it))
        .into_iter()
        .chain([wal.unwrap_or(dir).join(WAL_DIR), dir.join(RESTORING)])
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn only_a_copy_that_nothing_will_resume_is_discarded() {
        let partial = "RESTORING SUPERBLOCK.new pages/0 checkpoint/MANIFEST";
        let import = &format!("IMPORTING member.import/input {partial}");
        let built = "IMPORTING SUPERBLOCK pages/0 wal/lane-0/1";
        let behind = "IMPORTING member.import/member/stoa.behind";
        let (store, etcd) = (
            "member/stoa/SUPERBLOCK member/stoa/pages/0",
            "member/snap/db",
        );
        for (kept, gone, state) in [
            (store, &**import, State::Store),
            (store, built, State::Store),
            (store, partial, State::Store),
            (etcd, partial, State::Etcd),
            ("member/snap/db wal/0.wal", partial, State::Etcd),
            ("member.etcd/snap/db", import, State::New),
            ("", "RESTORING SUPERBLOCK", State::Restoring),
            (&format!("{etcd} {import}"), "", State::Etcd),
            (&format!("{etcd} {built}"), "", State::Etcd),
            (&format!("member.etcd/snap/db {built}"), "", State::Imported),
            (&format!("member/stoa/wal/0 {built}"), "", State::Imported),
            (
                &format!("member.etcd/snap/db {behind}"),
                "",
                State::Imported,
            ),
            ("member.old/snap/db", built, State::New),
            ("", behind, State::New),
            ("SUPERBLOCK pages/0", "", State::Store),
            ("pages/0 wal/lane-0/1", "", State::Damaged),
            ("member/stoa/pages/0", import, State::Damaged),
        ] {
            let home = tempfile::tempdir().unwrap();
            let dir = home.path();
            let paths =
                |names: &str| Vec::from_iter(names.split_whitespace().map(|it| dir.join(it)));
            for path in [paths(kept), paths(gone)].concat() {
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                fs::write(path, "member.etcd").unwrap();
            }
            assert_eq!(State::of(dir, None).unwrap(), state, "{kept}; {gone}");
            discard(dir, None).unwrap();
            assert!(paths(kept).iter().all(|it| it.exists()), "{kept}; {gone}");
            assert!(!paths(gone).iter().any(|it| it.exists()), "{kept}; {gone}");
        }
    }
}
