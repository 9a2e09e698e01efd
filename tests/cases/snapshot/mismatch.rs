//! Imported or restored members form a cluster only if they have the same data.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use testkit::client::{Client, pb, run};
use testkit::node;
use testkit::peer;
use testkit::process::Process;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::snapshots::{LEVEL, restore_command, said, tools};
use tests::users::{ask, connect};

use super::sight::{same, sight};
use super::writes::write;
use super::{LIMIT, save};

/// Bytes in etcd's database, and what a member with different data has in their place.
const DIFFERENCES: [(&[u8], &[u8]); 6] = [
    (b"older than the compaction", b"OLDER than the compaction"),
    // Lease 77 with a TTL of 5000 or 5001.
    (b"\x08\x4d\x10\x88\x27", b"\x08\x4d\x10\x89\x27"),
    (b"$2a$10$", b"$2a$09$"),
    (b"some user", b"SOME user"),
    (b"permitted key", b"PERMITTED key"),
    // A NOSPACE alarm of member 7777 or 7778.
    (b"\x08\xf7\xee\x01\x10\x01", b"\x08\xf8\xee\x01\x10\x01"),
];

fn replace(file: &Path, (from, to): (&[u8], &[u8])) {
    let mut bytes = fs::read(file).unwrap();
    let places = (0..bytes.len()).filter(|at| bytes[*at..].starts_with(from));
    let places: Vec<usize> = places.collect();
    assert!(!places.is_empty(), "no {}", from.escape_ascii());
    for at in places {
        bytes[at..at + to.len()].copy_from_slice(to);
    }
    fs::write(file, bytes).unwrap();
}

async fn add_user(client: &Client) {
    let user = pb::AuthUserAddRequest {
        name: "some user".into(),
        password: "p".into(),
        ..Default::default()
    };
    let _: pb::AuthUserAddResponse = ask(client, "UserAdd", user).await.unwrap();
}

/// A running etcd cluster whose last member has deleted only one of the compacted records.
fn filled(etcd: &Path) -> Vec<Target> {
    let mut members = Target::prepare_cluster(&Kind::EtcdAt(etcd.to_owned()), 3).unwrap();
    members[2].set_extra(&[
        "--compaction-batch-limit=1",
        "--compaction-sleep-interval=1h",
    ]);
    Target::restart_all(&mut members).unwrap();
    members[2].set_extra(&[]);
    run(async {
        let client = connect(&members[0]).await;
        client.put_pair("old", DIFFERENCES[0].0).await.unwrap();
        write(&client).await;
        add_user(&client).await;
        let role = pb::AuthRoleAddRequest { name: "r".into() };
        let _: pb::AuthRoleAddResponse = ask(&client, "RoleAdd", role).await.unwrap();
        let grant = pb::AuthRoleGrantPermissionRequest {
            name: "r".into(),
            perm: Some(proto::authpb::Permission {
                key: "permitted key".into(),
                ..Default::default()
            }),
        };
        let granted = ask(&client, "RoleGrantPermission", grant).await;
        let _: pb::AuthRoleGrantPermissionResponse = granted.unwrap();
        let alarm = pb::AlarmRequest {
            action: pb::alarm_request::AlarmAction::Activate.into(),
            member_id: 0x7777,
            alarm: pb::AlarmType::Nospace.into(),
        };
        client.alarm(&alarm).await.unwrap();
        for member in &members {
            connect(member).await.get("old", "").await.unwrap();
        }
    });
    members
}

fn become_stoa(members: &mut [Target]) {
    for member in members {
        member.stop().unwrap();
        member.become_kind(Kind::Stoa(2)).unwrap();
    }
}

fn check_is_refused(member: &Target, what: &[u8]) {
    let log = tempfile::NamedTempFile::new_in(member.home()).unwrap();
    let mut process = Process::spawn(&mut member.command(), log.path()).unwrap();
    let begun = Instant::now();
    while process.try_wait().unwrap().is_none() {
        let is_in = process.log_text().contains("established TCP streaming");
        assert!(!is_in, "let in with {}", what.escape_ascii());
        assert!(begun.elapsed() < LIMIT, "{}", process.log_text());
        std::thread::sleep(Duration::from_millis(10));
    }
    let text = process.log_text();
    assert!(text.contains("IdentityMismatch"), "{text}");
}

/// Lets the member import its data and ends it.
fn log_of_import(member: &Target) -> String {
    let log = tempfile::NamedTempFile::new_in(member.home()).unwrap();
    let mut process = Process::spawn(&mut member.command(), log.path()).unwrap();
    process
        .wait_for_line(r#""msg":"starting""#, 0, LIMIT)
        .unwrap();
    process.kill();
    process.log_text()
}

fn check_all_serve_the_same(members: &[Target]) {
    run(async {
        let first = sight(&members[0], &[100, 150, 300], &[0]).await;
        for member in &members[1..] {
            same(&sight(member, &[100, 150, 300], &[0]).await, &first);
        }
    });
}

#[test]
#[ignore = "tests/run release"]
fn imported_members_may_differ_only_in_compaction() {
    let [_, _, etcd] = tools(LEVEL);
    let mut members = filled(&etcd);
    become_stoa(&mut members);
    Target::restart_all(&mut members[..2]).unwrap();
    let dir = members[2].data_dir();
    let database = dir.join("member/snap/db");
    let whole = fs::read(&database).unwrap();
    let roll_back = || {
        fs::remove_dir_all(dir.join("member")).unwrap();
        fs::rename(dir.join("member.etcd"), dir.join("member")).unwrap();
        fs::write(&database, &whole).unwrap();
    };
    replace(&database, DIFFERENCES[0]);
    check_is_refused(&members[2], DIFFERENCES[0].1);
    roll_back();
    // A refusal takes seconds, so the others are told by the cluster ID that causes it.
    let header = run(members[0].status()).unwrap().header.unwrap();
    let id = format!(r#""cluster-id":"{:x}""#, header.cluster_id);
    for difference in &DIFFERENCES[1..] {
        replace(&database, *difference);
        let log = log_of_import(&members[2]);
        assert!(!log.contains(&id), "{}", difference.1.escape_ascii());
        roll_back();
    }
    members[2].restart().unwrap();
    assert!(members[2].process().log_text().contains(&id));
    check_all_serve_the_same(&members);
}

#[test]
#[ignore = "tests/run compat"]
fn restored_members_are_compared_by_their_data_and_not_by_their_files() {
    let [etcdctl, _, etcd] = tools(LEVEL);
    let mut members = filled(&etcd);
    let files = members.iter().map(|it| save(it, &etcdctl, "saved.db"));
    let files: Vec<_> = files.collect();
    become_stoa(&mut members);
    let restore = |member: &Target, file: &Path| {
        fs::remove_dir_all(member.data_dir()).unwrap();
        let more = ["--shards=2", "--skip-hash-check"];
        said(restore_command(member, &node::stoa().unwrap(), file, &more)).unwrap();
    };
    restore(&members[0], &files[0]);
    restore(&members[1], &files[2]);
    Target::restart_all(&mut members[..2]).unwrap();
    replace(&files[1], DIFFERENCES[0]);
    restore(&members[2], &files[1]);
    check_is_refused(&members[2], DIFFERENCES[0].1);
    restore(&members[2], &files[0]);
    members[2].restart().unwrap();
    check_all_serve_the_same(&members);
}

/// Each member of 3.4 hashed a password for itself, and an upgrade keeps these hashes.
#[test]
#[ignore = "tests/run release, with its programs"]
fn members_with_3_4_password_hashes_form_cluster() {
    let [new, old] = ["3.5", "3.4"].map(|release| peer::require("etcd", release));
    let mut members = Target::cluster(&Kind::EtcdAt(old.path), 2, &[]).unwrap();
    run(async { add_user(&connect(&members[0]).await).await });
    for member in &mut members {
        member.stop().unwrap();
        member.become_kind(Kind::EtcdAt(new.path.clone())).unwrap();
    }
    Target::restart_all(&mut members).unwrap();
    for member in &members {
        let log = || fs::read_to_string(member.log_path()).unwrap();
        wait::until(|| log().contains(r#""to":"3.5""#));
    }
    run(async {
        connect(&members[0]).await.put_pair("k", "v").await.unwrap();
        connect(&members[1]).await.get("k", "").await.unwrap();
    });
    become_stoa(&mut members);
    Target::restart_all(&mut members).unwrap();
}
