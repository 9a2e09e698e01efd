//! `stoa snapshot save`, from a server and from a stopped member's directory.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use testkit::client::{pb, run};
use testkit::node;
use testkit::target::{Kind, Target};
use tests::damage::open_to_others;
use tests::snapshots::{restore_command, said};
use tests::users::connect;

use super::tool::{put, refused, server, state, stoa};
use super::{compact, write_history};

fn restored(file: &Path) -> Target {
    let mut target = Target::prepare(Kind::Stoa(2), &[]).unwrap();
    said(restore_command(
        &target,
        &node::stoa().unwrap(),
        file,
        &["--shards=2"],
    ))
    .unwrap();
    target.restart().unwrap();
    target
}

fn save_stopped(member: &Target, file: &Path) -> Command {
    let mut command = stoa("snapshot save --data-dir");
    command.arg(member.data_dir()).arg(file);
    command
}

/// `path` and all below it, with the times of their last changes and their checksums.
fn tree(path: &Path) -> Vec<(PathBuf, SystemTime, u32)> {
    let changed = path.metadata().unwrap().modified().unwrap();
    let sum = crc32c::crc32c(&std::fs::read(path).unwrap_or_default());
    let below = path.read_dir().into_iter().flatten();
    let below = below.flat_map(|it| tree(&it.unwrap().path()));
    below.chain([(path.to_owned(), changed, sum)]).collect()
}

#[test]
fn running_server_is_saved() {
    let source = server();
    let (file, last) = (source.home().join("saved.db"), put(&source, "key", "value"));
    refused(save_stopped(&source, &file), 11, "in use");
    let mut save = stoa("snapshot save --endpoints");
    save.arg(source.endpoint()).arg(&file);
    said(save).unwrap();
    assert_eq!(state(&restored(&file)), last);
}

#[test]
#[ignore = "tests/run system"]
fn killed_server_is_saved_and_left_unchanged() {
    let mut source = Target::prepare(Kind::Stoa(2), &[]).unwrap();
    let wal = format!("--wal-dir={}/log", source.home().display());
    source.set_extra(&[&wal]);
    source.restart().unwrap();
    write_history(&source, 1);
    // A checkpoint, and after it enough to be appended to its page files.
    run(async { connect(&source).await.defragment(&Default::default()).await }).unwrap();
    run(async {
        let client = connect(&source).await;
        for _ in 0..6 {
            client.put_pair("k1", vec![b'v'; 1 << 20]).await.unwrap();
        }
        let grant = pb::LeaseGrantRequest { id: 9, ttl: 900 };
        client.lease_grant(&grant).await.unwrap();
    });
    compact(&source, 4);
    let last = write_history(&source, 2).pop().unwrap();
    source.kill();
    let (before, out) = (tree(source.home()), tempfile::tempdir().unwrap());
    let file = out.path().join("saved.db");
    refused(save_stopped(&source, &file), 10, "--wal-dir");
    refused(
        save_stopped(&source, &source.data_dir().join("x")),
        10,
        "elsewhere",
    );
    let mut save = save_stopped(&source, &file);
    save.arg(wal);
    said(save).unwrap();
    assert_eq!(tree(source.home()), before);
    assert_eq!(out.path().read_dir().unwrap().count(), 1);
    assert!(!open_to_others(out.path()).unwrap().contains(&file));
    let restored = restored(&file);
    assert_eq!(state(&restored), last);
    let leases = run(async {
        connect(&restored)
            .await
            .lease_leases(&Default::default())
            .await
    });
    assert_eq!(leases.unwrap().leases, [pb::LeaseStatus { id: 9 }]);
}

#[test]
#[ignore = "tests/run system"]
fn each_member_of_a_killed_cluster_is_saved_alone() {
    // With two members, each has every acknowledged write.
    let mut members = Target::cluster(&Kind::Stoa(3), 2, &[]).unwrap();
    let states = ["a", "b", "c", "d"].map(|key| put(&members[0], key, "value"));
    members.iter_mut().for_each(Target::kill);
    for member in &members {
        let (file, before) = (member.home().join("saved.db"), tree(&member.data_dir()));
        said(save_stopped(member, &file)).unwrap();
        assert_eq!(tree(&member.data_dir()), before);
        assert_eq!(state(&restored(&file)), states[3]);
    }
}
