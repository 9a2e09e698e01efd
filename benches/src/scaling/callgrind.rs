//! Counts the instructions and allocations of each executor with valgrind's callgrind, which needs
//! neither hardware counters nor a CPU for each thread. It does not see the kernel.

use std::fs;
use std::path::{Path, PathBuf};

use super::profile::Profile;
use super::valgrind::Valgrind;
use crate::Failure;

const FLAGS: [&str; 4] = [
    "--tool=callgrind",
    "--separate-threads=yes",
    "--instr-atstart=no",
    r#"--callgrind-out-file="$here/counts""#,
];

pub struct Callgrind(Valgrind);

impl Callgrind {
    pub fn of(stoa: &Path) -> Result<Self, Failure> {
        Valgrind::of(stoa, &FLAGS).map(Self)
    }

    pub fn program(&self) -> PathBuf {
        self.0.program()
    }

    /// Turns counting on or off. A server runs much slower while it is on.
    pub fn instrument(&self, pids: &[u32], is_on: bool) -> Result<(), Failure> {
        let command = format!("instrumentation {}", if is_on { "on" } else { "off" });
        pids.iter()
            .try_for_each(|it| self.0.monitor(*it, &command).map(drop))
    }

    /// Runs `work`, and returns its result and its profiles, by process and core.
    pub fn count<T>(
        &self,
        (pids, cores): (&[u32], u16),
        work: impl FnOnce() -> T,
    ) -> Result<(T, Vec<Vec<Profile>>), Failure> {
        for pid in pids {
            self.0.monitor(*pid, "zero")?;
        }
        let result = work();
        let counts = pids.iter().map(|pid| self.dump(*pid, cores));
        Ok((result, counts.collect::<Result<_, _>>()?))
    }

    fn dump(&self, pid: u32, cores: u16) -> Result<Vec<Profile>, Failure> {
        self.0.monitor(pid, "dump")?;
        let threads = threads(&self.0, pid)?;
        let mut counts = vec![None; usize::from(cores)];
        for entry in fs::read_dir(self.0.dir())? {
            let path = entry?.path();
            // A dump is named `counts.PART-THREAD`.
            let thread = path.extension().and_then(|it| it.to_str()?.split_once('-'));
            let Some(thread) = thread.and_then(|(_, it)| it.parse::<u32>().ok()) else {
                continue;
            };
            if let Some((_, core)) = threads.iter().find(|(of, _)| *of == thread) {
                let profile = Profile::parse(fs::read_to_string(&path)?);
                counts[*core] = Some(profile.ok_or("callgrind's dump has no totals")?);
            }
            fs::remove_file(path)?;
        }
        let counts: Option<Vec<Profile>> = counts.into_iter().collect();
        let missing = || format!("callgrind left no dump for one of the executors {threads:?}");
        Ok(counts.ok_or_else(missing)?)
    }
}

/// Valgrind's number for each executor thread, with its core.
fn threads(valgrind: &Valgrind, pid: u32) -> Result<Vec<(u32, usize)>, Failure> {
    // Such as `Thread 5: status = VgTs_WaitSys syscall 232 (lwpid 4711)`.
    let executor = |line: &str| {
        let (thread, rest) = line.strip_prefix("Thread ")?.split_once(':')?;
        let id = rest.split_once("(lwpid ")?.1.split(')').next()?;
        let name = fs::read_to_string(format!("/proc/{pid}/task/{id}/comm")).ok()?;
        let core = name.trim().strip_prefix("stoa-core-")?;
        Some((thread.parse().ok()?, core.parse().ok()?))
    };
    let report = valgrind.monitor(pid, "v.info scheduler")?;
    Ok(report.lines().filter_map(executor).collect())
}
