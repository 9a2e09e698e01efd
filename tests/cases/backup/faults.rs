//! Kills, gaps, damage and full disks: the backup goes on, and never restores the wrong data.

use std::fs;
use std::os::unix::fs::{FileExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::client::run;
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::{Kind, Target};
use testkit::volume::{LoopDisk, Volume};
use testkit::wait;
use tests::damage::files;
use tests::snapshots::said;
use tests::users::connect;

use super::compact;
use super::tool::{Backup, assert_warns, put, refused, server, state};

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    change(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn find(bytes: &[u8], text: &str) -> usize {
    bytes
        .windows(text.len())
        .position(|it| it == text.as_bytes())
        .unwrap()
}

/// Flips a bit of `text` in the file.
fn flip(path: &Path, text: &str) {
    edit(path, |bytes| {
        let at = find(bytes, text);
        bytes[at] ^= 1;
    });
}

#[test]
#[ignore = "tests/run system"]
fn torn_write_is_fetched_again() {
    let source = server();
    let mut backup = Backup::of(&[&source], &[]);
    refused(backup.command("run"), 10, "in use by another");
    for (value, is_zeroed) in [("cut ", false), ("zero", true)] {
        let last = put(&source, "key", &value.repeat(1000));
        backup.catch_up();
        backup.kill();
        edit(backup.files("changes").last().unwrap(), |bytes| {
            let at = find(bytes, value).next_multiple_of(512);
            bytes.truncate(at);
            bytes.resize(at + usize::from(is_zeroed) * 8192, 0);
        });
        fs::write(backup.dir.join("stoa-backup.part"), "half").unwrap();
        assert_eq!(backup.windows(), [(1, 1, last.revision - 1)]);
        backup.start(&[]);
        assert_eq!(backup.windows(), [(1, 1, last.revision)]);
    }
    assert!(backup.process().stop(WAIT_TIMEOUT).unwrap().success());
    assert!(backup.files("part").is_empty());
    said(backup.command("verify")).unwrap();
    assert_eq!(state(&backup.restored("")), state(&source));
}

#[test]
#[ignore = "tests/run system"]
fn compaction_past_the_backup_is_a_gap() {
    let source = server();
    let mut backup = Backup::of(&[&source], &[]);
    let kept = put(&source, "key", "kept");
    backup.catch_up();
    backup.kill();
    put(&source, "key", "lost");
    compact(&source, put(&source, "key", "new").revision);
    // The second start finds the cluster compacted at the backup's end, which is no gap.
    for _ in 0..2 {
        backup.start(&[]);
        assert_eq!(backup.windows(), [(1, 1, 2), (2, 4, 4)]);
    }
    assert_eq!(backup.metric("timeline"), 2.0);
    assert!(said(backup.command("list")).unwrap().contains("\ngap: "));
    backup.refuses("--revision 3", 10, "revision 3 is not in the backup");
    assert_eq!(backup.state_at(2), kept);
    assert_eq!(backup.state_at(4), state(&source));
}

#[test]
#[ignore = "tests/run system"]
fn replaced_cluster_gets_a_timeline_of_its_own() {
    let mut source = server();
    let mut backup = Backup::of(&[&source], &[]);
    put(&source, "key", "old");
    let old = put(&source, "same", "");
    backup.catch_up();
    // Unseen, a store with the same ID, term, revision and last write takes its place.
    backup.process().signal(libc::SIGSTOP).unwrap();
    source.kill();
    fs::remove_dir_all(source.data_dir()).unwrap();
    source.restart().unwrap();
    put(&source, "key", "new");
    let new = put(&source, "same", "");
    backup.process().signal(libc::SIGCONT).unwrap();
    wait::until(|| backup.metric("timeline") == 2.0);
    backup.refuses("--revision 3", 10, "choose one with --timeline");
    assert_eq!(state(&backup.restored("--revision 3 --timeline 1")), old);
    assert_eq!(state(&backup.restored("")), new);

    source.kill();
    fs::remove_dir_all(source.data_dir()).unwrap();
    said(backup.restore(&source, "--revision 2")).unwrap();
    source.restart().unwrap();
    backup.catch_up();
    assert_eq!(backup.windows(), [(1, 1, 3), (2, 3, 3), (3, 2, 2)]);
}

#[test]
#[ignore = "tests/run system"]
fn changes_that_the_disk_cannot_open_are_damage() {
    let source = server();
    let mut backup = Backup::of(&[&source], &[]);
    let last = put(&source, "key", "value");
    backup.catch_up();
    backup.kill();
    // XFS answers with EIO once it is shut down.
    let disk = LoopDisk::mount_as(&std::env::temp_dir(), 320, "xfs", 512).unwrap();
    let (changes, moved) = (&backup.files("changes")[0], disk.path().join("moved"));
    fs::copy(changes, &moved).unwrap();
    fs::remove_file(changes).unwrap();
    symlink(&moved, changes).unwrap();
    let mut shut_down = Command::new("xfs_io");
    shut_down.args(["-x", "-c", "shutdown"]).arg(disk.path());
    said(shut_down).unwrap();

    refused(backup.command("verify"), 23, "Input/output error");
    backup.start(&[]);
    assert_eq!(backup.windows(), [(1, 1, 1), (2, 2, 2)]);
    assert_eq!(state(&backup.restored("")), last);
}

#[test]
#[ignore = "tests/run system"]
fn lack_of_permission_is_not_damage() {
    let mut source = server();
    let mut backup = Backup::of(&[&source], &[]);
    backup.kill();
    fs::set_permissions(&backup.files("db")[0], fs::Permissions::from_mode(0o000)).unwrap();
    let is_refused = |command: Command| {
        let mut unprivileged = Command::new("setpriv");
        unprivileged.args(["--inh-caps=-all", "--bounding-set=-all"]);
        unprivileged
            .arg(command.get_program())
            .args(command.get_args());
        unprivileged.envs(command.get_envs().map(|(name, it)| (name, it.unwrap())));
        refused(unprivileged, 10, ".db: Permission denied");
    };
    for word in ["list", "verify", "run"] {
        is_refused(backup.command(word));
    }
    source.kill();
    fs::remove_dir_all(source.data_dir()).unwrap();
    is_refused(backup.restore(&source, ""));
}

#[test]
#[ignore = "tests/run system"]
fn damage_is_reported_and_never_restored() {
    let source = server();
    let mut backup = Backup::of(&[&source], &[]);
    let first = put(&source, "key", "first");
    backup.catch_up();
    let second = put(&source, "key", "second");
    backup.catch_up();
    backup.start(&["--interval=1s"]);
    wait::until(|| backup.files("db").len() > 1);
    backup.kill();
    let (snapshots, changes) = (backup.files("db"), backup.files("changes"));

    snapshots[1..].iter().for_each(|it| flip(it, "second"));
    refused(backup.command("verify"), 23, "SHA-256 mismatch");
    assert_eq!(state(&backup.restored("")), second);

    flip(&changes[0], "second");
    refused(backup.command("verify"), 23, "checksum mismatch at offset");
    assert!(said(backup.command("list")).unwrap().contains("damaged: "));
    backup.refuses("", 23, "checksum mismatch");
    assert_eq!(backup.state_at(first.revision), first);

    edit(&changes[0], |bytes| {
        bytes[20] = 2;
        for (at, of) in [(4, 12..36), (8, 0..8)] {
            let sum = crc32c::crc32c(&bytes[of]);
            bytes[at..at + 4].copy_from_slice(&sum.to_le_bytes());
        }
    });
    backup.refuses("--revision 2", 13, "format 2");

    fs::remove_file(&changes[0]).unwrap();
    backup.refuses("--revision 2", 23, "revisions 2 to 3 are missing");
    backup.start(&[]);
    assert_eq!(state(&backup.restored("")), second);
}

#[test]
#[ignore = "tests/run system"]
fn retention_spares_foreign_files_and_the_last_good_snapshot() {
    let source = server();
    let mut backup = Backup::of(&[&source], &[]);
    let (oldest, changes) = (
        backup.files("db").remove(0),
        backup.files("changes").remove(0),
    );
    let foreign = [backup.dir.join("notes"), oldest.with_extension("db.copy")];
    foreign.iter().for_each(|it| fs::write(it, "").unwrap());
    let last = put(&source, "key", "value");
    backup.start(&["--interval=1s"]);
    wait::until(|| backup.files("db").len() > 1);
    // Lets the snapshots outlive the retention.
    backup.start(&[]);
    backup.catch_up();
    backup.kill();
    backup.files("db")[1..]
        .iter()
        .for_each(|it| flip(it, "value"));
    backup.start(&["--retention=1s"]);
    let are_kept = oldest.exists() && changes.exists();
    // It replaces the damaged snapshots at once, and the new one may have outlived the retention.
    let log = backup.process().log_text();
    let before_saving = log.split_once("saved a snapshot").map(|it| it.0);
    assert!(are_kept || before_saving.is_some_and(|it| !it.contains("removed expired")));

    let saved = backup.metric("last_success_timestamp_seconds");
    backup.start(&["--retention=1s", "--interval=1s"]);
    wait::until(|| backup.metric("window_start_timestamp_seconds") > saved);
    wait::until(|| !changes.exists());
    assert!(!oldest.exists() && foreign.iter().all(|it| it.exists()));
    said(backup.command("verify")).unwrap();
    assert_eq!(backup.state_at(last.revision), last);
}

#[test]
#[ignore = "tests/run system"]
fn full_disk_delays_the_backup_without_a_gap() {
    let (source, volume) = (server(), Volume::mount(32).unwrap());
    let mut backup = Backup::prepare(source.endpoint());
    backup.dir = volume.path().join("backup");
    backup.start(&[]);
    let filler = volume.fill(0).unwrap();
    let last = put(&source, "key", &"v".repeat(500_000));
    wait::until(|| backup.metric("failures_total") >= 2.0);
    assert!(backup.process().log_text().contains("no space left"));
    assert_eq!(backup.metric("archived_revision"), 1.0);
    fs::remove_file(filler).unwrap();
    backup.catch_up();

    // Room for changes, but for no snapshot.
    let saved = backup.metric("last_success_timestamp_seconds");
    let filler = volume.fill(400_000).unwrap();
    backup.start(&["--interval=1s", "--retention=1s"]);
    wait::until(|| backup.metric("failures_total") >= 1.0);
    assert_eq!(backup.metric("last_success_timestamp_seconds"), saved);
    assert_eq!(backup.windows(), [(1, 1, 2)]);
    assert_eq!(state(&backup.restored("")), last);
    fs::remove_file(filler).unwrap();
    wait::until(|| backup.metric("last_success_timestamp_seconds") > saved);
}

#[test]
#[ignore = "tests/run system"]
fn new_leader_does_not_interrupt_the_backup() {
    let members = Target::cluster(&Kind::Stoa(2), 3, &[]).unwrap();
    let mut backup = Backup::of(&Vec::from_iter(&members), &[]);
    for _ in 0..3 {
        run(Target::move_leader(&members)).unwrap();
        let last = put(&members[0], "key", "value").revision;
        wait::until(|| backup.metric("archived_revision") == last as f64);
    }
    assert_eq!(
        backup.metric("failures_total"),
        0.0,
        "{}",
        backup.process().log_text()
    );
}

#[test]
#[ignore = "tests/run system"]
fn damaged_page_of_a_single_server_does_not_end_the_backup() {
    let (mut source, value) = (server(), "the value that was put");
    put(&source, "old", value);
    let mut backup = Backup::of(&[&source], &[]);
    backup.kill();
    run(async { connect(&source).await.defragment(&Default::default()).await }).unwrap();
    source.kill();
    let pages = files(&source.data_dir(), |name| name.ends_with(".pages")).unwrap();
    let has_it =
        |path: &&PathBuf| String::from_utf8_lossy(&fs::read(path).unwrap()).contains(value);
    pages.iter().filter(has_it).for_each(|it| flip(it, value));
    source.restart().unwrap();
    run(async { connect(&source).await.get("old", "").await }).unwrap_err();
    run(async { connect(&source).await.put_pair("new", "later").await }).unwrap();
    backup.start(&[]);
    let restored = backup.restored("");
    let all = run(async { connect(&restored).await.get("a", "z").await }).unwrap();
    assert_eq!(
        Vec::from_iter(all.kvs.into_iter().map(|it| it.value)),
        ["later", value]
    );
    assert_warns(&backup, "", "could not prove by its hash");
}

#[test]
#[ignore = "tests/run system"]
fn emptied_or_deleted_file_is_replaced_at_once() {
    let source = server();
    let mut backup = Backup::of(&[&source], &[]);
    let last = put(&source, "key", "value");
    backup.process().signal(libc::SIGSTOP).unwrap();
    fs::write(&backup.files("db")[0], "").unwrap();
    assert_eq!(backup.windows(), []);
    assert!(
        said(backup.command("list"))
            .unwrap()
            .contains("cut short at 0 bytes")
    );
    backup.process().signal(libc::SIGCONT).unwrap();
    wait::until(|| !backup.windows().is_empty());
    assert_eq!(state(&backup.restored("")), last);

    backup
        .files("db")
        .iter()
        .for_each(|it| fs::remove_file(it).unwrap());
    wait::until(|| !backup.files("db").is_empty());
    let last = put(&source, "key", "later");
    backup.catch_up();
    fs::write(backup.files("changes").pop().unwrap(), "").unwrap();
    backup.catch_up();
    assert_eq!(state(&backup.restored("")), last);
}

#[test]
#[ignore = "tests/run system"]
fn running_backup_finds_its_own_damage_and_saves_a_snapshot() {
    let source = server();
    let last = put(&source, "key", "precious");
    let mut backup = Backup::of(&[&source], &["--verify-interval=1s"]);
    wait::until(|| backup.metric("last_verification_timestamp_seconds") > 0.0);
    assert_eq!(backup.metric("verification_faults"), 0.0);
    // In place, so that the size never tells.
    let path = backup.files("db").remove(0);
    let at = find(&fs::read(&path).unwrap(), "precious") as u64;
    fs::File::options()
        .write(true)
        .open(&path)
        .unwrap()
        .write_all_at(b"P", at)
        .unwrap();
    wait::until(|| backup.metric("verification_faults") == 1.0 && backup.files("db").len() > 1);
    assert!(backup.process().log_text().contains("SHA-256 mismatch"));
    assert_eq!(state(&backup.restored("")), last);
    fs::remove_file(path).unwrap();
    wait::until(|| backup.metric("verification_faults") == 0.0);
}

#[test]
#[ignore = "tests/run compat"]
fn compaction_at_the_end_of_the_backup_is_no_gap() {
    for kind in [Kind::Stoa(2), Kind::Etcd] {
        let mut source = Target::start(kind, &[]).unwrap();
        put(&source, "key", "old");
        compact(&source, put(&source, "key", "new").revision);
        let mut backup = Backup::of(&[&source], &[]);
        // The second compaction comes after the snapshot, and a restart forgets its hash.
        for _ in 0..2 {
            backup.kill();
            let first = put(&source, "other", "first");
            let last = put(&source, "key", "second").revision;
            backup.start(&[]);
            assert_eq!(backup.windows(), [(1, 3, last)]);
            let flags = format!("--revision {} --compact-revision {}", last - 1, last - 2);
            assert_eq!(state(&backup.restored(&flags)), first);
            backup.kill();
            compact(&source, last);
            source.kill();
            source.restart().unwrap();
        }
    }
}
