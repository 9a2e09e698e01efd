//! Counts the instructions of each executor with valgrind's callgrind, which needs neither hardware
//! counters nor a CPU for each thread. It does not see the kernel.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::Failure;

/// Runs the `stoa` beside it. Callgrind does not follow io_uring's shared memory, would count each
/// byte of a `rep movsb`, and makes requests slow enough to be logged or to cause an election.
const SCRIPT: &str = r#"#!/bin/sh
here=$(dirname "$0")
rep=glibc.cpu.x86_rep
export GLIBC_TUNABLES=${rep}_movsb_threshold=0x40000000:${rep}_stosb_threshold=0x40000000
exec valgrind --quiet --tool=callgrind --fair-sched=yes --separate-threads=yes --instr-atstart=no \
    --callgrind-out-file="$here/counts" "$here/stoa" --runtime=epoll \
    --heartbeat-interval=1000 --election-timeout=8000 \
    --warning-apply-duration=1h --warning-unary-request-duration=1h "$@"
"#;

pub struct Callgrind(TempDir);

impl Callgrind {
    pub fn check_installed() -> Result<(), Failure> {
        let found = Command::new("valgrind").arg("--version").output();
        let missing = |error| format!("counting needs valgrind ({error}); or give --only timed");
        Ok(found.map(drop).map_err(missing)?)
    }

    pub fn of(stoa: &Path) -> Result<Self, Failure> {
        let this = Self(tempfile::tempdir_in(testkit::target::disk_dir())?);
        symlink(stoa, this.0.path().join("stoa"))?;
        fs::write(this.program(), SCRIPT)?;
        fs::set_permissions(this.program(), fs::Permissions::from_mode(0o755))?;
        Ok(this)
    }

    /// Takes the server's flags, and becomes the server under callgrind.
    pub fn program(&self) -> PathBuf {
        self.0.path().join("run")
    }

    /// Turns counting on or off. A server runs much slower while it is on.
    pub fn instrument(&self, pids: &[u32], is_on: bool) -> Result<(), Failure> {
        let command = format!("instrumentation {}", if is_on { "on" } else { "off" });
        pids.iter()
            .try_for_each(|it| monitor(*it, &command).map(drop))
    }

    /// Runs `work`, and returns its result and the instructions meanwhile, by process and core.
    pub fn count<T>(
        &self,
        (pids, cores): (&[u32], u16),
        work: impl FnOnce() -> T,
    ) -> Result<(T, Vec<Vec<u64>>), Failure> {
        for pid in pids {
            monitor(*pid, "zero")?;
        }
        let result = work();
        let counts = pids.iter().map(|pid| self.dump(*pid, cores));
        Ok((result, counts.collect::<Result<_, _>>()?))
    }

    fn dump(&self, pid: u32, cores: u16) -> Result<Vec<u64>, Failure> {
        monitor(pid, "dump")?;
        let threads = threads(pid)?;
        let mut counts = vec![None; usize::from(cores)];
        for entry in fs::read_dir(self.0.path())? {
            let path = entry?.path();
            // A dump is named `counts.PART-THREAD`.
            let thread = path.extension().and_then(|it| it.to_str()?.split_once('-'));
            let Some(thread) = thread.and_then(|(_, it)| it.parse::<u32>().ok()) else {
                continue;
            };
            if let Some((_, core)) = threads.iter().find(|(of, _)| *of == thread) {
                let text = fs::read_to_string(&path)?;
                let total = text.lines().find_map(|it| it.strip_prefix("totals: "));
                counts[*core] = total.and_then(|it| it.parse().ok());
            }
            fs::remove_file(path)?;
        }
        let counts: Option<Vec<u64>> = counts.into_iter().collect();
        Ok(counts.ok_or("callgrind reported no count for a core")?)
    }
}

/// Valgrind's number for each executor thread, with its core.
fn threads(pid: u32) -> Result<Vec<(u32, usize)>, Failure> {
    // Such as `Thread 5: status = VgTs_WaitSys syscall 232 (lwpid 4711)`.
    let executor = |line: &str| {
        let (thread, rest) = line.strip_prefix("Thread ")?.split_once(':')?;
        let id = rest.split_once("(lwpid ")?.1.split(')').next()?;
        let name = fs::read_to_string(format!("/proc/{pid}/task/{id}/comm")).ok()?;
        let core = name.trim().strip_prefix("stoa-core-")?;
        Some((thread.parse().ok()?, core.parse().ok()?))
    };
    let report = monitor(pid, "v.info scheduler")?;
    Ok(report.lines().filter_map(executor).collect())
}

fn monitor(pid: u32, command: &str) -> Result<String, Failure> {
    let mut vgdb = Command::new("vgdb");
    let output = vgdb.arg(format!("--pid={pid}")).arg(command).output()?;
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        false => Err(format!(
            "vgdb {command}: {}",
            String::from_utf8_lossy(&output.stderr)
        )
        .into()),
    }
}
