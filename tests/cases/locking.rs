//! The locks on the data directory. On NFS only those on regular files reach other hosts.
#![allow(clippy::unwrap_used)]

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;

use testkit::target::{Kind, Target};
use tests::damage::files;

const IN_USE: i32 = 11;

fn is_locked(path: &Path) -> bool {
    File::open(path).is_ok_and(|file| file.try_lock().is_err())
}

fn locked_file(dir: &Path) -> PathBuf {
    let mut all = files(dir, |_| true).unwrap().into_iter();
    all.find(|path| is_locked(path)).unwrap()
}

#[test]
#[ignore = "tests/run system"]
fn a_server_on_another_host_is_locked_out() {
    let mut target = Target::prepare(Kind::Stoa(1), &[]).unwrap();
    let (data, log) = (target.data_dir(), target.home().join("log"));
    target.set_extra(&["--wal-dir", log.to_str().unwrap()]);
    target.restart().unwrap();
    // Some builds lock only the directories.
    assert!(is_locked(&data) && is_locked(&log));
    let held = [locked_file(&data), locked_file(&log)];
    target.kill();
    // `etcdutl snapshot restore` needs an empty directory once `member` is moved away.
    assert_eq!(fs::read_dir(&data).unwrap().count(), 1);
    // This is all that one host sees of a server on another.
    let other_host = File::open(&held[0]).unwrap();
    other_host.lock().unwrap();
    let (status, output) = target.refused().unwrap();
    assert_eq!(status.code(), Some(IN_USE), "{output}");
    drop(other_host);
    target.restart().unwrap();
}

/// A build of format 1 locks only this file, and so does a restore or a first start on another
/// host.
#[test]
#[ignore = "tests/run system"]
fn held_top_level_lock_blocks_startup() {
    let mut target = Target::prepare(Kind::Stoa(1), &[]).unwrap();
    fs::create_dir(target.data_dir()).unwrap();
    let other = File::create(target.data_dir().join("LOCK")).unwrap();
    other.lock().unwrap();
    let (status, output) = target.refused().unwrap();
    assert_eq!(status.code(), Some(IN_USE), "{output}");
    assert_eq!(fs::read_dir(target.data_dir()).unwrap().count(), 1);
    assert!(target.data_dir().join("LOCK").is_file());
}

/// The server sees a mount table of its own, by which `volume` is on NFS. It stops at a later check
/// if it gets past this one.
#[test]
#[ignore = "tests/run system"]
fn nfs_without_shared_locks_is_refused() {
    let mut target = Target::prepare(Kind::Stoa(1), &[]).unwrap();
    let home = target.home().canonicalize().unwrap();
    let (table, log) = (home.join("mountinfo"), home.join("log"));
    fs::create_dir(&log).unwrap();
    let wal_dir = format!("--wal-dir={}/new", log.display());
    target.set_extra(&[
        &wal_dir,
        "--peer-cert-file=absent",
        "--peer-key-file=absent",
    ]);
    for (volume, options, is_refused) in [
        (&home, "local_lock=none", false),
        (&home, "nolock,local_lock=all", true),
        (&log, "local_lock=flock", true),
    ] {
        let line = format!("/ {} rw - nfs host:/ rw,{options}", volume.display());
        fs::write(&table, format!("2 1 0:99 {line}\n")).unwrap();
        let server = target.command();
        let script = r#"mount --bind "$0" /proc/$$/mountinfo && exec "$@""#;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script]).arg(&table);
        command.arg(server.get_program()).args(server.get_args());
        let output = command.output().unwrap();
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(10), "{text}");
        let why = if is_refused { "another host" } else { "absent" };
        assert!(text.contains(why), "{options}: {text}");
    }
}
