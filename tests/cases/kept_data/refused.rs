//! A format 1 store that cannot be upgraded is left as it is, and opens once the cause is gone.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use testkit::target::{Launch, Target};
use testkit::volume::Volume;
use tests::damage::files;

use super::archive::Kept;

const NO_SPACE: i32 = 20;
const CORRUPTION: i32 = 21;

/// The path, size and modification time of each data file.
fn listing(target: &Target) -> Vec<String> {
    let is_data = |name: &str| !name.ends_with(".log");
    let describe = |path: &PathBuf| {
        let about = fs::metadata(path).unwrap();
        format!("{} {} {:?}", path.display(), about.len(), about.modified())
    };
    let all = files(target.home(), is_data).unwrap();
    all.iter().map(describe).collect()
}

fn is_refused(target: &mut Target, code: i32, named: &str) {
    let before = listing(target);
    let (status, output) = target.refused().unwrap();
    let line = output.lines().last().unwrap();
    assert_eq!(status.code(), Some(code), "{named}: {line}");
    assert!(line.contains(named), "{named}: {line}");
    assert_eq!(listing(target), before, "{named}");
}

fn flip(path: &Path, offset: u64) {
    let file = File::options().read(true).write(true).open(path).unwrap();
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).unwrap();
    file.write_all_at(&[!byte[0]], offset).unwrap();
}

#[test]
fn a_damaged_store_of_format_1_is_refused_unchanged() {
    let mut kept = Kept::unpack("format1-torn");
    let target = &mut kept.members[0];
    let home = target.home().to_owned();
    let segment = |lane, number| format!("wal/lane-0000{lane}/{number:020}.seg");
    let index = format!("checkpoint/{:020}-00004.index", 1);
    let damaged = [
        ("log", segment(0, 1), 4096 + 30),
        ("log", segment(0, 2), 4096 + 30),
        ("data", "checkpoint/MANIFEST".to_owned(), 40),
        ("data", "SUPERBLOCK".to_owned(), 40),
        ("data", index.clone(), 100),
    ];
    for (dir, name, offset) in damaged {
        let path = home.join(dir).join(&name);
        flip(&path, offset);
        is_refused(target, CORRUPTION, &name);
        flip(&path, offset);
    }
    let lost = [
        ("log", segment(1, 2), segment(1, 2)),
        ("log", segment(0, 1), "wal".to_owned()),
        ("log", "wal/lane-00002".to_owned(), "lane-00002".to_owned()),
        (
            "data",
            "checkpoint/MANIFEST".to_owned(),
            "MANIFEST".to_owned(),
        ),
        ("data", index.clone(), index),
    ];
    let aside = home.join("aside.log");
    for (dir, name, named) in lost {
        let path = home.join(dir).join(name);
        fs::rename(&path, &aside).unwrap();
        is_refused(target, CORRUPTION, &named);
        fs::rename(&aside, &path).unwrap();
    }
    target.restart().unwrap();
    kept.check();
}

#[test]
fn a_damaged_last_write_of_format_1_is_not_dropped() {
    const LAST_FRAME: u64 = 520_192;
    let mut kept = Kept::unpack("format1-stopped");
    let target = &mut kept.members[0];
    let name = format!("wal/lane-00000/{:020}.seg", 1);
    let path = target.data_dir().join(&name);
    // In its checksum, its number, its segment's number and its payload.
    for offset in [12, 24, 48, 70] {
        flip(&path, LAST_FRAME + offset);
        is_refused(target, CORRUPTION, &name);
        flip(&path, LAST_FRAME + offset);
    }
    target.restart().unwrap();
    kept.check();
}

/// No checkpoint records the lane, and the other lane alone looks like a shorter history.
#[test]
fn a_store_of_format_1_that_lost_a_lane_is_refused() {
    let mut kept = Kept::unpack("format1-young");
    let target = &mut kept.members[0];
    fs::remove_dir_all(target.data_dir().join("wal/lane-00001")).unwrap();
    is_refused(target, CORRUPTION, "a lane is lost");
}

#[test]
fn a_store_of_format_1_on_a_full_disk_waits_for_space() {
    let volume = Volume::mount(64).unwrap();
    let launch = Launch {
        dir: volume.path().to_owned(),
        ..Launch::default()
    };
    let mut kept = Kept::unpack_as("format1-stopped", &launch);
    // Enough for the server's output.
    let ballast = volume.fill(32 << 10).unwrap();
    is_refused(&mut kept.members[0], NO_SPACE, "bytes needed");
    fs::remove_file(ballast).unwrap();
    kept.members[0].restart().unwrap();
    kept.check();
}

/// Builds that cannot read format 1 move the store into `member` before they refuse it.
#[test]
fn fully_or_partly_moved_format_1_store_opens() {
    for moved in [1, 4] {
        let mut kept = Kept::unpack("format1-stopped");
        let target = &mut kept.members[0];
        fs::create_dir_all(target.store_dir()).unwrap();
        for part in &["wal", "checkpoint", "pages", "SUPERBLOCK"][..moved] {
            fs::rename(target.data_dir().join(part), target.store_dir().join(part)).unwrap();
        }
        target.restart().unwrap();
        kept.check();
        // A build of format 1 opens this file first. It would not find the store, and serve a new
        // one.
        let lock = kept.members[0].data_dir().join("LOCK");
        assert!(File::create(lock).is_err());
    }
}
