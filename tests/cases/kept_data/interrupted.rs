//! The upgrade from format 1 on the in-memory disk: wherever the power or the space runs out, the
//! next attempt ends with the same files as an undisturbed one.

use std::fs::File;
use std::io::Read;

use engine::env::memory::MemoryDisk;
use engine::env::{DirectBuf, OpenMode};
use engine::format::superblock;
use engine::group::types::Peer;
use engine::limits::BLOCK_BYTES;
use engine::node::startup::BootError;
use engine::node::startup::upgrade::upgrade;
use engine::wal;
use testkit::env::number;
use tests::damage::files;

use super::archive::Kept;

type Files = Vec<(String, Vec<u8>)>;

/// Reads a kept store. Of a spare segment, which holds only zeros, it keeps just the beginning.
fn stored(name: &str) -> Files {
    let kept = Kept::unpack(name);
    let member = &kept.members[0];
    let mut all = Files::new();
    for root in [member.data_dir(), member.home().join("log")] {
        for path in files(&root, |name| name != "LOCK").unwrap_or_default() {
            let (mut file, mut bytes) = (File::open(&path).unwrap(), Vec::new());
            let mut start = file.by_ref().take(2 * BLOCK_BYTES as u64);
            start.read_to_end(&mut bytes).unwrap();
            if bytes.iter().any(|byte| *byte != 0) {
                file.read_to_end(&mut bytes).unwrap();
            }
            let name = path.strip_prefix(&root).unwrap().to_str().unwrap();
            if bytes.len().is_multiple_of(BLOCK_BYTES) {
                all.push((name.to_owned(), bytes));
            }
        }
    }
    all
}

fn disk_with(all: &Files, seed: u64) -> MemoryDisk {
    static ZEROS: [u8; 64 * BLOCK_BYTES] = [0; _];
    let disk = MemoryDisk::new(seed);
    let fill = async {
        let shards = (0..8).map(|shard| format!("pages/{shard}"));
        let parents = all.iter().filter_map(|(path, _)| path.rsplit_once('/'));
        let mut dirs: Vec<String> = shards.chain(parents.map(|it| it.0.to_owned())).collect();
        dirs.push("checkpoint".to_owned());
        for dir in &dirs {
            disk.make_dir(dir).await.unwrap();
        }
        for (path, bytes) in all {
            let file = disk.open(path, OpenMode::CREATE).await.unwrap();
            let parts = bytes.chunks(ZEROS.len()).enumerate();
            let is_last = |at: usize| (at + 1) * ZEROS.len() >= bytes.len();
            for (at, part) in parts.filter(|(at, part)| is_last(*at) || **part != ZEROS) {
                let mut buf = DirectBuf::zeroed(part.len());
                buf.as_mut().copy_from_slice(part);
                file.write((at * ZEROS.len()) as u64, buf).await.unwrap();
            }
            file.sync().await.unwrap();
        }
        for dir in dirs.iter().map(String::as_str).chain(["pages", "wal", ""]) {
            disk.sync_dir(dir).await.unwrap();
        }
    };
    disk.run(fill).unwrap();
    disk
}

/// Returns `None` if the disk has reached its crash point.
fn attempt(disk: &MemoryDisk) -> Option<Result<(), BootError>> {
    disk.run(async {
        let superblock = superblock::load(disk).await?.unwrap();
        upgrade(disk, &superblock, &Peer::default()).await
    })
}

/// The files outside the log, and the frames in it. Its spare segments depend on timing.
fn result(disk: &MemoryDisk) -> Files {
    let log = disk.run(async {
        let identity = superblock::load(disk).await.unwrap().unwrap().identity();
        wal::recover(disk, "wal", identity).await.unwrap()
    });
    let mut all = disk.contents();
    all.retain(|(path, _)| !path.starts_with("wal/") && !path.ends_with(".new"));
    let frames = log.iter().flatten().flat_map(|lane| &lane.frames);
    all.extend(frames.map(|frame| (format!("{:?}", frame.head), Vec::new())));
    all
}

fn assert_same(found: &Files, wanted: &Files, when: &str) {
    let sizes = |all: &Files| -> Vec<(String, usize)> {
        let size = |(path, bytes): &(String, Vec<u8>)| (path.clone(), bytes.len());
        all.iter().map(size).collect()
    };
    assert_eq!(sizes(found), sizes(wanted), "{when}");
    assert!(found == wanted, "{when}: the contents differ");
}

fn survives_every_cut(name: &str, seeds: u64) {
    let all = stored(name);
    let whole = disk_with(&all, 0);
    let before = whole.operations();
    attempt(&whole).unwrap().unwrap();
    let (operations, wanted) = (whole.operations() - before, result(&whole));
    assert!(operations > 30, "nothing was upgraded");
    for (cut, seed) in (1..=operations).flat_map(|cut| (0..seeds).map(move |seed| (cut, seed))) {
        let disk = disk_with(&all, cut * 1000 + seed);
        // The second attempt is cut too, early enough to hit its cleanup.
        for after in [cut, 1 + (cut + seed) % 12] {
            disk.crash_at(disk.operations() + after);
            attempt(&disk).transpose().unwrap();
            disk.crash();
        }
        let when = format!("{name}, cut at operation {cut}, seed {seed}");
        attempt(&disk).unwrap().expect(&when);
        disk.crash();
        assert_same(&result(&disk), &wanted, &when);
    }
}

#[test]
#[ignore = "tests/run system"]
fn an_upgrade_survives_a_power_cut_at_every_disk_operation() {
    let seeds = number("STOA_UPGRADE_SEEDS", 1);
    survives_every_cut("format1-stopped", seeds);
    if seeds > 1 {
        for name in ["format1-young", "format1-torn", "format1-restored"] {
            survives_every_cut(name, seeds);
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn upgrade_resumes_after_full_disk() {
    let all = stored("format1-stopped");
    let whole = disk_with(&all, 0);
    attempt(&whole).unwrap().unwrap();
    let disk = disk_with(&all, 1);
    let mut free = 0;
    loop {
        disk.set_free_bytes(free);
        match attempt(&disk).unwrap() {
            Ok(()) => break,
            Err(error) => assert!(error.to_string().contains("no space"), "{error}"),
        }
        free += BLOCK_BYTES as u64;
    }
    assert!(free > 0);
    assert_same(&result(&disk), &result(&whole), "with little space");
}
