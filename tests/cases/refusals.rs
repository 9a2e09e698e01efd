//! Startup errors: Stoa prints one line with the reason and exits with the code from
//! `docs/reference/exit-codes.md`.
#![allow(clippy::unwrap_used)]

use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use testkit::process::Process;
use testkit::target::{Kind, Target};

const LIMIT: Duration = testkit::limit::WAIT_TIMEOUT;

fn prepared(extra: &[&str]) -> Target {
    Target::prepare(Kind::Stoa(2), extra).unwrap()
}

/// Runs the command and expects this exit code and one line of output that contains `says`.
fn refuses(home: &Path, command: &mut Command, code: i32, name: &str, says: &str) {
    let mut process = Process::spawn(command, &home.join("refusal.log")).unwrap();
    let status = process.wait_exit(LIMIT).unwrap();
    let text = process.log_text();
    assert_eq!(status.code(), Some(code), "{name}: {text}");
    let start = format!("stoa: {name} (exit code {code}): ");
    let lines: Vec<&str> = text.lines().filter(|l| l.starts_with(&start)).collect();
    assert_eq!(lines.len(), 1, "one line {start:?} in {text}");
    assert!(lines[0].contains(says), "{says:?} in {}", lines[0]);
}

#[test]
#[ignore = "tests/run system"]
fn unknown_flag_exits_bad_config() {
    let target = prepared(&["--no-such-flag"]);
    refuses(
        target.home(),
        &mut target.command(),
        10,
        "BadConfig",
        "no-such-flag",
    );
}

#[test]
#[ignore = "tests/run system"]
fn locked_data_dir_exits_in_use() {
    let first = Target::start(Kind::Stoa(2), &[]).unwrap();
    let dir = first.data_dir();
    let dir = dir.to_str().unwrap();
    // Use other ports, so that only the data directory conflicts.
    let second = prepared(&[]);
    let mut command = second.command();
    let args: Vec<_> = command.get_args().map(ToOwned::to_owned).collect();
    let at = args.iter().position(|a| a == "--data-dir").unwrap();
    let program = command.get_program().to_owned();
    command = Command::new(program);
    command.args(&args[..=at]).arg(dir).args(&args[at + 2..]);
    refuses(second.home(), &mut command, 11, "DataDirInUse", dir);
    assert!(first.process().usage().is_ok(), "the first server goes on");
}

#[test]
#[ignore = "tests/run system"]
fn file_as_data_dir_exits_unusable() {
    let target = prepared(&[]);
    std::fs::write(target.data_dir(), "in the way").unwrap();
    let dir = target.data_dir();
    let dir = dir.to_str().unwrap();
    refuses(
        target.home(),
        &mut target.command(),
        12,
        "DataDirUnusable",
        dir,
    );
}

#[test]
#[ignore = "tests/run system"]
fn state_existing_without_data_exits_bad_config() {
    let existing = ["--initial-cluster-state", "existing"];
    let mut target = prepared(&existing);
    let mut command = target.command();
    refuses(target.home(), &mut command, 10, "BadConfig", "mounted");
    assert!(!target.data_dir().exists(), "nothing is made");
    target.set_extra(&[]);
    target.restart().unwrap();
    target.set_extra(&existing);
    target.restart().unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn mixed_etcd_and_stoa_data_is_rejected() {
    let mut etcd = Target::start(Kind::Etcd, &[]).unwrap();
    etcd.stop().unwrap();
    let target = prepared(&[]);
    std::fs::rename(etcd.data_dir(), target.data_dir()).unwrap();
    let other = target.data_dir().join("pages");
    std::fs::create_dir(&other).unwrap();
    refuses(
        target.home(),
        &mut target.command(),
        13,
        "NewerFormat",
        "older of the two",
    );
    assert!(other.exists());
    assert!(
        target.data_dir().join("member").exists(),
        "etcd's data is left alone"
    );
}

#[test]
#[ignore = "tests/run system"]
fn used_client_port_exits_port_in_use() {
    let target = prepared(&[]);
    let _taken = TcpListener::bind(target.addr()).unwrap();
    let port = target.addr().to_string();
    refuses(target.home(), &mut target.command(), 15, "PortInUse", &port);
}

#[test]
#[ignore = "tests/run system"]
fn used_metrics_port_exits_port_in_use() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().to_string();
    let target = prepared(&["--listen-metrics-urls", &format!("http://{port}")]);
    let mut command = target.command();
    refuses(target.home(), &mut command, 15, "PortInUse", &port);
    let text = std::fs::read_to_string(target.home().join("refusal.log")).unwrap();
    assert!(text.contains("--listen-metrics-urls"), "{text}");
}

#[test]
#[ignore = "tests/run system"]
fn newer_data_dir_exits_newer_format() {
    let mut target = Target::start(Kind::Stoa(2), &[]).unwrap();
    target.stop().unwrap();
    // Header layout: the version is at offset 8, and a checksum of bytes 0..28 at offset 28.
    let path = target.store_dir().join("SUPERBLOCK");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[8..10].copy_from_slice(&999u16.to_le_bytes());
    let checksum = crc32c(&bytes[..28]);
    bytes[28..32].copy_from_slice(&checksum.to_le_bytes());
    std::fs::write(&path, &bytes).unwrap();
    let mut command = target.command();
    refuses(target.home(), &mut command, 13, "NewerFormat", "999");
    assert_eq!(std::fs::read(&path).unwrap(), bytes, "it is left alone");
}

/// A bitwise CRC32C, independent of the server's implementation.
fn crc32c(bytes: &[u8]) -> u32 {
    !bytes.iter().fold(!0u32, |crc, byte| {
        (0..8).fold(crc ^ u32::from(*byte), |crc, _| {
            (crc >> 1) ^ (0x82f6_3b78 & (crc & 1).wrapping_neg())
        })
    })
}

#[test]
#[ignore = "tests/run system"]
fn second_server_cannot_share_client_port() {
    // SO_REUSEPORT would let a second server in without an error.
    let first = Target::start(Kind::Stoa(2), &[]).unwrap();
    let url = first.endpoint();
    let second = prepared(&[
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
    ]);
    let mut command = second.command();
    refuses(
        second.home(),
        &mut command,
        15,
        "PortInUse",
        &first.addr().to_string(),
    );
}

#[test]
#[ignore = "tests/run system"]
fn full_disk_exits_no_space() {
    let target = prepared(&[]);
    let dir = target.data_dir();
    std::fs::create_dir(&dir).unwrap();
    let mount = ["-t", "tmpfs", "-o", "size=64k", "stoa-full"];
    let mounted = testkit::process::done(Command::new("mount").args(mount).arg(&dir));
    mounted.expect("mounting a tmpfs needs root");
    let _unmount = Unmount(&dir);
    refuses(
        target.home(),
        &mut target.command(),
        20,
        "NoSpace",
        dir.to_str().unwrap(),
    );
}

struct Unmount<'a>(&'a Path);

impl Drop for Unmount<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0).status();
    }
}
