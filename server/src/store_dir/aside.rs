//! The place of a damaged store that a member has set aside to heal itself. There is one, so that
//! a failing device is not filled with copies, and nothing in it is ever deleted.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{fs, io};

use engine::format::superblock;
use engine::mvcc::{checkpoint, pages};
use engine::node::cluster::markers::RESTORING;
use engine::node::options::WAL_DIR;
use runtime::disk::used_bytes;
use rustix::fs::{stat, statvfs};
use serde::{Deserialize, Serialize};

use super::{SHARDS_PROPOSAL, State};
use crate::whole_file::{self, sync};

/// The store's name in the data directory, and in a separate WAL directory that of its log.
const STORE: &str = "member/stoa.damaged";
const LOG: &str = "stoa.damaged";

/// A file in the store. Once that is set aside, it holds a [`Rejoin`] until the member serves.
const REJOIN: &str = "REJOIN";

/// What a member needs to find its cluster, if it is stopped before it has a new store.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rejoin {
    pub member: u64,
    /// The peer URLs of the other members.
    pub peers: BTreeMap<u64, Vec<String>>,
}

pub struct Aside {
    dir: PathBuf,
    /// The separate WAL directory, if any.
    wal: Option<PathBuf>,
}

impl Aside {
    pub fn of(dir: &Path, wal: Option<&Path>) -> Self {
        Self {
            dir: dir.to_owned(),
            wal: wal.map(Path::to_owned),
        }
    }

    pub fn store(&self) -> PathBuf {
        self.dir.join(STORE)
    }

    /// Whether an earlier attempt was interrupted after it moved the log, but not the store.
    pub fn has_only_log(&self) -> bool {
        let is_moved = |wal: &PathBuf| wal.join(LOG).join(WAL_DIR).exists();
        self.wal.as_ref().is_some_and(is_moved) && super::of(&self.dir).join(REJOIN).exists()
    }

    /// Returns why the store may not be set aside, if so.
    pub fn check(&self) -> Result<(), String> {
        let store = super::of(&self.dir);
        let taken = |path: &Path| {
            let remedy = "check the device, remove that copy and start again";
            Err(format!(
                "{} was set aside before ({remedy})",
                path.display()
            ))
        };
        let empty = |dir: &Path| Err(format!("{} is empty, and may be unmounted", dir.display()));
        let parts = [superblock::NAME, checkpoint::DIR, pages::DIR];
        if self.store().exists() {
            return taken(&self.store());
        } else if store.join(RESTORING).exists() {
            return Err("a restore is unfinished".to_owned());
        } else if !parts.iter().any(|part| store.join(part).exists()) {
            return empty(&self.dir);
        }
        let mut needs = vec![(&self.dir, used_bytes(&store))];
        if let Some(wal) = &self.wal {
            let (log, moved) = (wal.join(WAL_DIR), wal.join(LOG).join(WAL_DIR));
            let has_log = fs::read_dir(&log).is_ok_and(|mut it| it.next().is_some());
            match (has_log, moved.exists()) {
                (true, true) => return taken(&wal.join(LOG)),
                (true, false) => needs.push((wal, used_bytes(&log))),
                (false, true) if self.has_only_log() => {}
                (false, _) => return empty(wal),
            }
        }
        check_room(&needs)
    }

    /// Moves the store. Its log goes first, so that no new store is ever opened with the old log.
    pub fn take(&self, rejoin: &Rejoin) -> io::Result<()> {
        let store = super::of(&self.dir);
        whole_file::write(&store, REJOIN, &serde_json::to_string(rejoin)?)?;
        if let Some(wal) = self
            .wal
            .as_ref()
            .filter(|it| !it.join(LOG).join(WAL_DIR).exists())
        {
            whole_file::create_dir(&wal.join(LOG))?;
            fs::rename(wal.join(WAL_DIR), wal.join(LOG).join(WAL_DIR))?;
            sync(&wal.join(LOG))?;
            sync(wal)?;
        }
        let proposal = self.dir.join(SHARDS_PROPOSAL);
        if let (true, Some(name)) = (proposal.exists(), proposal.file_name()) {
            fs::rename(&proposal, store.join(name))?;
        }
        fs::rename(store, self.store())?;
        sync(&self.dir.join("member"))
    }

    /// How to rejoin, if the store is set aside and the member has no new one yet.
    pub fn pending_rejoin(&self) -> Option<Rejoin> {
        let is_new = matches!(State::of(&self.dir, self.wal.as_deref()), Ok(State::New));
        let text = fs::read(self.store().join(REJOIN))
            .ok()
            .filter(|_| is_new)?;
        serde_json::from_slice(&text).ok()
    }

    /// Call it when the member serves. An empty data directory is then refused again.
    pub fn end_rejoin(&self) {
        // If it stays, it only lets this member rejoin once more.
        let _ = fs::remove_file(self.store().join(REJOIN));
    }
}

/// Checks that each volume has room for the bytes that its directories need.
fn check_room(needs: &[(&PathBuf, u64)]) -> Result<(), String> {
    let device = |dir: &Path| stat(dir).ok().map(|it| it.st_dev);
    for (dir, _) in needs {
        let beside = needs
            .iter()
            .filter(|(other, _)| device(other) == device(dir));
        let needed: u64 = beside.map(|(_, bytes)| bytes).sum();
        let free = statvfs(*dir).map_or(u64::MAX, |it| it.f_bavail.saturating_mul(it.f_frsize));
        if free < needed {
            let (dir, free, needed) = (dir.display(), free >> 20, needed.div_ceil(1 << 20));
            return Err(format!(
                "{dir} has {free} MiB free, and a copy needs {needed} MiB"
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn rejoin() -> Rejoin {
        let peers = [(2, vec!["http://b:2380".to_owned()])].into();
        Rejoin { member: 1, peers }
    }

    fn with_files(home: &Path, names: &str) -> Aside {
        for path in names.split_whitespace().map(|it| home.join(it)) {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, "1").unwrap();
        }
        Aside::of(&home.join("data"), Some(&home.join("log")))
    }

    #[test]
    fn store_and_log_are_set_aside_once_also_after_an_interruption() {
        for log in [
            "log/wal/lane-0/1",
            "log/stoa.damaged/wal/lane-0/1 data/member/stoa/REJOIN",
        ] {
            let home = tempfile::tempdir().unwrap();
            let aside = with_files(home.path(), &format!("data/member/stoa/pages/0 {log}"));
            assert_eq!((aside.check(), aside.pending_rejoin()), (Ok(()), None));
            aside.take(&rejoin()).unwrap();
            assert!(aside.store().join("pages/0").exists());
            assert!(home.path().join("log/stoa.damaged/wal/lane-0/1").exists());
            assert_eq!(aside.pending_rejoin(), Some(rejoin()));
            aside.end_rejoin();
            assert_eq!(aside.pending_rejoin(), None);
            with_files(home.path(), "data/member/stoa/pages/0 log/wal/lane-0/1");
            assert!(aside.check().unwrap_err().contains("set aside before"));
        }
    }

    #[test]
    fn volume_that_may_be_unmounted_is_not_healed() {
        for files in [
            "data/member/stoa/pages/0 log/LOCK",
            "data/LOCK log/wal/lane-0/1",
        ] {
            let home = tempfile::tempdir().unwrap();
            let why = with_files(home.path(), files).check().unwrap_err();
            assert!(why.contains("unmounted"), "{why}");
        }
    }

    #[test]
    fn directories_on_one_volume_share_its_room() {
        let dir = std::env::temp_dir();
        let volume = statvfs(&dir).unwrap();
        let most = volume.f_bavail * volume.f_frsize / 4 * 3;
        assert_eq!(check_room(&[(&dir, most)]), Ok(()));
        assert!(
            check_room(&[(&dir, most), (&dir, most)])
                .unwrap_err()
                .contains("MiB free")
        );
    }
}
