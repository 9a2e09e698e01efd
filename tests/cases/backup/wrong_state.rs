//! Corrupt members, changes of authentication and clusters that go back: a restore gives the right
//! state, or says that it does not.

use std::fs;

use testkit::client::{pb, run};
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::damage::{files, forge};
use tests::snapshots::said;
use tests::users::{connect, log_in, secure, with_token};

use super::compact;
use super::tool::{Backup, assert_warns, put, refused, server, state, stoa, summary};

const VALUE: &str = "the value that was put";

fn cluster() -> Vec<Target> {
    Target::cluster(&Kind::Stoa(2), 3, &["--corrupt-check-time=0"]).unwrap()
}

/// Puts `key`, and gives it another value with valid checksums on this member alone.
fn put_and_forge(member: &mut Target) {
    put(member, "key", VALUE);
    run(async { connect(member).await.defragment(&Default::default()).await }).unwrap();
    member.kill();
    for path in files(&member.data_dir(), |name| name.ends_with(".pages")).unwrap() {
        let mut bytes = fs::read(&path).unwrap();
        let mut windows = bytes.windows(VALUE.len());
        if let Some(at) = windows.rposition(|it| it == VALUE.as_bytes()) {
            forge(&mut bytes, at);
            fs::write(path, bytes).unwrap();
        }
    }
    member.restart().unwrap();
    assert_ne!(value(member), VALUE);
}

fn value(target: &Target) -> String {
    state(target);
    let found = run(async { connect(target).await.get("key", "").await }).unwrap();
    String::from_utf8(found.kvs[0].value.to_vec()).unwrap()
}

fn raise_alarm(member: &Target) {
    let request = pb::AlarmRequest {
        action: 1,
        member_id: run(member.status()).unwrap().header.unwrap().member_id,
        alarm: pb::AlarmType::Corrupt.into(),
    };
    wait::until(|| run(async { connect(member).await.alarm(&request).await }).is_ok());
}

#[test]
#[ignore = "tests/run system"]
fn member_that_differs_is_not_copied() {
    let mut members = cluster();
    put_and_forge(&mut members[0]);
    let mut backup = Backup::of(&Vec::from_iter(&members), &[]);
    assert_eq!(value(&backup.restored("")), VALUE);
    // Nor when the backup goes on, or takes its next snapshot.
    backup.start(&["--interval=1s"]);
    wait::until(|| backup.files("db").len() > 1);
    backup.kill();
    assert_eq!(backup.windows().len(), 1);
    assert_eq!(value(&backup.restored("")), VALUE);
    said(backup.command("verify")).unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn wrong_changes_are_noticed_at_an_alarm_or_the_next_snapshot() {
    for has_alarm in [true, false] {
        let mut members = cluster();
        let mut backup = Backup::of(&Vec::from_iter(&members), &[]);
        backup.kill();
        put_and_forge(&mut members[0]);
        // The member has the right hash where the backup ends, and sends the wrong value.
        backup.start(&[]);
        match has_alarm {
            true => raise_alarm(&members[0]),
            false => backup.spawn(&["--interval=1s"]),
        }
        wait::until(|| backup.files("db").len() > 1);
        backup.kill();
        assert_eq!(value(&backup.restored("")), VALUE);
        assert_warns(&backup, "--timeline 1", "may hold wrong data");
        refused(
            backup.command("verify"),
            23,
            "timeline 1 may hold wrong data",
        );
    }
}

#[test]
#[ignore = "tests/run system"]
fn alarmed_member_is_copied_only_with_a_warning() {
    let mut members = cluster();
    put_and_forge(&mut members[0]);
    let backup = Backup::of(&[&members[0]], &[]);
    raise_alarm(&members[0]);
    let save = |count: usize| {
        let endpoints = Vec::from_iter(members[..count].iter().map(Target::endpoint));
        let (mut save, file) = (stoa("snapshot save"), members[0].home().join("saved.db"));
        save.arg(&file).args(["--endpoints", &endpoints.join(",")]);
        let said = said(save).unwrap();
        let bytes = fs::read(file).unwrap();
        let is_right = bytes.windows(VALUE.len()).any(|it| it == VALUE.as_bytes());
        (is_right, said.contains("warning: "))
    };
    assert_eq!([save(3), save(1)], [(true, false), (false, true)]);
    wait::until(|| said(backup.command("verify")).is_err());
    assert_warns(&backup, "", "may hold wrong data");
}

#[test]
#[ignore = "tests/run system"]
fn sound_members_clear_the_suspicion() {
    let members = cluster();
    put(&members[0], "key", VALUE);
    let mut backup = Backup::of(&Vec::from_iter(&members), &[]);
    raise_alarm(&members[0]);
    wait::until(|| backup.process().log_text().contains("CORRUPT alarm"));
    backup.catch_up();
    said(backup.command("verify")).unwrap();
    assert!(!summary(&backup, "").contains("warning"));
}

fn as_root(target: &Target, call: &str, request: impl prost::Message) {
    run(async {
        let root = match log_in(target, "root").await {
            Ok(token) => with_token(target, token).await,
            Err(_) => connect(target).await,
        };
        let path = format!("/etcdserverpb.{call}");
        root.unary::<_, ()>(&path, &request).await.unwrap();
    });
}

fn is_open(target: &Target) -> bool {
    run(async { connect(target).await.get("a", "").await }).is_ok()
}

/// A backup of `change` and a put, as it is before it takes its next snapshot.
fn backup_of(source: &Target, change: impl FnOnce()) -> Backup {
    let mut backup = Backup::of(&[source], &["--user=root:root"]);
    change();
    as_root(source, "KV/Put", testkit::client::pair("a", "secret"));
    backup.catch_up();
    backup.kill();
    let later = backup.files("db").split_off(1);
    later.iter().for_each(|it| fs::remove_file(it).unwrap());
    backup
}

#[test]
#[ignore = "tests/run system"]
fn authentication_is_restored_as_it_was() {
    let source = Target::start(Kind::Stoa(2), &["--bcrypt-cost=4"]).unwrap();
    let secured = backup_of(&source, || {
        run(async { secure(&connect(&source).await).await })
    });
    let disabled = backup_of(&source, || as_root(&source, "Auth/AuthDisable", ()));
    let enabled = backup_of(&source, || as_root(&source, "Auth/AuthEnable", ()));
    let delete = pb::AuthUserDeleteRequest { name: "ann".into() };
    let changed = backup_of(&source, || as_root(&source, "Auth/UserDelete", delete));
    assert!(!is_open(&enabled.restored("")));
    assert!(is_open(&disabled.restored("")));
    assert_warns(&secured, "", "authentication was on, but is OFF");
    assert_warns(&changed, "", "users and roles");
    assert!(!is_open(&changed.restored("")));
}

#[test]
#[ignore = "tests/run system"]
fn backup_that_authentication_locks_out_restores_with_a_warning() {
    let source = Target::start(Kind::Stoa(2), &["--bcrypt-cost=4"]).unwrap();
    let mut backup = Backup::of(&[&source], &[]);
    run(async { secure(&connect(&source).await).await });
    wait::until(|| backup.process().log_text().contains("with the root role"));
    backup.kill();
    assert_warns(&backup, "", "authentication ");
    let said = summary(&backup, "");
    let is_on = !is_open(&backup.restored(""));
    assert!(is_on || said.contains("was on, but is OFF"), "{said}");
}

fn wipe(source: &mut Target) {
    source.kill();
    fs::remove_dir_all(source.data_dir()).unwrap();
}

/// Runs the backup until all that it has now is older than its retention, and has been pruned.
fn outlive_retention(backup: &mut Backup) {
    backup.start(&["--retention=1s", "--interval=1s"]);
    let saved = backup.metric("last_success_timestamp_seconds");
    wait::until(|| backup.metric("window_start_timestamp_seconds") > saved);
    backup.kill();
}

#[test]
#[ignore = "tests/run system"]
fn emptied_cluster_is_not_the_latest_state() {
    let mut source = server();
    let mut backup = Backup::of(&[&source], &[]);
    let real = put(&source, "key", "real");
    backup.catch_up();
    wipe(&mut source);
    source.restart().unwrap();
    wait::until(|| backup.metric("timeline") == 2.0);
    backup.refuses("", 10, "give --timeline 1");
    assert_eq!(state(&backup.restored("--timeline 2")), state(&source));

    put(&source, "key", "new");
    put(&source, "key", "newer");
    outlive_retention(&mut backup);
    assert_warns(&backup, "", "give --timeline 1");
    assert_eq!(state(&backup.restored("--timeline 1")), real);
}

#[test]
#[ignore = "tests/run system"]
fn real_data_outlives_an_emptying_that_looks_like_a_gap() {
    let mut source = server();
    let real = put(&source, "key", "real");
    let mut backup = Backup::of(&[&source], &[]);
    backup.kill();
    wipe(&mut source);
    source.restart().unwrap();
    put(&source, "other", "1");
    compact(&source, put(&source, "other", "2").revision);
    outlive_retention(&mut backup);
    assert_eq!(state(&backup.restored("--timeline 1")), real);
    assert!(said(backup.command("list")).unwrap().contains("\nkept: "));
}

#[test]
#[ignore = "tests/run system"]
fn end_of_a_timeline_outlives_a_restore() {
    let mut source = server();
    let mut backup = Backup::of(&[&source], &[]);
    backup.kill();
    put(&source, "key", "missed");
    compact(&source, put(&source, "key", "early").revision);
    backup.start(&[]);
    assert!(!summary(&backup, "").contains("warning"));
    let last = put(&source, "late", "");
    backup.catch_up();
    backup.kill();
    // By its revisions, this looks like a gap too.
    wipe(&mut source);
    let older = "--revision 3 --bump-revision 1000 --mark-compacted";
    said(backup.restore(&source, older)).unwrap();
    source.restart().unwrap();
    outlive_retention(&mut backup);
    assert_eq!(backup.windows()[1], (2, 3, 4));
    assert_warns(&backup, "", "give --timeline 2");
    assert_eq!(state(&backup.restored("--timeline 2")), last);
}

#[test]
#[ignore = "tests/run system"]
fn files_of_two_backups_in_one_directory_are_refused() {
    let source = server();
    let [mut one, other] = [(); 2].map(|()| Backup::of(&[&source], &[]));
    one.kill();
    let stranger = other.files("db").remove(0);
    fs::copy(&stranger, one.dir.join(stranger.file_name().unwrap())).unwrap();
    one.refuses("", 10, "mixes two backups");
    for word in ["list", "verify", "run"] {
        refused(one.command(word), 10, "mixes two backups");
    }
}
