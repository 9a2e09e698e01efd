//! A time limit for whole tests. It covers the waits that take no timeout, such as for a child's
//! exit, a thread or a blocking read.

use std::io::Write;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread;
use std::time::Duration;

use procfs::process::{FDTarget, all_processes};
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

/// Gives the calling test its whole time again. For a test whose length is a count of steps.
pub fn note_progress() {
    RUNNING.with(|running| running.as_ref().map(|it| it.send(())));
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
        let mut ends = std::iter::repeat_with(|| ended.recv_timeout(limit).err());
        if ends.find_map(|it| it) == Some(RecvTimeoutError::Timeout) {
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
    let own = std::process::id() as i32;
    for process in all_processes().into_iter().flatten().flatten() {
        if let Some(child) = Pid::from_raw(process.pid)
            && process.stat().is_ok_and(|it| it.ppid == own)
        {
            if let Ok(FDTarget::Path(log)) = process.fd_from_fd(2).map(|it| it.target)
                && log.is_file()
            {
                let _ = writeln!(std::io::stderr(), "{}", end_of_log(&log, "running"));
            }
            let _ = kill_process(child, Signal::KILL);
        }
    }
}
