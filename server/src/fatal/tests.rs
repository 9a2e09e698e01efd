//! Tests of the documented exit codes, the directory lock, and exiting (in a child process).
#![allow(clippy::unwrap_used)]

use super::{Exit, lock};
use engine::error::{Error, IoFailure};
use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

fn one_of_each() -> Vec<Exit> {
    let text = || "x".to_owned();
    let all = vec![
        Exit::BadConfig(text()),
        Exit::DataDirInUse {
            dir: "d".into(),
            holder: text(),
        },
        Exit::DataDirUnusable {
            dir: "d".into(),
            why: text(),
        },
        Exit::NewerFormat {
            file: text(),
            what: text(),
        },
        Exit::IdentityMismatch(text()),
        Exit::PortInUse {
            address: text(),
            flag: "--f",
        },
        Exit::ListenFailed {
            address: text(),
            flag: "--f",
            why: text(),
        },
        Exit::ExecutorsFailed(text()),
        Exit::NoSpace(text()),
        Exit::Corruption(text()),
        Exit::DiskFailed(text()),
        Exit::BadSnapshot(text()),
        Exit::PartialSalvage(text()),
        Exit::NothingSound(text()),
        Exit::MemberRemoved,
        Exit::OutdatedRelease(text()),
        Exit::CoreStalled {
            core: 0,
            stalled_ms: 1,
        },
        Exit::CorePanicked {
            core: 0,
            message: text(),
        },
        Exit::StopTimedOut(Duration::from_secs(1)),
        Exit::Unavailable(text()),
        Exit::TooFewDescriptors { have: 1, kept: 2 },
        Exit::FileSizeLimited(text()),
        Exit::MigrationFailed(text()),
    ];
    let names: std::collections::BTreeSet<_> = all.iter().map(Exit::name).collect();
    let codes: std::collections::BTreeSet<_> = all.iter().map(Exit::code).collect();
    assert_eq!(
        (names.len(), codes.len()),
        (all.len(), all.len()),
        "a name or code comes twice"
    );
    all
}

#[test]
fn the_manual_lists_exactly_these_names_and_codes() {
    let page = include_str!("../../../docs/reference/exit-codes.md");
    let mut documented = BTreeMap::new();
    for line in page.lines().filter(|line| line.starts_with("| ")) {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        if let Ok(code) = cells[1].parse::<u8>() {
            documented.insert(code, cells[2].trim_matches('`').to_owned());
        }
    }
    assert_eq!(documented.remove(&0).as_deref(), Some("orderly stop"));
    let coded: BTreeMap<_, _> = one_of_each()
        .iter()
        .map(|exit| (exit.code(), exit.name().to_owned()))
        .collect();
    assert_eq!(documented, coded);
    // Check that `one_of_each` covers every variant by counting the arms of `code_and_name`.
    let source = include_str!("../fatal.rs");
    let arms = source
        .lines()
        .filter(|l| l.contains("Self::") && l.contains(" => ("))
        .count();
    assert_eq!(arms, coded.len());
}

#[test]
fn codes_are_in_range_and_messages_are_one_line() {
    for exit in one_of_each() {
        assert!((10..=125).contains(&exit.code()), "{}", exit.line());
        assert!(!exit.line().contains('\n'));
    }
    assert!(
        !Exit::Corruption("two\nlines".to_owned())
            .line()
            .contains('\n')
    );
}

#[test]
fn io_errors_map_to_exit_codes() {
    let named = |errno| Exit::of_io("wal/0", &std::io::Error::from_raw_os_error(errno)).name();
    assert_eq!(named(libc::ENOSPC), "NoSpace");
    assert_eq!(named(libc::EDQUOT), "NoSpace");
    assert_eq!(named(libc::EIO), "DiskFailed");
    // Permission errors and resource limits are not disk failures.
    assert_eq!(named(libc::EROFS), "DataDirUnusable");
    assert_eq!(named(libc::EACCES), "DataDirUnusable");
    assert_eq!(named(libc::EMFILE), "TooFewDescriptors");
    assert_eq!(named(libc::ENFILE), "TooFewDescriptors");
    assert_eq!(named(libc::EFBIG), "FileSizeLimited");
}

#[test]
fn storage_errors_map_to_exit_codes() {
    let named = |errno| {
        let error = std::io::Error::from_raw_os_error(errno);
        // The runtime adds advice, which drops the number and keeps the kind.
        let error = std::io::Error::new(error.kind(), "with advice");
        let failure = Box::new(IoFailure::new("wal/0", "write", &error));
        Exit::of_engine("data".as_ref(), Error::Io(failure)).name()
    };
    assert_eq!(named(libc::EROFS), "DataDirUnusable");
    assert_eq!(named(libc::EFBIG), "FileSizeLimited");
    assert_eq!(named(libc::EIO), "DiskFailed");
}

#[test]
fn the_text_of_an_error_does_not_choose_the_exit_code() {
    let text = "key \"(os error 28)\"";
    let named = |error| Exit::of_engine("data".as_ref(), error).name();
    assert_eq!(named(Error::Damaged(text.to_owned())), "Corruption");
    let failure = IoFailure::new("wal/0", "read", &std::io::Error::other(text));
    assert_eq!(named(Error::Io(Box::new(failure))), "DiskFailed");
}

#[test]
fn data_dir_lock_is_exclusive_until_dropped() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("made/if/missing");
    let held = lock::take(&data, Duration::ZERO).unwrap();
    let refused = lock::take(&data, Duration::ZERO).unwrap_err();
    assert_eq!(refused.code(), 11);
    assert!(
        refused
            .line()
            .contains(&format!("process {}", std::process::id())),
        "{refused}"
    );
    drop(held);
    // A process that another test is just starting shares the lock until it has called exec.
    lock::take(&data, testkit::limit::WAIT_TIMEOUT).unwrap();
}

#[test]
fn a_file_in_place_of_the_directory_is_unusable() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("f");
    std::fs::write(&file, b"").unwrap();
    assert_eq!(
        lock::take(&file, Duration::ZERO).unwrap_err().name(),
        "DataDirUnusable"
    );
}

/// Run as a child by the test below; does nothing in an ordinary run.
#[test]
fn child_that_exits() {
    if std::env::var_os("STOA_TEST_EXIT").is_some() {
        super::exit(&Exit::Corruption("wal/3 at offset 4096".to_owned()));
    }
}

#[test]
fn exit_prints_one_line_and_sets_code() {
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "fatal::tests::child_that_exits", "--nocapture"])
        .env("STOA_TEST_EXIT", "1")
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(21));
    let stderr = String::from_utf8(output.stderr).unwrap();
    let expected = "stoa: Corruption (exit code 21): corruption: wal/3 at offset 4096; if other \
                    members are healthy, move this member's data aside and restart it with \
                    --initial-cluster-state existing; otherwise restore a snapshot, or make one of \
                    what is sound with `stoa salvage FILE --data-dir DIR` and any --wal-dir, and \
                    restore that";
    assert_eq!(
        stderr.lines().filter(|line| *line == expected).count(),
        1,
        "{stderr}"
    );
}

#[test]
fn listen_errors_name_the_flag() {
    use crate::net::port;
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let exit = |address, flag| {
        let error = port::check(address).unwrap_err();
        Exit::of_listener(address, &error, flag)
    };
    let taken = Exit::PortInUse {
        address: address.to_string(),
        flag: "--listen-client-urls",
    };
    assert_eq!(exit(address, "--listen-client-urls"), taken);
    let nowhere = exit("203.0.113.1:1".parse().unwrap(), "--listen-metrics-urls");
    assert_eq!(nowhere.code(), 16);
    assert!(
        nowhere.line().contains("--listen-metrics-urls"),
        "{}",
        nowhere.line()
    );
}

/// A supervisor may start the next process before the kernel has torn down the killed one.
#[test]
fn lock_waits_for_previous_holder() {
    let dir = tempfile::tempdir().unwrap();
    let held = lock::take(dir.path(), Duration::ZERO).unwrap();
    let path = dir.path().to_owned();
    let next = std::thread::spawn(move || lock::take(&path, lock::PATIENCE).map(drop));
    drop(held);
    assert!(next.join().unwrap().is_ok());
}
