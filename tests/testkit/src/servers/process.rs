//! A Stoa or etcd server process: captures its log, waits for log lines and signals it by pid.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::marker::PhantomData;
use std::net::TcpListener;
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use procfs::FromRead as _;
use procfs::process::{Stat, Status};

/// The line that both etcd and Stoa log when they accept clients.
pub const READY: &str = "ready to serve client requests";

/// How long a server may take from its start to [`READY`].
pub const START_TIMEOUT: Duration = crate::limit::WAIT_TIMEOUT;

/// A running (or ended) child process with its captured log. Dropping it kills the process, and
/// prints the end of the log if the test is failing.
pub struct Process {
    child: Child,
    log: PathBuf,
    ended: Option<ExitStatus>,
}

/// Resource usage of a running process, from `/proc`.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// User plus system time since the start, in nanoseconds (ticks of 10 ms).
    pub cpu_ns: u64,
    pub rss_bytes: u64,
    /// Minor and major ones since the start.
    pub page_faults: u64,
}

/// What the threads that a process has now have done since they started.
#[derive(Clone, Copy, Debug, Default)]
pub struct Activity {
    /// Time on a CPU, in nanoseconds. Exact, unlike [`Usage::cpu_ns`].
    pub cpu_ns: u64,
    /// Voluntary context switches.
    pub wake_ups: u64,
}

/// Server ports. They lie outside Linux's ephemeral range, so a stopped server's port is still free
/// at its restart. None contains etcd's default ports as a substring, so tests can replace those in
/// text.
const PORTS: Range<u16> = 24_000..32_000;

/// A port on loopback that was free a moment ago. A user's test processes take ports in turn, so
/// none gets the port of a server that is stopped or not yet started. Another program still may:
/// the callers retry their first start with new ports.
pub fn free_port() -> io::Result<u16> {
    let user = rustix::process::geteuid().as_raw();
    let last = File::options()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .custom_flags(libc::O_NOFOLLOW)
        .open(std::env::temp_dir().join(format!("stoa-test-port-{user}")))?;
    last.lock()?;
    let mut bytes = [0; 2];
    let _ = last.read_at(&mut bytes, 0)?;
    let after = u16::from_le_bytes(bytes).saturating_add(1).max(PORTS.start);
    let is_free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let port = (after..PORTS.end).chain(PORTS).find(is_free);
    let port = port.ok_or_else(|| io::Error::other(format!("no port in {PORTS:?} is free")))?;
    last.write_all_at(&port.to_le_bytes(), 0)?;
    // A child that another thread is starting holds a copy of the descriptor.
    last.unlock()?;
    Ok(port)
}

#[test]
fn free_ports_are_unique() {
    let take = || [(); 50].map(|()| free_port().unwrap_or(0));
    let takers = [(); 4].map(|()| std::thread::spawn(take));
    let ports = takers.into_iter().flat_map(|it| it.join().unwrap());
    assert_eq!(std::collections::BTreeSet::from_iter(ports).len(), 200);
}

impl Process {
    /// Starts `command` with standard output and error appended to `log`.
    pub fn spawn(command: &mut Command, log: &Path) -> io::Result<Process> {
        crate::watchdog::arm();
        let file = File::options().create(true).append(true).open(log)?;
        let child = command
            .stdin(Stdio::null())
            .stdout(file.try_clone()?)
            .stderr(file)
            .spawn()
            .map_err(|e| io::Error::new(e.kind(), format!("{:?}: {e}", command.get_program())))?;
        Ok(Process {
            child,
            log: log.to_owned(),
            ended: None,
        })
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    pub fn log_text(&self) -> String {
        fs::read(&self.log)
            .map(|b| String::from_utf8_lossy(&b).into_owned())
            .unwrap_or_default()
    }

    /// The current log length, to pass as `from` to [`Process::wait_for_line`].
    pub fn log_len(&self) -> u64 {
        fs::metadata(&self.log).map(|m| m.len()).unwrap_or(0)
    }

    /// Waits until `needle` appears in the log after byte offset `from`.
    pub fn wait_for_line(&mut self, needle: &str, from: u64, limit: Duration) -> io::Result<()> {
        let end = Instant::now() + limit;
        loop {
            // Check for exit first, so that the read sees everything logged before it.
            let ended = self.try_wait()?;
            let mut text = Vec::new();
            let mut file = File::open(&self.log)?;
            file.seek(SeekFrom::Start(from))?;
            file.read_to_end(&mut text)?;
            let text = String::from_utf8_lossy(&text);
            if text.contains(needle) {
                return Ok(());
            }
            if let Some(status) = ended {
                let why = format!("ended with {status} before {needle:?}:\n{}", tail(&text));
                return Err(io::Error::other(why));
            }
            if Instant::now() > end {
                let why = format!("no {needle:?} after {limit:?}:\n{}", tail(&text));
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// The exit status, if the process has ended.
    pub fn try_wait(&mut self) -> io::Result<Option<ExitStatus>> {
        if self.ended.is_none() {
            self.ended = self.child.try_wait()?;
        }
        Ok(self.ended)
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// `TimedOut` if it is still running after `limit`.
    pub fn wait_exit(&mut self, limit: Duration) -> io::Result<ExitStatus> {
        let end = Instant::now() + limit;
        loop {
            if let Some(status) = self.try_wait()? {
                return Ok(status);
            }
            if Instant::now() > end {
                let why = format!("still runs after {limit:?}:\n{}", tail(&self.log_text()));
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    /// Sends `signal` to this process alone. After SIGSTOP, it waits until that has stopped.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        if self.ended.is_some() {
            return Err(io::Error::new(
                io::ErrorKind::NotFound,
                "the process has ended",
            ));
        }
        let pid = libc::pid_t::try_from(self.pid()).map_err(io::Error::other)?;
        // SAFETY: kill takes two integers; the pid is our unreaped child, so it is not reused.
        if unsafe { libc::kill(pid, signal) } != 0 {
            return Err(io::Error::last_os_error());
        }
        if signal == libc::SIGSTOP {
            // The threads run on until one of them gets a CPU and takes the signal.
            crate::wait::until(|| self.is_stopped());
        }
        Ok(())
    }

    /// Whether no thread will run more of the program: each has stopped or ended, or will stop as
    /// it leaves the kernel.
    fn is_stopped(&self) -> bool {
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid()));
        threads.into_iter().flatten().flatten().all(|thread| {
            let status = fs::read_to_string(thread.path().join("status"));
            !status.is_ok_and(|it| it.contains("\nState:\tR") || it.contains("\nState:\tS"))
        })
    }

    /// Stops the thread called `name` until the result is dropped. A signal would stop all threads.
    pub fn stop_thread(&self, name: &str) -> io::Result<StoppedThread<'_>> {
        let is_named = |thread: &fs::DirEntry| {
            fs::read_to_string(thread.path().join("comm")).is_ok_and(|it| it.trim_end() == name)
        };
        let threads = fs::read_dir(format!("/proc/{}/task", self.pid()))?;
        let thread = threads.flatten().find(is_named);
        let id = thread.and_then(|it| it.file_name().to_str()?.parse().ok());
        let id = id.ok_or_else(|| io::Error::other(format!("no thread is called {name}")))?;
        trace(id, Trace::Attach)
            .map_err(|why| io::Error::other(format!("stopping a thread needs ptrace: {why}")))?;
        let stopped = StoppedThread(id, PhantomData);
        trace(id, Trace::Stop)?;
        wait_for_thread(id);
        Ok(stopped)
    }

    /// Sends SIGKILL and reaps the process, so its ports and locks are free on return.
    pub fn kill(&mut self) {
        if self.ended.is_none() {
            let _ = self.child.kill();
            self.ended = self.child.wait().ok();
        }
    }

    /// Sends SIGTERM and waits; kills the process after `limit`.
    ///
    /// # Errors
    /// `TimedOut` if it had to be killed.
    pub fn stop(&mut self, limit: Duration) -> io::Result<ExitStatus> {
        let _ = self.signal(libc::SIGTERM);
        let result = self.wait_exit(limit);
        self.kill();
        result
    }

    /// Processor time and memory right now.
    pub fn usage(&self) -> io::Result<Usage> {
        usage_of(&self.pid().to_string())
    }

    /// Sums the scheduler's counters over all threads.
    pub fn activity(&self) -> io::Result<Activity> {
        let mut all = Activity::default();
        for thread in fs::read_dir(format!("/proc/{}/task", self.pid()))? {
            let path = thread?.path();
            // A thread that has just ended counts as nothing.
            let number_after = |file: &str, label: &str| {
                let text = fs::read_to_string(path.join(file)).ok()?;
                let rest = text.lines().find_map(|line| line.strip_prefix(label))?;
                rest.split_whitespace().next()?.parse::<u64>().ok()
            };
            all.cpu_ns += number_after("schedstat", "").unwrap_or(0);
            all.wake_ups += number_after("status", "voluntary_ctxt_switches:").unwrap_or(0);
        }
        Ok(all)
    }
}

impl Drop for Process {
    #[allow(clippy::print_stderr)]
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let status = self.ended.map(|s| (s.code(), s.signal()));
            let state = format!("exit, signal {status:?}");
            eprintln!("{}", end_of_log(&self.log, &state));
        }
    }
}

/// Lets a thread of a [`Process`] run again on drop. Only the thread that stopped it can do that,
/// so this is not `Send`.
pub struct StoppedThread<'a>(libc::pid_t, PhantomData<(&'a Process, *const ())>);

impl Drop for StoppedThread<'_> {
    fn drop(&mut self) {
        if trace(self.0, Trace::Detach).is_err() {
            // The process has ended, and cannot be reaped before its traced thread is.
            wait_for_thread(self.0);
        }
    }
}

#[derive(Clone, Copy)]
enum Trace {
    Attach,
    Stop,
    Detach,
}

fn trace(thread: libc::pid_t, step: Trace) -> io::Result<()> {
    // The C libraries disagree on the type of these.
    let request = match step {
        Trace::Attach => libc::PTRACE_SEIZE,
        Trace::Stop => libc::PTRACE_INTERRUPT,
        Trace::Detach => libc::PTRACE_DETACH,
    };
    // SAFETY: with an address and data of 0, these requests touch no memory.
    match unsafe { libc::ptrace(request, thread, 0_usize, 0_usize) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Waits until a traced thread has stopped or ended.
fn wait_for_thread(thread: libc::pid_t) {
    // SAFETY: the pointer to the status may be null.
    unsafe { libc::waitpid(thread, std::ptr::null_mut(), libc::__WALL) };
}

/// Processor time and memory of the process named `who` (a pid or `self`).
pub fn usage_of(who: &str) -> io::Result<Usage> {
    let stat = Stat::from_file(format!("/proc/{who}/stat")).map_err(io::Error::other)?;
    Ok(Usage {
        cpu_ns: (stat.utime + stat.stime) * (1_000_000_000 / procfs::ticks_per_second()),
        rss_bytes: stat.rss * procfs::page_size(),
        page_faults: stat.minflt + stat.majflt,
    })
}

pub(super) fn status_of(pid: u64) -> io::Result<Status> {
    Status::from_file(format!("/proc/{pid}/status")).map_err(io::Error::other)
}

/// The largest resident set so far of the process `pid`, in bytes.
pub fn peak_of(pid: u32) -> io::Result<u64> {
    let kib = status_of(pid.into())?.vmhwm;
    kib.map(|kib| kib << 10)
        .ok_or_else(|| io::Error::other(format!("/proc/{pid}/status has no VmHWM: it has ended")))
}

/// Resets the high-water mark that [`peak_of`] reports.
pub fn reset_peak(pid: u32) -> io::Result<()> {
    fs::write(format!("/proc/{pid}/clear_refs"), "5")
}

/// The end of a log under a heading, for the output of a failed test.
pub(crate) fn end_of_log(log: &Path, state: &str) -> String {
    let text = fs::read(log).unwrap_or_default();
    let end = tail(&String::from_utf8_lossy(&text));
    format!("---- {} ({state}) ----\n{end}", log.display())
}

/// The last lines of a log, enough to see why a server ended.
fn tail(text: &str) -> String {
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(25)..].join("\n")
}

/// Runs a command to completion.
///
/// # Errors
/// If it cannot start or exits unsuccessfully; the latter includes its stderr.
pub fn done(command: &mut Command) -> io::Result<()> {
    let output = command.output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    match output.status.success() {
        true => Ok(()),
        false => Err(io::Error::other(format!("{command:?}: {}", said.trim()))),
    }
}
