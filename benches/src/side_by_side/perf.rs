//! Counts the system calls of running processes with `perf stat`.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};

const EVENT: &str = "raw_syscalls:sys_enter";

pub struct Perf(Child);

impl Perf {
    /// Attaches to all present and future threads of `pids`, but does not count yet.
    pub fn attach(pids: &[u32]) -> io::Result<Self> {
        let pids = Vec::from_iter(pids.iter().map(u32::to_string)).join(",");
        let child = Command::new("perf")
            .args(["stat", "--event", EVENT, "--pid", &pids])
            .args(["--field-separator=,", "--delay=-1", "--control=fd:0,1"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut perf = Self(child.map_err(|e| unavailable(&e.to_string()))?);
        match perf.command("disable") {
            Ok(()) => Ok(perf),
            Err(_) => Err(unavailable(&perf.report()?)),
        }
    }

    pub fn start(&mut self) -> io::Result<()> {
        self.command("enable")
    }

    /// Returns the system calls since the start.
    pub fn finish(mut self) -> io::Result<u64> {
        self.command("disable")?;
        kill_process(Pid::from_child(&self.0), Signal::INT)?;
        let report = self.report()?;
        let line = report.lines().find(|line| line.contains(EVENT));
        let count = line.and_then(|line| line.split(',').next()?.parse().ok());
        count.ok_or_else(|| unavailable(&report))
    }

    /// Returns once perf has acknowledged `command`.
    fn command(&mut self, command: &str) -> io::Result<()> {
        let stdin = self.0.stdin.as_mut().expect("it is piped");
        stdin.write_all(format!("{command}\n").as_bytes())?;
        let stdout = self.0.stdout.as_mut().expect("it is piped");
        match BufReader::new(stdout).skip_until(b'\n')? {
            0 => Err(unavailable("perf has exited")),
            _ => Ok(()),
        }
    }

    /// All that perf prints until it exits.
    fn report(&mut self) -> io::Result<String> {
        let mut text = String::new();
        let stderr = self.0.stderr.as_mut().expect("it is piped");
        stderr.read_to_string(&mut text)?;
        Ok(text)
    }
}

impl Drop for Perf {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn unavailable(why: &str) -> io::Error {
    io::Error::other(format!(
        "--system-calls needs perf, root and the tracepoint {EVENT}: {why}"
    ))
}
