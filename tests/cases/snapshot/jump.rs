//! A cluster that has gone back to older data shows no revision twice, and cancels old watches.

use std::fs;

use testkit::client::create;
use testkit::wait;
use tests::history::all_keys;
use tests::snapshots::default_restore_command;

use super::*;

fn put(target: &Target, value: &'static str) -> i64 {
    let put = || run(async { connect(target).await.put_pair("key", value).await });
    wait::until(put).header.unwrap().revision
}

async fn connect(target: &Target) -> Client {
    Client::connect(target.addr()).await.unwrap()
}

fn saved(target: &Target, name: &str) -> PathBuf {
    let (file, endpoint) = (target.home().join(name), target.endpoint());
    let place = file.to_str().unwrap();
    stoa(&["snapshot", "save", place, "--endpoints", &endpoint]);
    file
}

fn wipe(target: &mut Target) {
    target.kill();
    fs::remove_dir_all(target.data_dir()).unwrap();
}

fn restore(target: &mut Target, file: &Path, more: &[&str]) {
    wipe(target);
    let program = node::stoa().unwrap();
    said(default_restore_command(target, &program, file, more)).unwrap();
}

/// What a serializable read finds: the revision, and the key's value.
fn read(target: &Target) -> (i64, bytes::Bytes) {
    let range = pb::RangeRequest {
        key: "key".into(),
        serializable: true,
        ..Default::default()
    };
    let mut found = run(async { connect(target).await.range(&range).await }).unwrap();
    (found.header.unwrap().revision, found.kvs.remove(0).value)
}

/// Checks that `target` has `value` above the revision `seen`, and cancels a watch that had seen
/// that. Returns its revision.
#[track_caller]
fn assert_jumped(target: &Target, seen: i64, value: &str) -> i64 {
    let (revision, found) = read(target);
    assert_eq!(found, value);
    assert!(revision > seen + 1, "{revision} follows {seen}");
    assert!(revision < 1 << 53, "a JSON number holds it");
    let compacted = run(async {
        let (mut requests, mut responses) = connect(target).await.watch().await.unwrap();
        requests.send(&create(all_keys(seen + 1))).unwrap();
        assert!(responses.next().await.unwrap().unwrap().created);
        responses.next().await.unwrap().unwrap().compact_revision
    });
    assert_eq!(compacted, revision);
    revision
}

#[test]
#[ignore = "tests/run system"]
fn restore_begins_above_all_earlier_lives() {
    let mut members = Target::cluster(&Kind::Stoa(3), 3, &[]).unwrap();
    put(&members[0], "first");
    let first = saved(&members[0], "first.db");
    put(&members[0], "second");
    let second = saved(&members[0], "second.db");
    let mut seen = put(&members[0], "lost");
    for (file, value) in [(second, "second"), (first, "first")] {
        members.iter_mut().for_each(|it| restore(it, &file, &[]));
        Target::restart_all(&mut members).unwrap();
        let jumped = Vec::from_iter(members.iter().map(|it| assert_jumped(it, seen, value)));
        assert_eq!(jumped, [jumped[0]; 3]);
        seen = put(&members[1], "lost");
        members.iter_mut().for_each(Target::kill);
        Target::restart_all(&mut members).unwrap();
        assert_eq!(read(&members[2]), (seen, "lost".into()));
    }
}

#[test]
#[ignore = "tests/run system"]
fn members_that_keep_their_revisions_stay_apart_from_those_that_jump() {
    let mut members = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
    let seen = put(&members[0], "saved");
    let file = saved(&members[0], "saved.db");
    restore(&mut members[0], &file, &["--keep-revisions"]);
    members[1..]
        .iter_mut()
        .for_each(|it| restore(it, &file, &[]));
    Target::restart_all(&mut members[1..]).unwrap();
    let (status, log) = members[0].refused().unwrap();
    assert_eq!(status.code(), Some(14), "{log}");
    wipe(&mut members[0]);
    members[0].set_extra(&["--initial-cluster-state=existing"]);
    members[0].restart().unwrap();
    assert_jumped(&members[0], seen, "saved");
}

#[test]
#[ignore = "tests/run system"]
fn stopped_member_is_saved_and_salvaged_on_either_side_of_its_jump() {
    let mut server = start(Kind::Stoa(2));
    let before = put(&server, "saved");
    let file = saved(&server, "saved.db");
    restore(&mut server, &file, &[]);
    let (dir, file) = (server.data_dir(), file.to_str().unwrap());
    let check = |revision: i64| {
        for words in [&["snapshot", "save"][..], &["salvage"]] {
            fs::remove_file(file).unwrap();
            stoa(&[words, &[file, "--data-dir", dir.to_str().unwrap()]].concat());
            let status = stoa(&["snapshot", "status", file]);
            assert!(status.contains(&format!(", {revision}, 1, ")), "{status}");
        }
    };
    check(before);
    server.restart().unwrap();
    let after = put(&server, "later");
    server.kill();
    check(after);
}

#[test]
#[ignore = "tests/run system"]
fn restored_backup_keeps_its_revisions_only_to_be_looked_at() {
    let mut server = start(Kind::Stoa(2));
    let revision = put(&server, "saved");
    let (file, backup) = (saved(&server, "saved.db"), server.home().join("backup"));
    fs::create_dir(&backup).unwrap();
    let name = format!("00000001-t1-r{revision}-2030-01-31T14.05.00.000Z.db");
    fs::rename(file, backup.join(name)).unwrap();
    let seen = put(&server, "lost");
    let restore = |target: &mut Target, flags: &[&str]| {
        let (from, to) = (backup.to_str().unwrap(), target.data_dir());
        let words = [
            "backup",
            "restore",
            from,
            "--data-dir",
            to.to_str().unwrap(),
        ];
        stoa(&[&words, flags].concat());
        target.restart().unwrap();
    };
    let mut other = Target::prepare(Kind::Stoa(2), &[]).unwrap();
    restore(&mut other, &[]);
    assert_eq!(read(&other), (revision, "saved".into()));

    wipe(&mut other);
    restore(&mut other, &["--name=member"]);
    assert_jumped(&other, seen, "saved");

    wipe(&mut server);
    restore(&mut server, &[]);
    let jumped = assert_jumped(&server, seen, "saved");
    server.restart().unwrap();
    assert_eq!(read(&server).0, jumped);
}

#[test]
#[ignore = "tests/run system"]
fn forced_survivor_begins_above_the_revisions_that_it_lacks() {
    let mut members = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    put(&members[0], "kept");
    members[0].stop().unwrap();
    let seen = put(&members[1], "lost");
    members.iter_mut().for_each(Target::kill);
    members[0].set_extra(&["--force-new-cluster"]);
    members[0].restart().unwrap();
    assert_jumped(&members[0], seen, "kept");
    let later = put(&members[0], "later");
    // With no member left to give up, the flag changes no revision.
    members[0].restart().unwrap();
    members[1] = Target::newcomer(&members[0]).unwrap();
    let add = pb::MemberAddRequest {
        peer_urls: vec![members[1].peer_url()],
        is_learner: false,
    };
    let _: pb::MemberAddResponse = run(async {
        let client = connect(&members[0]).await;
        client.unary("/etcdserverpb.Cluster/MemberAdd", &add).await
    })
    .unwrap();
    let both = [members[0].named_url(), members[1].named_url()];
    members[1].set_members(&both);
    members[1].restart().unwrap();
    for member in &members[..2] {
        assert_eq!(read(member), (later, "later".into()));
    }
}
