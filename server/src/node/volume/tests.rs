//! Tests that `--initial-cluster-state existing` rejects a directory without data.
#![allow(clippy::unwrap_used)]

use engine::node::cluster::markers::INITIALIZING;
use engine::node::options::WAL_DIR;

use super::*;

#[test]
fn existing_cluster_state_requires_data() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("data");
    let existing = || check(&dir, None, ClusterState::Existing);
    let refused = |found: Result<(), Exit>| {
        let exit = found.unwrap_err();
        assert_eq!(exit.name(), "BadConfig");
        assert!(exit.line().contains("mounted"), "{}", exit.line());
    };
    refused(existing());
    std::fs::create_dir(&dir).unwrap();
    // Files left by server startup, the file system and provisioning scripts.
    for name in ["LOCK", ".tuning-probe", "lost+found", "member_id"] {
        std::fs::write(dir.join(name), "").unwrap();
        refused(existing());
        check(&dir, None, ClusterState::New).unwrap();
    }
    // Store files without a superblock pass here; boot reports them.
    std::fs::create_dir(dir.join("wal")).unwrap();
    existing().unwrap();
    std::fs::write(dir.join(INITIALIZING), "").unwrap();
    refused(existing());
    std::fs::write(dir.join("SUPERBLOCK"), "").unwrap();
    existing().unwrap();
}

#[test]
fn wal_dir_inside_data_dir_is_not_data() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    let wal = dir.join("wal");
    std::fs::create_dir(&wal).unwrap();
    assert!(is_new(dir, Some(&wal)) && !is_new(dir, None));
}

#[test]
fn default_wal_dir_is_ignored_while_a_new_wal_moves_into_place() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path();
    std::fs::create_dir_all(dir.join(store_dir::BUILT).join(WAL_DIR)).unwrap();
    assert!(store_dir::is_default_wal(dir, &dir.join("member/wal")));
}
