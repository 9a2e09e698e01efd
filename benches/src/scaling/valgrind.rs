//! Runs a server under one of valgrind's tools.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

use crate::Failure;

/// Runs the `stoa` beside it. Valgrind does not follow io_uring's shared memory, would count each
/// byte of a `rep movsb`, and makes requests slow enough to be logged or to cause an election.
const SCRIPT: &str = r#"#!/bin/sh
here=$(dirname "$0")
rep=glibc.cpu.x86_rep
export GLIBC_TUNABLES=${rep}_movsb_threshold=0x40000000:${rep}_stosb_threshold=0x40000000
export LD_PRELOAD="$here/clock.so"
exec valgrind --quiet --fair-sched=yes --vgdb-prefix="$here/vgdb" TOOL_FLAGS "$here/stoa" \
    --runtime=epoll --heartbeat-interval=1000 --election-timeout=8000 \
    --warning-apply-duration=1h --warning-unary-request-duration=1h "$@"
"#;

/// Slows the scheduler's clock about as much as valgrind slows the server. A time slice would
/// otherwise hold a single request, and nothing would be batched.
const CLOCK: &str = "#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *now) {
    int failed = syscall(SYS_clock_gettime, clock, now);
    if (clock == CLOCK_MONOTONIC_RAW) {
        unsigned long ns = (now->tv_sec * 1000000000ul + now->tv_nsec) / 64;
        *now = (struct timespec){ns / 1000000000, ns % 1000000000};
    }
    return failed;
}
";

pub struct Valgrind(TempDir);

impl Valgrind {
    pub fn check_installed() -> Result<(), Failure> {
        let found = Command::new("valgrind").arg("--version").output();
        let missing = |error| format!("counting needs valgrind ({error}); or give --only timed");
        Ok(found.map(drop).map_err(missing)?)
    }

    /// In `flags`, `$here` stands for [`Valgrind::dir`].
    pub fn of(stoa: &Path, flags: &[&str]) -> Result<Self, Failure> {
        check_dynamic(stoa)?;
        let this = Self(tempfile::tempdir_in(testkit::target::disk_dir())?);
        symlink(stoa, this.dir().join("stoa"))?;
        let script = SCRIPT.replace("TOOL_FLAGS", &flags.join(" "));
        fs::write(this.program(), script)?;
        fs::set_permissions(this.program(), fs::Permissions::from_mode(0o755))?;
        this.build_clock()?;
        Ok(this)
    }

    fn build_clock(&self) -> Result<(), Failure> {
        fs::write(self.dir().join("clock.c"), CLOCK)?;
        let flags = "-O2 -Wall -Wextra -Werror -shared -fPIC -o clock.so clock.c".split(' ');
        match Command::new("cc")
            .args(flags)
            .current_dir(self.dir())
            .status()
        {
            Ok(status) if status.success() => Ok(()),
            failed => Err(format!("counting needs a C compiler, `cc` ({failed:?})").into()),
        }
    }

    /// Takes the server's flags, and becomes the server under valgrind.
    pub fn program(&self) -> PathBuf {
        self.dir().join("run")
    }

    /// Sends `command` to the tool in process `pid`, and returns its answer.
    pub fn monitor(&self, pid: u32, command: &str) -> Result<String, Failure> {
        // A killed server leaves its pipes behind, so they are in the temporary directory.
        let pipes = format!("--vgdb-prefix={}/vgdb", self.dir().display());
        let mut vgdb = Command::new("vgdb");
        let output = vgdb
            .args([&pipes, &format!("--pid={pid}"), command])
            .output()?;
        let said = String::from_utf8_lossy(&output.stderr);
        // vgdb also exits with 0 if a command got no answer, and only complains of a "packet". A
        // lost `zero` would raise the counts unnoticed.
        match output.status.success() && !said.contains("packet") {
            true => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
            false => Err(format!("vgdb {command}: {said}").into()),
        }
    }

    /// A temporary directory for the tool's output.
    pub fn dir(&self) -> &Path {
        self.0.path()
    }
}

/// A static program ignores preloaded libraries, and its counts would be too high.
fn check_dynamic(stoa: &Path) -> Result<(), Failure> {
    let headers = Command::new("readelf").arg("-l").arg(stoa).output();
    let headers = headers.map_err(|error| format!("counting needs readelf ({error})"))?;
    match String::from_utf8_lossy(&headers.stdout).contains("INTERP") {
        true => Ok(()),
        false => {
            let path = stoa.display();
            Err(format!("counting needs a dynamically linked stoa, and {path} is not one").into())
        }
    }
}
