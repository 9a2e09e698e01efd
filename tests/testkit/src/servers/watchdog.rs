//! A time limit for whole tests. It covers the waits that take no timeout, such as for a child's
//! exit, a thread or a blocking read.

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;
use std::{fs, thread};

use rustix::process::{Pid, Signal, kill_process};

use crate::env::number;
use crate::process::end_of_log;

thread_local! {
    /// Dropped when the test's thread ends, which stops the timer.
    static RUNNING: Option<Sender<()>> = start_timer();
}

/// Starts the calling test's timer unless it is running. Finding or spawning a program calls this.
/// If the test has not ended after `STOA_TEST_MINUTES`, its process ends with the test's name.
pub fn arm() {
    RUNNING.with(|_| ());
}

fn start_timer() -> Option<Sender<()>> {
    // The test harness names each thread after its test. Benchmarks have no limit.
    let thread = thread::current();
    let is_test = |name: &&str| *name != "main" && !name.starts_with("tokio");
    let test = thread.name().filter(is_test)?.to_owned();
    let minutes = number("STOA_TEST_MINUTES", 30);
    let (running, ended) = channel();
    thread::spawn(move || {
        let limit = Duration::from_secs(minutes.saturating_mul(60));
        if ended.recv_timeout(limit) == Err(RecvTimeoutError::Timeout) {
            // The harness would capture `eprintln!`.
            let text = format!("test {test} timed out after {minutes} minutes (STOA_TEST_MINUTES)");
            let _ = writeln!(std::io::stderr(), "{text}");
            kill_children();
            std::process::exit(101);
        }
    });
    Some(running)
}

/// Shows the logs of the servers and tools that this process started and kills them, since `exit`
/// runs no destructor.
fn kill_children() {
    let parent = format!("\nPPid:\t{}\n", std::process::id());
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let pid = entry.file_name().to_string_lossy().parse().ok();
        let status = fs::read_to_string(entry.path().join("status")).unwrap_or_default();
        if let Some(child) = pid.and_then(Pid::from_raw)
            && status.contains(&parent)
        {
            if let Ok(log) = fs::read_link(entry.path().join("fd/2"))
                && log.is_file()
            {
                let _ = writeln!(std::io::stderr(), "{}", end_of_log(&log, "running"));
            }
            let _ = kill_process(child, Signal::KILL);
        }
    }
}
