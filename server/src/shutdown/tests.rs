//! Tests of signal handling, in a child process, and of `sd_notify` messages.
#![allow(clippy::unwrap_used)]

use super::{SERVING, STOPPING, Signals, send};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::UnixDatagram;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

/// The child of the tests below; does nothing in an ordinary run.
#[test]
fn child_that_waits_for_signals() {
    let Some(behaviour) = std::env::var_os("STOA_TEST_SIGNALS") else {
        return;
    };
    let signals = Signals::block().unwrap();
    let leaves = behaviour == "leaves";
    let lingers = behaviour == "lingers";
    let grace = Duration::from_millis(if behaviour == "hangs" { 20 } else { 600_000 });
    signals
        .listen(grace, move |signal| {
            writeln!(std::io::stdout(), "\nstopping on {signal}").unwrap();
            if leaves {
                crate::fatal::exit_cleanly();
            }
            if lingers {
                std::thread::spawn(|| {
                    std::io::stdin().read_line(&mut String::new()).unwrap();
                    crate::fatal::exit_cleanly();
                });
            }
        })
        .unwrap();
    writeln!(std::io::stdout(), "\nlistening").unwrap();
    loop {
        std::thread::park();
    }
}

fn child(behaviour: &str) -> (Child, impl Iterator<Item = String>) {
    // The child's test thread cannot block signals in the harness's main thread. Blocking them here
    // makes the whole child inherit the mask.
    let _blocked = Signals::block().unwrap();
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "shutdown::tests::child_that_waits_for_signals",
            "--nocapture",
        ])
        .env("STOA_TEST_SIGNALS", behaviour)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap())
        .lines()
        .map(|line| line.unwrap());
    assert!(lines.any(|line| line == "listening"));
    (child, lines)
}

fn signal(child: &Child, signal: rustix::process::Signal) {
    let pid = rustix::process::Pid::from_child(child);
    rustix::process::kill_process(pid, signal).unwrap();
}

#[test]
fn sigterm_shuts_down_cleanly() {
    let (mut child, mut lines) = child("leaves");
    signal(&child, rustix::process::Signal::TERM);
    assert!(lines.any(|line| line == "stopping on terminated"));
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn repeated_signals_are_ignored() {
    let (mut child, mut lines) = child("lingers");
    signal(&child, rustix::process::Signal::INT);
    assert!(lines.any(|line| line == "stopping on interrupt"));
    signal(&child, rustix::process::Signal::INT);
    signal(&child, rustix::process::Signal::TERM);
    // Let the child exit only after the extra signals, to show that it survived them.
    child.stdin.take().unwrap().write_all(b"\n").unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(0));
}

#[test]
fn hung_shutdown_times_out() {
    let (mut child, _lines) = child("hangs");
    signal(&child, rustix::process::Signal::TERM);
    assert_eq!(child.wait().unwrap().code(), Some(41));
}

#[test]
fn sd_notify_sends_ready_and_stopping() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let manager = UnixDatagram::bind(&path).unwrap();
    let path = path.to_str().unwrap().as_bytes();
    let mut text = [0; 32];
    for (notice, expected) in [(SERVING, "READY=1"), (STOPPING, "STOPPING=1")] {
        send(path, notice).unwrap();
        let length = manager.recv(&mut text).unwrap();
        assert_eq!(&text[..length], expected.as_bytes());
    }
    drop(manager);
    std::fs::remove_file(dir.path().join("notify")).unwrap();
    assert!(send(path, SERVING).is_err());
}
