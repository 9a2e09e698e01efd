//! Sums the scheduler's counters over the threads of some processes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use procfs::FromRead as _;

/// A thread's counters vanish with it. io_uring's workers idle for longer than this before they
/// exit, so reading this often misses none of their work.
pub const READ_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default)]
pub struct Scheduled {
    pub cpu_ns: u64,
    /// The times that a thread got a CPU, also after it was preempted.
    pub wake_ups: u64,
}

pub struct Schedstat {
    pids: Vec<u32>,
    /// The last reading of each thread.
    threads: BTreeMap<PathBuf, Scheduled>,
    total: Scheduled,
}

impl Schedstat {
    pub fn start(pids: Vec<u32>) -> io::Result<Self> {
        let mut this = Self {
            pids,
            threads: BTreeMap::new(),
            total: Scheduled::default(),
        };
        this.read()?;
        this.total = Scheduled::default();
        Ok(this)
    }

    /// Adds what each thread has done since the last reading.
    pub fn read(&mut self) -> io::Result<()> {
        for pid in &self.pids {
            for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
                let thread = thread?.path();
                let Some(now) = of_thread(&thread) else {
                    continue;
                };
                let last = self.threads.insert(thread, now).unwrap_or_default();
                self.total.cpu_ns += now.cpu_ns.saturating_sub(last.cpu_ns);
                self.total.wake_ups += now.wake_ups.saturating_sub(last.wake_ups);
            }
        }
        Ok(())
    }

    /// From the start to the last reading.
    pub fn total(&self) -> Scheduled {
        self.total
    }
}

/// `None` if the thread has just exited.
fn of_thread(dir: &Path) -> Option<Scheduled> {
    let counts = procfs::process::Schedstat::from_file(dir.join("schedstat")).ok()?;
    Some(Scheduled {
        cpu_ns: counts.sum_exec_runtime,
        wake_ups: counts.pcount,
    })
}
