//! An operator's slips with a member's files and flags lose no acknowledged write. Stoa only: etcd
//! loses the writes, or panics.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};
use testkit::client::run;
use testkit::limit::WAIT_TIMEOUT;
use testkit::node::stoa;
use testkit::process::done;
use testkit::target::{Kind, Target};
use tests::damage::{files, written_end};
use tests::snapshots::{command, restore_command, said, text};
use tests::users::{connect, log_in, secure, with_token};

use super::lead;
use super::mistakes::copy_data;
use super::unstarted::{assert_has, write};

const KIND: Kind = Kind::Stoa(2);
const KEYS: i64 = 50;

fn write_keys(target: &Target, prefix: &str) {
    (0..KEYS).for_each(|number| write(target, &format!("{prefix}/{number}")));
}

fn count(target: &Target, prefix: &str) -> i64 {
    let (from, to) = (format!("{prefix}/"), format!("{prefix}0"));
    let get = async || connect(target).await.get(from.clone(), to.clone()).await;
    run(super::answered(get)).count
}

/// Three members that have all seen the cluster reach its level.
fn cluster(mut targets: Vec<Target>) -> Vec<Target> {
    Target::restart_all(&mut targets).unwrap();
    write(&targets[0], "first");
    targets.iter().for_each(|it| assert_has(it, "first"));
    targets
}

fn prepared() -> Vec<Target> {
    Target::prepare_cluster(&KIND, 3).unwrap()
}

#[track_caller]
fn assert_refuses(target: &mut Target, code: i32, why: &str) {
    let (status, log) = target.refused().unwrap();
    let line = log.lines().rfind(|line| line.starts_with("stoa: "));
    assert_eq!(status.code(), Some(code), "{log}");
    assert!(line.unwrap().contains(why), "{why} in {log}");
}

fn has_healed(target: &Target) -> bool {
    target.data_dir().join("member/stoa.damaged").exists()
}

fn use_wal_dir(target: &mut Target, name: &str) -> PathBuf {
    let dir = target.home().join(name);
    target.set_extra(&["--wal-dir", dir.to_str().unwrap()]);
    dir
}

fn copy_tree(from: &Path, to: &Path) {
    let _ = fs::remove_dir_all(to);
    done(Command::new("cp").arg("-r").arg(from).arg(to)).unwrap();
}

/// The segments that have frames, oldest first.
fn used_segments(dir: &Path) -> Vec<PathBuf> {
    let mut segments = files(dir, |name| name.ends_with(".seg")).unwrap();
    segments.retain(|it| written_end(it).unwrap() > 4096);
    segments.sort();
    segments
}

/// Runs a subcommand that writes `saved.db` from the member's files. Returns its code and output.
fn save(target: &Target, words: &[&str], more: &[&str]) -> (Option<i32>, String) {
    let mut command = command(&stoa().unwrap(), words);
    let _ = fs::remove_file(target.home().join("saved.db"));
    command.arg(target.home().join("saved.db"));
    let out = command.arg("--data-dir").arg(target.data_dir()).args(more);
    let out = out.output().unwrap();
    match out.stdout.starts_with(b"{") {
        true => (out.status.code(), String::from_utf8(out.stdout).unwrap()),
        false => (out.status.code(), text(&out)),
    }
}

#[test]
#[ignore = "tests/run system"]
fn forgotten_wal_dir_is_a_wrong_setting_and_no_damage() {
    let mut targets = prepared();
    targets
        .iter_mut()
        .for_each(|it| drop(use_wal_dir(it, "log")));
    let mut targets = cluster(targets);
    write_keys(&targets[0], "k");
    let member = &mut targets[1];
    member.stop().unwrap();
    member.set_extra(&[]);
    let wal = member.home().join("log").canonicalize().unwrap();
    assert_refuses(member, 10, &format!("--wal-dir {}", wal.display()));
    use_wal_dir(member, "unmounted");
    assert_refuses(member, 10, "has no WAL");
    use_wal_dir(member, "log");
    member.restart().unwrap();
    assert!(!has_healed(member));
    assert_eq!(count(member, "k"), KEYS);
}

#[test]
#[ignore = "tests/run system"]
fn data_and_wal_can_be_moved_but_the_copy_that_stays_behind_is_refused() {
    let mut target = Target::start(KIND, &[]).unwrap();
    write_keys(&target, "before");
    target.stop().unwrap();
    let (moved, inner) = (target.home().join("moved"), target.store_dir().join("wal"));
    copy_tree(&target.data_dir(), &moved);
    fs::remove_dir_all(target.data_dir()).unwrap();
    fs::rename(moved, target.data_dir()).unwrap();
    let wal = use_wal_dir(&mut target, "log");
    fs::create_dir(&wal).unwrap();
    copy_tree(&inner, &wal.join("wal"));
    target.restart().unwrap();
    write_keys(&target, "after");
    target.stop().unwrap();

    target.set_extra(&[]);
    assert_refuses(&mut target, 10, "last ran with --wal-dir");
    for words in [&["salvage"][..], &["snapshot", "save"]] {
        let (code, said) = save(&target, words, &[]);
        assert_eq!(code, Some(10), "{said}");
    }
    copy_tree(&wal.join("wal"), &inner);
    target.restart().unwrap();
    assert_eq!(
        [count(&target, "before"), count(&target, "after")],
        [KEYS; 2]
    );
}

/// Both members have the default flags, and so the same IDs.
#[test]
#[ignore = "tests/run system"]
fn files_of_another_store_with_the_same_ids_are_refused() {
    let mut target = Target::prepare(KIND, &[]).unwrap();
    let copies = ["other", "own"].map(|name| {
        let _ = fs::remove_dir_all(target.data_dir());
        target.restart().unwrap();
        write_keys(&target, "k");
        run(async { connect(&target).await.defragment(&Default::default()).await }).unwrap();
        target.stop().unwrap();
        let copy = target.home().join(name);
        copy_tree(&target.store_dir(), &copy);
        copy
    });
    for part in ["wal", "checkpoint", "pages"] {
        copy_tree(&copies[1], &target.store_dir());
        copy_tree(&copies[0].join(part), &target.store_dir().join(part));
        assert_refuses(&mut target, 14, "belongs to another store");
    }
}

#[test]
#[ignore = "tests/run system"]
fn lost_end_of_the_wal_is_noticed_by_a_start_a_save_and_a_salvage() {
    let mut target = Target::start(KIND, &[]).unwrap();
    write_keys(&target, "k");
    target.stop().unwrap();
    let (store, sound) = (target.store_dir(), target.home().join("sound"));
    copy_tree(&store, &sound);
    let zero_end = |store: &Path| {
        let last = used_segments(store).pop().unwrap();
        let zeros = vec![0; written_end(&last).unwrap() as usize];
        let file = File::options().write(true).open(last).unwrap();
        file.write_all_at(&zeros, 10 * 4096).unwrap();
    };
    let delete_all = |store: &Path| {
        let segments = files(store, |name| name.ends_with(".seg")).unwrap();
        segments.iter().for_each(|it| fs::remove_file(it).unwrap());
    };
    for lose in [zero_end, delete_all] {
        copy_tree(&sound, &store);
        lose(&store);
        assert_refuses(&mut target, 21, "was durable");
        let (code, said) = save(&target, &["snapshot", "save"], &[]);
        assert_eq!(code, Some(21), "{said}");
        let (_, said) = save(&target, &["salvage"], &["-w", "json"]);
        let report: Value = serde_json::from_str(&said).unwrap();
        let lost = report["lostRevisions"].as_array().unwrap();
        assert_eq!(lost.last().unwrap()["last"], json!(KEYS + 1), "{report}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn salvage_needs_the_wal_or_word_that_it_is_gone() {
    let mut target = Target::prepare(KIND, &[]).unwrap();
    use_wal_dir(&mut target, "log");
    target.restart().unwrap();
    write_keys(&target, "saved");
    run(async { connect(&target).await.defragment(&Default::default()).await }).unwrap();
    write_keys(&target, "logged");
    target.kill();
    let (code, said) = save(&target, &["salvage"], &[]);
    assert!(code == Some(10) && said.contains("--wal-dir"), "{said}");
    assert!(!target.home().join("saved.db").exists());
    let (code, said) = save(&target, &["salvage"], &["--wal-is-gone"]);
    assert!(code == Some(0) && said.contains("keys: 50"), "{said}");
}

#[test]
#[ignore = "tests/run system"]
fn salvage_keeps_authentication_on_without_the_users() {
    let mut target = Target::start(KIND, &[]).unwrap();
    write_keys(&target, "k");
    run(async {
        secure(&connect(&target).await).await;
        let root = with_token(&target, log_in(&target, "root").await.unwrap()).await;
        root.defragment(&Default::default()).await.unwrap();
    });
    target.stop().unwrap();
    fs::remove_file(target.store_dir().join("checkpoint/MANIFEST")).unwrap();
    fs::remove_dir_all(target.store_dir().join("wal")).unwrap();
    let (code, report) = save(&target, &["salvage"], &["-w", "json"]);
    assert_eq!(code, Some(26), "{report}");
    let report: Value = serde_json::from_str(&report).unwrap();

    let mut restored = Target::prepare(KIND, &[]).unwrap();
    let file = target.home().join("saved.db");
    said(restore_command(&restored, &stoa().unwrap(), &file, &[])).unwrap();
    restored.restart().unwrap();
    run(async {
        let anybody = connect(&restored).await;
        assert!(anybody.get("k/", "k0").await.is_err());
        let login = testkit::client::pb::AuthenticateRequest {
            name: "root".into(),
            password: report["rootPassword"].as_str().unwrap().into(),
        };
        let login: testkit::client::pb::AuthenticateResponse =
            super::ask(&anybody, "Auth/Authenticate", &login).await;
        let root = with_token(&restored, login.token.leak()).await;
        assert_eq!(root.get("k/", "k0").await.unwrap().count, KEYS);
    });
}

#[test]
#[ignore = "tests/run system"]
fn copy_that_is_put_back_under_a_running_leader_rejoins() {
    let mut targets = cluster(prepared());
    let follower = (run(Target::leader(&targets)) + 1) % 3;
    let follower = &mut targets[follower];
    let copy = copy_data(follower);
    write_keys(follower, "k");
    follower.kill();
    copy_tree(&copy, &follower.data_dir());
    follower.restart().unwrap();
    assert!(has_healed(follower));
    assert_eq!(count(follower, "k"), KEYS);
}

#[test]
#[ignore = "tests/run system"]
fn copy_does_not_vote_with_a_peer_that_knew_it_later() {
    let mut targets = cluster(prepared());
    let copy = copy_data(&mut targets[1]);
    run(lead(&targets, 2));
    write(&targets[1], "seen");
    assert_has(&targets[1], "seen");
    targets[2].stop().unwrap();
    write_keys(&targets[0], "k");
    targets[..2].iter_mut().for_each(Target::kill);
    copy_tree(&copy, &targets[1].data_dir());

    let copy_from = targets[1].begin_restart().unwrap();
    let peer_from = targets[2].begin_restart().unwrap();
    testkit::wait::until(|| targets[1].store_dir().join("WENT_BACK").exists());
    assert!(!targets[1].is_ready_since(copy_from) && !targets[2].is_ready_since(peer_from));
    assert!(!has_healed(&targets[1]));
    targets[0].restart().unwrap();
    testkit::wait::until(|| targets[1].is_ready_since(copy_from));
    assert!(has_healed(&targets[1]));
    targets
        .iter()
        .for_each(|it| assert_eq!(count(it, "k"), KEYS));
}

/// Starts the `holder` beside a cluster that lacks its keys `k`. It must stop, and still have them.
fn assert_holder_stops(targets: &mut [Target], holder: usize) {
    write_keys(&targets[(holder + 1) % 3], "other");
    assert_refuses(&mut targets[holder], 14, "--force-new-cluster");
    assert_eq!(count(&targets[(holder + 1) % 3], "other"), KEYS);
    targets.iter_mut().for_each(Target::kill);
    targets[holder].set_extra(&["--force-new-cluster"]);
    targets[holder].restart().unwrap();
    let counts = ["k", "other"].map(|prefix| count(&targets[holder], prefix));
    assert_eq!(counts, [KEYS, 0]);
}

#[test]
#[ignore = "tests/run system"]
fn last_holder_stops_if_no_running_member_could_know() {
    let mut targets = cluster(prepared());
    targets[2].stop().unwrap();
    let copy = copy_data(&mut targets[1]);
    write_keys(&targets[0], "k");
    targets[0].stop().unwrap();
    targets[1].kill();
    copy_tree(&copy, &targets[1].data_dir());
    Target::restart_all(&mut targets[1..]).unwrap();
    assert_holder_stops(&mut targets, 0);
}

#[test]
#[ignore = "tests/run system"]
fn member_keeps_out_of_a_second_founding() {
    let mut targets = cluster(prepared());
    write_keys(&targets[0], "k");
    assert_eq!(count(&targets[0], "k"), KEYS);
    targets[0].stop().unwrap();
    for target in &mut targets[1..] {
        target.kill();
        fs::remove_dir_all(target.data_dir()).unwrap();
    }
    Target::restart_all(&mut targets[1..]).unwrap();
    assert_holder_stops(&mut targets, 0);
}

#[test]
#[ignore = "tests/run system"]
fn member_that_was_restored_alone_exits_when_its_former_majority_returns() {
    let mut targets = cluster(prepared());
    targets.iter_mut().for_each(Target::kill);
    let (code, saved) = save(&targets[0], &["snapshot", "save"], &[]);
    assert_eq!(code, Some(0), "{saved}");
    fs::remove_dir_all(targets[0].data_dir()).unwrap();
    let (alone, file) = ([targets[0].named_url()], targets[0].home().join("saved.db"));
    targets[0].set_members(&alone);
    said(restore_command(&targets[0], &stoa().unwrap(), &file, &[])).unwrap();
    targets[0].restart().unwrap();
    Target::restart_all(&mut targets[1..]).unwrap();
    let status = targets[0].wait_exit(WAIT_TIMEOUT).unwrap().unwrap();
    assert_eq!(status.code(), Some(14));
    assert_refuses(&mut targets[0], 14, "--force-new-cluster");
}

#[test]
#[ignore = "tests/run system"]
fn part_of_a_data_directory_is_no_data_directory() {
    let mut target = Target::start(KIND, &[]).unwrap();
    write(&target, "k/1");
    target.stop().unwrap();
    let dir = target.data_dir().canonicalize().unwrap();
    for part in ["member", "member/stoa"] {
        target.set_extra(&["--data-dir", dir.join(part).to_str().unwrap()]);
        assert_refuses(&mut target, 10, "is part of a data directory");
    }
    target.set_extra(&[]);
    target.restart().unwrap();
    assert_eq!(count(&target, "k"), 1);
}

#[test]
#[ignore = "tests/run system"]
fn directory_that_has_lost_its_store_serves_no_empty_one() {
    let mut target = Target::start(KIND, &[]).unwrap();
    write(&target, "k/1");
    target.stop().unwrap();
    let moved = target.home().join("moved");
    fs::rename(target.store_dir(), &moved).unwrap();
    assert_refuses(&mut target, 14, "has held a store");
    fs::rename(moved, target.store_dir()).unwrap();
    target.restart().unwrap();
    assert_eq!(count(&target, "k"), 1);
}

#[test]
#[ignore = "tests/run system"]
fn member_does_not_start_on_the_data_of_another() {
    let mut targets = cluster(prepared());
    targets.iter_mut().for_each(Target::kill);
    let other = targets[1].data_dir();
    targets[2].set_extra(&["--data-dir", other.to_str().unwrap()]);
    assert_refuses(&mut targets[2], 14, "the flags describe member");
}

#[test]
#[ignore = "tests/run system"]
fn salvage_replaces_no_file() {
    let mut target = Target::start(KIND, &[]).unwrap();
    target.stop().unwrap();
    let file = target.home().join("backup.db");
    fs::write(&file, "a backup").unwrap();
    let mut salvage = command(&stoa().unwrap(), &["salvage"]);
    salvage.arg(&file).arg("--data-dir").arg(target.data_dir());
    assert_eq!(salvage.output().unwrap().status.code(), Some(10));
    assert_eq!(fs::read(file).unwrap(), b"a backup");
}
