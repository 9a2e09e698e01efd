//! Bit flips and missing files in a stopped server's data are detected and reported by file name.
//! Corrupt data is never served and nothing is silently lost.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use testkit::client::{Client, Status, create, pb, run};
use testkit::random::Random;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::damage::{files, flip_bit, written_end};
use tests::history::all_keys;

const KEYS: u32 = 400;

const CORRUPTION: i32 = 21;

fn key(n: u32) -> String {
    format!("key/{n:04}")
}

/// A value that repeats the number of its key.
fn value(n: u32) -> Bytes {
    key(n).repeat(128).into()
}

/// A stopped server with a checkpoint (pages, index, manifest) and later log entries.
fn written() -> Target {
    // Each core writes a log.
    let args = ["--cores", "2", "--tuning-profile", "nvme-plp"];
    let mut target = Target::start(Kind::Stoa(2), &args).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        for n in 0..KEYS {
            client.put_pair(key(n), value(n)).await.unwrap();
        }
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        for n in 0..50 {
            client.put_pair(format!("later/{n}"), "v").await.unwrap();
        }
    });
    target.kill();
    target
}

fn found(target: &Target, wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let found = files(&target.data_dir(), wanted).unwrap();
    assert!(
        !found.is_empty(),
        "no such file below {}",
        target.data_dir().display()
    );
    found
}

/// The path as error messages print it: relative to the store directory, or else the data
/// directory.
fn relative(target: &Target, path: &Path) -> String {
    let relative = path.strip_prefix(target.store_dir());
    let relative = relative
        .or_else(|_| path.strip_prefix(target.data_dir()))
        .unwrap();
    relative.to_str().unwrap().to_owned()
}

/// Asserts that the server refuses to start and logs one line with the file and an offset.
fn refuses(target: &mut Target, file: &Path) {
    let name = relative(target, file);
    let (status, log) = target.refused().unwrap();
    // The log of this start, without those before it.
    let text = &log[log.rfind("\"msg\":\"starting\"").unwrap_or(0)..];
    assert_eq!(status.code(), Some(CORRUPTION), "{text}");
    let start = format!("stoa: Corruption (exit code {CORRUPTION}): ");
    let lines: Vec<&str> = text.lines().filter(|l| l.starts_with(&start)).collect();
    assert_eq!(lines.len(), 1, "one line {start:?} in {text}");
    assert!(lines[0].contains(&name), "{name} in {}", lines[0]);
    assert!(lines[0].contains("offset"), "{}", lines[0]);
}

#[test]
#[ignore = "tests/run system"]
fn corrupt_superblock_is_reported() {
    let mut target = written();
    let file = found(&target, |name| name == "SUPERBLOCK").remove(0);
    flip_bit(&file, 0, 150, &mut Random(1)).unwrap();
    refuses(&mut target, &file);
}

#[test]
#[ignore = "tests/run system"]
fn missing_superblock_is_not_a_new_store() {
    let mut target = written();
    let superblock = found(&target, |name| name == "SUPERBLOCK").remove(0);
    std::fs::remove_file(&superblock).unwrap();
    // Any remaining file is enough to show that the directory held data.
    for (name, says) in [
        ("wal", "wal/lane-00000"),
        ("checkpoint", "checkpoint/MANIFEST"),
        ("pages", ".pages"),
        ("WITNESS", "WITNESS"),
    ] {
        let (status, text) = target.refused().unwrap();
        assert_eq!(status.code(), Some(CORRUPTION), "{text}");
        let start = format!("stoa: Corruption (exit code {CORRUPTION}): corruption: SUPERBLOCK: ");
        let last = text.lines().rfind(|line| line.starts_with(&start)).unwrap();
        assert!(last.contains(says), "{says} in {text}");
        assert!(last.contains("--data-dir"), "what to do: {last}");
        assert!(!superblock.exists(), "nothing is made anew");
        std::fs::rename(target.store_dir().join(name), target.home().join(name)).unwrap();
    }
    assert_eq!(target.refused().unwrap().0.code(), Some(14));
    std::fs::remove_dir_all(target.data_dir().join("member")).unwrap();
    target.restart().unwrap();
}

#[test]
#[ignore = "tests/run system"]
fn corrupt_manifest_is_reported() {
    let mut target = written();
    let file = found(&target, |name| name == "MANIFEST").remove(0);
    flip_bit(&file, 0, 150, &mut Random(2)).unwrap();
    refuses(&mut target, &file);
}

#[test]
#[ignore = "tests/run system"]
fn corrupt_index_is_reported() {
    let mut target = written();
    let file = found(&target, |name| name.ends_with(".index")).remove(0);
    let end = written_end(&file).unwrap();
    flip_bit(&file, end / 2, end, &mut Random(3)).unwrap();
    refuses(&mut target, &file);
}

#[test]
#[ignore = "tests/run system"]
fn scrubber_replaces_a_damaged_index() {
    let mut target = written();
    target.set_extra(&["--scrub-interval=100ms"]);
    target.restart().unwrap();
    let file = found(&target, |name| name.ends_with(".index")).remove(0);
    flip_bit(&file, 100, 1000, &mut Random(3)).unwrap();
    wait::until(|| !file.exists());
    target.restart().unwrap();
    let all = run(async {
        Client::connect(target.addr())
            .await
            .unwrap()
            .get("key/", "key0")
            .await
    });
    assert_eq!(all.unwrap().count, i64::from(KEYS));
}

#[test]
#[ignore = "tests/run system"]
fn corrupt_wal_is_reported() {
    let mut target = written();
    let all = found(&target, |name| name.ends_with(".seg"));
    let file = all
        .into_iter()
        .max_by_key(|path| written_end(path).unwrap())
        .unwrap();
    // Hit a frame, not its block padding, well before the tail: later frames prove that it was
    // durable.
    flip_bit(&file, 8 * 4096 + 44, 8 * 4096 + 60, &mut Random(4)).unwrap();
    refuses(&mut target, &file);
}

/// Corrupts one byte of the last acknowledged write, which has no frame after it.
#[test]
#[ignore = "tests/run system"]
fn corrupt_last_write_is_not_a_torn_write() {
    for is_stopped in [true, false] {
        let args = ["--cores", "1", "--shards", "1"];
        let mut target = Target::start(Kind::Stoa(1), &args).unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            client.put_pair("first", "v").await.unwrap();
            client.put_pair("last", "the last value").await.unwrap();
        });
        match is_stopped {
            true => assert_eq!(target.stop().unwrap().unwrap().code(), Some(0)),
            false => target.kill(),
        }
        let all = found(&target, |name| name.ends_with(".seg"));
        let has_it = |path: &&PathBuf| position(path, b"the last value").is_some();
        let file = all.iter().find(has_it).unwrap();
        let at = position(file, b"the last value").unwrap();
        // Both ends of the value, and two offsets before it.
        for byte in [at, at + 13, at - 20, at - 60] {
            flip_bit(file, byte, byte + 1, &mut Random(byte)).unwrap();
            refuses(&mut target, file);
            std::fs::remove_file(target.home().join("refusal.log")).unwrap();
            flip_bit(file, byte, byte + 1, &mut Random(byte)).unwrap();
        }
        target.restart().unwrap();
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            assert_eq!(client.get("last", "").await.unwrap().count, 1);
        });
    }
}

fn position(path: &Path, bytes: &[u8]) -> Option<u64> {
    let all = std::fs::read(path).unwrap();
    let found = all.windows(bytes.len()).position(|part| part == bytes);
    found.map(|at| at as u64)
}

/// A write with missing sectors was never acknowledged, so it is truncated with a warning.
#[test]
#[ignore = "tests/run system"]
fn torn_tail_is_truncated_with_warning() {
    let mut target = written();
    let all = found(&target, |name| name.ends_with(".seg"));
    let file = all
        .into_iter()
        .max_by_key(|path| written_end(path).unwrap())
        .unwrap();
    let end = written_end(&file).unwrap().next_multiple_of(4096);
    let mut old = vec![0; 4096];
    let number = file.file_stem().unwrap().to_str().unwrap();
    let number = number.parse::<u64>().unwrap();
    engine::format::sector::stamp(&mut old[512..], number, end + 512);
    let written = std::fs::OpenOptions::new().write(true).open(&file).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&written, &old, end).unwrap();
    target.restart().unwrap();
    let text = std::fs::read_to_string(target.log_path()).unwrap();
    let name = relative(&target, &file);
    let warned = text.lines().find(|line| line.contains("torn write"));
    let warned = warned.unwrap_or_else(|| panic!("no word of it in {text}"));
    for part in [&name, &end.to_string(), "4096"] {
        assert!(warned.contains(part), "{part} in {warned}");
    }
}

/// Ways to damage a file.
const FATES: [&str; 3] = ["removed", "cut to nothing", "a directory"];

fn inflict(fate: &str, path: &Path) {
    match fate {
        "removed" => std::fs::remove_file(path).unwrap(),
        "cut to nothing" => std::fs::write(path, "").unwrap(),
        _ => {
            std::fs::remove_file(path).unwrap();
            std::fs::create_dir(path).unwrap();
        }
    }
}

/// A missing file is not a device failure: a restart by the service manager cannot fix it.
#[test]
#[ignore = "tests/run system"]
fn missing_files_are_corruption_not_disk_failure() {
    let mut target = written();
    target.set_extra(&["--cores", "2"]);
    let tuning = target.data_dir().join("member/TUNING.toml");
    let profile = tuning::Profile::built_in("nvme-plp").unwrap();
    std::fs::write(&tuning, profile.to_toml()).unwrap();
    let first = |wanted: &dyn Fn(&str) -> bool| found(&target, wanted).remove(0);
    let cases = [
        first(&|name| name == "SUPERBLOCK"),
        first(&|name| name == "MANIFEST"),
        first(&|name| name.ends_with(".index")),
        first(&|name| name.ends_with(".pages")),
        first(&|name| name.ends_with(".seg")),
        tuning,
    ];
    let aside = target.home().join("aside");
    for file in &cases {
        let (name, is_tuning) = (relative(&target, file), file.ends_with("TUNING.toml"));
        for fate in FATES {
            // Without a profile the server just probes the disk again.
            if fate == "removed" && is_tuning {
                continue;
            }
            std::fs::copy(file, &aside).unwrap();
            inflict(fate, file);
            let (status, text) = target.refused().unwrap();
            let line = text.lines().rfind(|line| line.starts_with("stoa: "));
            let said = format!("{name} {fate}: {status}, {line:?}");
            let code = if is_tuning { 10 } else { CORRUPTION };
            assert_eq!(status.code(), Some(code), "{said}");
            assert!(line.unwrap().contains(&name), "{said}");
            if file.is_dir() {
                std::fs::remove_dir(file).unwrap();
            }
            std::fs::copy(&aside, file).unwrap();
        }
    }
    let [.., tuning] = cases;
    std::fs::write(&tuning, [0xff, 0xfe]).unwrap();
    let (status, text) = target.refused().unwrap();
    assert_eq!(status.code(), Some(10), "{text}");
    assert!(text.contains("TUNING.toml"), "{text}");
    std::fs::write(&tuning, profile.to_toml()).unwrap();
    // The failed starts deleted nothing.
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let all = client.get("key/", "key0").await.unwrap();
        assert_eq!(all.count, i64::from(KEYS));
    });
}

#[test]
#[ignore = "tests/run system"]
fn missing_last_segment_is_reported() {
    // This is lane 1's only used segment; without it the lane looks as if it was never written.
    let mut target = written();
    let lane = target.store_dir().join("wal/lane-00001");
    let begun = files(&lane, |name| name.ends_with(".seg")).unwrap();
    let file = begun
        .into_iter()
        .max_by_key(|path| written_end(path).unwrap())
        .unwrap();
    std::fs::remove_file(&file).unwrap();
    refuses(&mut target, &file);
}

/// The last checkpoint does not list a segment started after it, but the preallocated successors
/// reveal the gap.
#[test]
#[ignore = "tests/run system"]
fn missing_segment_after_checkpoint_is_reported() {
    let mut target = written();
    // Each start opens a new segment.
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        client.put_pair("acknowledged", "v").await.unwrap();
    });
    let lane = target.store_dir().join("wal/lane-00000");
    let segments = || files(&lane, |name| name.ends_with(".seg")).unwrap();
    let is_begun = |path: &&PathBuf| written_end(path).unwrap() > 0;
    // Wait until a successor has been preallocated.
    let began = Instant::now();
    while segments()
        .iter()
        .rev()
        .take_while(|path| !is_begun(path))
        .count()
        == 0
    {
        assert!(
            began.elapsed() < testkit::limit::WAIT_TIMEOUT,
            "none is prepared"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
    target.kill();
    let all = segments();
    let last = all.iter().rfind(is_begun).unwrap();
    std::fs::remove_file(last).unwrap();
    let (status, text) = target.refused().unwrap();
    assert_eq!(status.code(), Some(CORRUPTION), "{text}");
    let start = format!("stoa: Corruption (exit code {CORRUPTION}): ");
    let line = text.lines().find(|line| line.starts_with(&start));
    let name = relative(&target, last);
    assert!(
        line.is_some_and(|line| line.contains(&name)),
        "{name} in {text}"
    );
}

#[test]
#[ignore = "tests/run system"]
fn missing_page_file_is_reported() {
    let mut target = written();
    let file = found(&target, |name| name.ends_with(".pages")).remove(0);
    std::fs::remove_file(&file).unwrap();
    let name = relative(&target, &file);
    let (status, text) = target.refused().unwrap();
    assert_eq!(status.code(), Some(CORRUPTION), "{text}");
    assert!(text.contains(&name), "{name} in {text}");
}

/// Asserts a `DATA_LOSS` error that includes the file and an offset.
fn names(error: &Status, file: &str) {
    assert_eq!(error.code, 15, "{error}");
    assert!(error.message.contains(file), "{file} in {error}");
    assert!(error.message.contains("offset"), "{error}");
}

#[test]
#[ignore = "tests/run system"]
fn a_damaged_page_is_never_served() {
    let mut target = written();
    let file = found(&target, |name| name.ends_with(".pages")).remove(0);
    let end = written_end(&file).unwrap();
    flip_bit(&file, end / 2, end / 2 + 2000, &mut Random(5)).unwrap();
    let name = relative(&target, &file);
    target.restart().unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let (mut sound, mut damaged) = (0, 0);
        for n in 0..KEYS {
            match client.get(key(n), "").await {
                Ok(answer) => {
                    assert_eq!(answer.kvs[0].value, value(n), "wrong data");
                    sound += 1;
                }
                Err(error) => {
                    names(&error, &name);
                    damaged += 1;
                }
            }
        }
        assert!(damaged > 0, "the flipped bit was not read");
        assert!(
            sound > damaged,
            "one page is damaged, {damaged} of {KEYS} cannot be read"
        );
        let error = client.get("key/", "key0").await.unwrap_err();
        names(&error, &name);
        // A watch that reaches the corrupt page is cancelled with the reason.
        let (mut requests, mut responses) = client.watch().await.unwrap();
        requests.send(&create(all_keys(2))).unwrap();
        let limit = testkit::limit::WAIT_TIMEOUT;
        let canceled = loop {
            let response = responses.next_within(limit).await.unwrap();
            let response = response.expect("a word on the damage, not silence");
            if response.canceled {
                break response;
            }
        };
        assert!(canceled.cancel_reason.contains(&name), "{canceled:?}");
        // Intact data is served and writes succeed, even after an attempt to rewrite the page.
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        client.put_pair("after", "v").await.unwrap();
        assert_eq!(client.get("after", "").await.unwrap().count, 1);
        let error = client.get("key/", "key0").await.unwrap_err();
        assert_eq!(error.code, 15, "{error}");
        // The corruption is logged, so operators see it before a backup fails.
        let log = target.process().log_text();
        assert!(log.contains("corrupt data page"), "{log}");
    });
}
