//! `stoa backup`: a restore gives the store as it was at the chosen revision or moment.
#![allow(clippy::unwrap_used)]

use std::path::Path;
use std::process::Command;

use engine::format::superblock::Superblock;
use testkit::client::{delete_op, pair, pb, put_op, run, txn};
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::authority::{TestCa, TlsServer};
use tests::damage::open_to_others;
use tests::snapshots::said;
use tests::users::{connect, log_in, secure, with_token};

use self::tool::{Backup, State, put, refused, server, state, stoa};

mod bumped;
mod clock;
mod faults;
mod leases;
mod logins;
mod save;
pub(crate) mod tool;
mod wrong_state;

fn delete(key: &'static str, end: &'static str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.into(),
        range_end: end.into(),
        ..Default::default()
    }
}

/// Writes four revisions, of which three change several shards, and returns the state after each.
fn write_history(target: &Target, lease: i64) -> Vec<State> {
    let leased = |key| pb::PutRequest {
        lease,
        ..pair(key, "leased")
    };
    let puts = ["k9", "k1", "k5", "k3", "k7"].map(|key| put_op(pair(key, key)));
    let mixed = vec![
        put_op(leased("z")),
        delete_op(delete("k2", "k8")),
        put_op(pair(b"\0\xff".to_vec(), "")),
        put_op(leased("b")),
    ];
    let grant = pb::LeaseGrantRequest {
        id: lease,
        ttl: 900,
    };
    run(async { connect(target).await.lease_grant(&grant).await }).unwrap();
    let mut states = Vec::new();
    for ops in [puts.to_vec(), mixed] {
        run(async { connect(target).await.txn(&txn(ops)).await }).unwrap();
        states.push(state(target));
    }
    let revoke = pb::LeaseRevokeRequest { id: lease };
    run(async { connect(target).await.lease_revoke(&revoke).await }).unwrap();
    states.extend([state(target), put(target, "k1", &"v".repeat(100_000))]);
    states
}

fn compact(target: &Target, revision: i64) {
    run(async { connect(target).await.compact_at(revision, true).await }).unwrap();
}

fn every_revision_has_its_hash(source: &Target) {
    let mut states = vec![put(source, "k5", "before the snapshot")];
    let mut backup = Backup::of(&[source], &[]);
    states.extend(write_history(source, 1));
    let uncompacted = states.pop().unwrap();
    backup.catch_up();
    compact(source, uncompacted.revision - 2);
    states.push(state(source));
    backup.catch_up();
    states.extend(write_history(source, 2).into_iter().skip(2));
    // HashKV has another rule for a store without keys.
    run(async {
        connect(source)
            .await
            .delete_range(&delete("\0", "\0"))
            .await
    })
    .unwrap();
    states.push(state(source));
    backup.catch_up();
    for expected in &states {
        assert_eq!(backup.state_at(expected.revision), *expected);
    }
    let flags = format!("--revision {} --compact-revision 0", uncompacted.revision);
    assert_eq!(state(&backup.restored(&flags)), uncompacted);
    backup.start(&["--interval", "1s"]);
    wait::until(|| backup.files("db").len() > 1);
    assert_eq!(backup.windows(), [(1, 2, 11)]);
    let report = said(backup.command("verify")).unwrap();
    assert!(report.contains(&state(source).hash.to_string()), "{report}");
    backup.kill();
    assert!(open_to_others(&backup.dir).unwrap().is_empty());
}

#[test]
#[ignore = "tests/run system"]
fn restored_revision_has_its_hash() {
    every_revision_has_its_hash(&server());
}

#[test]
#[ignore = "tests/run compat"]
fn restored_revision_of_etcd_has_its_hash() {
    every_revision_has_its_hash(&Target::start(Kind::Etcd, &[]).unwrap());
}

/// The time in a zone other than UTC.
fn now() -> String {
    let mut date = Command::new("date");
    date.arg("-Ins").env("TZ", "WEST+3:30");
    said(date).unwrap().trim().to_owned()
}

#[test]
#[ignore = "tests/run system"]
fn moment_is_restored_unless_the_backup_missed_it() {
    let source = server();
    let early = now();
    let mut backup = Backup::of(&[&source], &[]);
    let good = put(&source, "key", "good");
    backup.catch_up();
    let before_the_mistake = now();
    backup.catch_up();
    put(&source, "key", "mistake");
    backup.catch_up();
    backup.kill();
    let unseen = put(&source, "key", "unseen");
    // The outage has to be longer than the backup's tolerance.
    std::thread::sleep(std::time::Duration::from_millis(3100));
    let missed = now();
    backup.start(&[]);
    let restored = backup.restored(&format!("--time {before_the_mistake}"));
    assert_eq!(state(&restored), good);
    backup.refuses(&format!("--time {missed}"), 10, "did not see the cluster");
    assert_eq!(backup.state_at(unseen.revision), unseen);
    for (flags, why) in [
        (&*format!("--time {early}"), "is not in the backup"),
        ("--time 2999-01-01T00:00:00Z", "is not in the backup"),
        ("--time 2030-01-01T00:00:00", "with its zone"),
        ("--time 2030-01-01T00:00:00+é:00", "with its zone"),
        ("--revision 5", "revisions 1 to 4"),
        ("--timeline 2", "no such timeline"),
        ("--compact-revision 5", "above the revision"),
    ] {
        backup.refuses(flags, 10, why);
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_running_backup_uses_renewed_certificates() {
    let [authority, next] = [TestCa::new(), TestCa::new()];
    authority.make("own", 1, &["127.0.0.1"]);
    next.make("own", 2, &["127.0.0.1"]);
    let flags = "--cert-file DIR/own.pem --key-file DIR/own.key --trusted-ca-file DIR/ca.pem";
    let TlsServer { mut target, url } = TlsServer::start(&Kind::Stoa(2), &authority, flags);
    let files = [
        ("cacert", "ca.pem"),
        ("cert", "own.pem"),
        ("key", "own.key"),
    ];
    let flags = files.map(|(flag, file)| format!("--{flag}={}", authority.file(file).display()));
    let mut backup = Backup::prepare(url);
    backup.start(&flags.each_ref().map(String::as_str));
    for (_, file) in files {
        std::fs::rename(next.file(file), authority.file(file)).unwrap();
    }
    target.restart().unwrap();
    let expected = put(&target, "after", "the renewal");
    backup.catch_up();
    assert_eq!(state(&backup.restored("")), expected);
}

#[test]
#[ignore = "tests/run system"]
fn later_leases_and_users_are_restored_over_tls() {
    let authority = TestCa::new();
    authority.make("own", 1, &["127.0.0.1"]);
    let flags = "--cert-file DIR/own.pem --key-file DIR/own.key --bcrypt-cost 4";
    let TlsServer { target, url } = TlsServer::start(&Kind::Stoa(2), &authority, flags);
    let trust = format!("--cacert={}", authority.file("ca.pem").display());
    let mut plain = stoa("snapshot save --endpoints");
    plain
        .arg(url.replace("https", "http"))
        .arg(target.home().join("plain.db"));
    refused(plain, 42, "if it expects TLS");
    let mut backup = Backup::prepare(url.clone());
    backup.start(&[&trust, "--user=root:root"]);
    run(async { secure(&connect(&target).await).await });
    // A new start lifts the limit on early snapshots, which a slow `secure` may have reached.
    backup.kill();
    let before = backup.files("db").len();
    let root = async |it: &Target| with_token(it, log_in(it, "root").await.unwrap()).await;
    let role = pb::AuthRoleAddRequest { name: "new".into() };
    let _: pb::AuthRoleAddResponse =
        run(async { tests::users::ask(&root(&target).await, "RoleAdd", role).await }).unwrap();
    for (user, why) in [("ann:ann", "root role"), ("root:no", "password")] {
        let mut command = backup.command("run");
        command.args([&trust, "--endpoints", &url, "--user", user]);
        refused(command, 10, why);
    }
    backup.start(&[&trust, "--user=root:root"]);
    wait::until(|| backup.files("db").len() > before);
    run(async {
        let (client, lease) = (root(&target).await, 7);
        let grant = pb::LeaseGrantRequest {
            id: lease,
            ttl: 777,
        };
        client.lease_grant(&grant).await.unwrap();
        client
            .put(&pb::PutRequest {
                lease,
                ..pair("a", "")
            })
            .await
            .unwrap();
    });
    backup.catch_up();
    let restored = backup.restored("");
    run(async {
        assert!(connect(&restored).await.get("a", "").await.is_err());
        log_in(&restored, "ann").await.unwrap();
        let ask = pb::LeaseTimeToLiveRequest { id: 7, keys: true };
        let found = root(&restored)
            .await
            .lease_time_to_live(&ask)
            .await
            .unwrap();
        assert_eq!((found.granted_ttl, found.keys), (777, vec!["a".into()]));
    });
}

#[test]
#[ignore = "tests/run system"]
fn backup_survives_its_member_and_restores_a_cluster() {
    let mut members = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    let leader = run(Target::leader(&members));
    members.swap(0, leader);
    let backup = Backup::of(&Vec::from_iter(&members), &[]);
    put(&members[0], "key", "before");
    members[0].kill();
    let last = put(&members[1], "key", "after");
    backup.catch_up();
    assert_eq!(backup.windows(), [(1, 1, last.revision)]);
    drop(members);
    let mut members = Target::prepare_cluster(&Kind::Stoa(2), 2).unwrap();
    for member in &members {
        said(backup.restore(member, "")).unwrap();
    }
    Target::restart_all(&mut members).unwrap();
    members.iter().for_each(|it| assert_eq!(state(it), last));
}

/// More than the flow-control windows and the server's buffers hold.
fn catches_up_on_a_backlog(source: &Target, mebibytes: u8) -> Backup {
    let last = 1 + i64::from(mebibytes);
    let mut backup = Backup::of(&[source], &[]);
    backup.kill();
    run(async {
        let client = connect(source).await;
        for number in 0..mebibytes {
            client.put_pair("key", vec![number; 1 << 20]).await.unwrap();
        }
    });
    backup.spawn(&[]);
    wait::until(|| {
        backup.metric("archived_revision") == last as f64 || backup.metric("failures_total") > 0.0
    });
    assert_eq!(backup.metric("failures_total"), 0.0);
    assert_eq!(backup.windows(), [(1, 1, last)]);
    backup
}

#[test]
#[ignore = "tests/run system"]
fn backlog_is_archived_without_a_stall() {
    catches_up_on_a_backlog(&server(), 100);
}

/// etcd sends it as one message.
#[test]
#[ignore = "tests/run release"]
fn backlog_of_etcd_need_not_fit_in_memory() {
    let mut backup = catches_up_on_a_backlog(&Target::start(Kind::Etcd, &[]).unwrap(), 250);
    let peak = testkit::process::peak_of(backup.process().pid()).unwrap();
    assert!(peak < 250 << 20, "{peak} bytes");
}

fn unpack(name: &str, dir: &Path) {
    std::fs::create_dir(dir).unwrap();
    let mut untar = Command::new("tar");
    let archive = format!("{}/kept/backups/{name}.tar.gz", env!("CARGO_MANIFEST_DIR"));
    untar.args(["-xf", &archive, "-C"]).arg(dir);
    said(untar).unwrap();
}

/// Members that different releases have restored from the same data must form one cluster.
#[test]
fn kept_backup_gives_the_cluster_id_that_its_release_gave() {
    let home = tempfile::tempdir().unwrap();
    unpack("7b7b9d8c", &home.path().join("backup"));
    let mut restore =
        stoa("backup restore backup --keep-revisions --data-dir data --initial-cluster");
    restore.arg("default=http://localhost:2380,b=http://localhost:2381");
    restore.current_dir(home.path());
    said(restore).unwrap();
    let image = std::fs::read(home.path().join("data/member/stoa/SUPERBLOCK")).unwrap();
    let superblock = Superblock::decode("", &image).unwrap();
    assert_eq!(superblock.cluster, 0xff2e_7810_5b9e_655e);
}

/// Made from etcd 3.7, which also gave the hashes. A release's is named for its commit, and the
/// others are of development builds.
#[test]
fn kept_backups_are_restored_and_continued() {
    for name in [
        "format1", "a4a6e5cd", "0.2.0", "7d54fb7b", "18bbda9a", "7b7b9d8c", "b04de6ee",
    ] {
        let mut source = Target::prepare(Kind::Stoa(2), &[]).unwrap();
        let mut backup = Backup::prepare(source.endpoint());
        unpack(name, &backup.dir);
        said(backup.command("verify")).unwrap();
        let expected = std::fs::read_to_string(backup.dir.join("expected")).unwrap();
        assert_eq!(expected.lines().count(), 3);
        for (hash, flags) in expected.lines().map(|it| it.split_once(' ').unwrap()) {
            assert_eq!(state(&backup.restored(flags)).hash.to_string(), hash);
        }
        let summary = said(backup.restore(&source, "")).unwrap();
        assert!(!summary.contains("warning"), "{summary}");
        source.restart().unwrap();
        let last = put(&source, "key", "later");
        backup.start(&["--retention=36500d"]);
        assert_eq!(backup.windows(), [(1, 2, last.revision)]);
        assert_eq!(state(&backup.restored("")), last);
    }
}

#[test]
fn wrong_arguments_are_named() {
    let home = tempfile::tempdir().unwrap();
    std::fs::write(home.path().join("file"), "").unwrap();
    // As a running member's data directory is.
    std::fs::create_dir(home.path().join("locked")).unwrap();
    let locked = std::fs::File::open(home.path().join("locked")).unwrap();
    locked.lock().unwrap();
    for (line, why) in [
        ("backup list locked", "holds no snapshot"),
        ("backup run file --retention 7d", "file: File exists"),
        ("backup", "missing subcommand"),
        ("backup list absent", "absent: No such file"),
        ("backup verify .", "holds no snapshot"),
        ("backup restore file", "file: Not a directory"),
        ("backup run new --interval 0", "at least 1s"),
        ("backup run new --retention 7", "not a duration"),
        ("snapshot save x --data-dir .", "not the data directory"),
    ] {
        let mut command = stoa(line);
        command.current_dir(home.path());
        refused(command, 10, why);
    }
    assert_eq!(home.path().read_dir().unwrap().count(), 2);
}
