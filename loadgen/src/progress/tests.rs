//! Signal tests. Each re-executes this test binary as a child process that runs a single test.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use rustix::pty::{OpenptFlags, grantpt, openpt, ptsname, unlockpt};
use rustix::termios::{Winsize, tcsetwinsize};

use super::{Progress, Stop};

/// Environment variable that selects the child's behaviour. Without it the child test is a no-op.
const ROLE: &str = "STOA_LOADGEN_TEST_ROLE";

/// Spawns a child in `role` and returns it with its stdout lines.
fn child(role: &str) -> (Child, impl Iterator<Item = String>) {
    child_on(role, Stdio::piped())
}

/// Like `child`, with stderr redirected to `screen`.
fn child_on(role: &str, screen: Stdio) -> (Child, impl Iterator<Item = String>) {
    let mut child = Command::new(std::env::current_exe().unwrap())
        .args([
            "--exact",
            "progress::tests::child_process_entry",
            "--nocapture",
        ])
        .env(ROLE, role)
        .stdout(Stdio::piped())
        .stderr(screen)
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines();
    (child, lines.map(Result::unwrap))
}

fn send(child: &Child, signal: Signal) {
    let pid = Pid::from_raw(child.id().try_into().unwrap()).unwrap();
    kill_process(pid, signal).unwrap();
}

#[test]
fn child_process_entry() {
    let Ok(role) = std::env::var(ROLE) else {
        return;
    };
    let stop = Stop::listen().unwrap();
    let progress = Progress::new("measures", 10);
    progress.set(3);
    progress.note("a note");
    println!("\nready");
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .unwrap();
    // Bounded, so that a parent that waits for missing output fails.
    let stopped = async { tokio::time::timeout(Duration::from_secs(120), stop.wait()).await };
    runtime.block_on(stopped).unwrap();
    // The stop is also visible to synchronous code and to later `listen` callers.
    assert!(stop.is_set() && Stop::listen().unwrap().is_set());
    println!("told");
    if role == "hangs" {
        // Bounded, so that a missed signal fails the test instead of hanging it.
        std::thread::park_timeout(Duration::from_secs(20));
    }
}

#[test]
fn first_signal_stops_gracefully() {
    for signal in [Signal::INT, Signal::TERM] {
        let (mut child, mut lines) = child("ends");
        assert!(lines.any(|line| line == "ready"));
        send(&child, signal);
        assert!(lines.any(|line| line == "told"));
        let status = child.wait().unwrap();
        assert!(status.success(), "{status}");
    }
}

#[test]
fn second_signal_forces_exit() {
    let (mut child, mut lines) = child("hangs");
    assert!(lines.any(|line| line == "ready"));
    send(&child, Signal::INT);
    assert!(lines.any(|line| line == "told"));
    send(&child, Signal::TERM);
    let status = child.wait().unwrap();
    assert_eq!((status.code(), status.signal()), (Some(130), None));
}

#[test]
fn progress_comes_in_plain_lines_without_a_terminal() {
    let (mut child, mut lines) = child("ends");
    assert!(lines.any(|line| line == "ready"));
    let mut said = BufReader::new(child.stderr.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let line = said.find(|line| !line.ends_with(" 0% done")).unwrap();
    send(&child, Signal::INT);
    assert!(child.wait().unwrap().success());
    assert!(
        line.starts_with("after ") && line.ends_with(" s: measures, 30% done"),
        "{line:?}"
    );
}

/// Opens an 80-column pseudo-terminal and returns both ends.
fn terminal() -> (File, File) {
    let ours = openpt(OpenptFlags::RDWR | OpenptFlags::NOCTTY).unwrap();
    grantpt(&ours).unwrap();
    unlockpt(&ours).unwrap();
    let name = ptsname(&ours, Vec::new()).unwrap().into_string().unwrap();
    let theirs = File::options().read(true).write(true).open(name).unwrap();
    let size = Winsize {
        ws_row: 24,
        ws_col: 80,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    tcsetwinsize(&theirs, size).unwrap();
    (File::from(ours), theirs)
}

#[test]
fn progress_bar_is_drawn_and_cleared() {
    let (mut screen, theirs) = terminal();
    let (mut child, mut lines) = child_on("ends", Stdio::from(theirs));
    assert!(lines.any(|line| line == "ready"));
    send(&child, Signal::INT);
    assert!(lines.any(|line| line == "told"));
    let mut bytes = Vec::new();
    // A pty returns an error instead of EOF once the other end is closed.
    let _ = screen.read_to_end(&mut bytes);
    assert!(child.wait().unwrap().success());
    let shown = String::from_utf8_lossy(&bytes);
    for text in ["measures", "30%", "left", "a note"] {
        assert!(shown.contains(text), "{text} in {shown:?}");
    }
    // The bar's line must end up cleared.
    let last = shown.rsplit("measures").next().unwrap();
    assert!(last.contains("\u{1b}[2K"), "{last:?}");
}

#[test]
fn manual_stop_flags_are_independent() {
    let (one, other) = (Stop::without_signals(), Stop::without_signals());
    one.set();
    assert!(one.is_set() && !other.is_set());
}
