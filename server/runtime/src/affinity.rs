//! Sets the CPU mask of background threads. A new thread inherits the mask of its creator, which
//! may be an executor that is pinned to one CPU.

use rustix::process::getpid;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Lets the calling thread run on all CPUs of the process, which are those of its main thread.
pub fn unpin() {
    if let Ok(all) = sched_getaffinity(Some(getpid())) {
        // On failure the thread only has fewer CPUs.
        let _ = sched_setaffinity(None, &all);
    }
}

/// Moves the calling thread to the process's CPU number `n`, counting from the last, and unpins it.
/// This spreads a pool over isolated CPUs, between which the scheduler moves no thread.
pub(crate) fn start_on(n: usize) {
    let all = sched_getaffinity(Some(getpid())).unwrap_or_default();
    let mut cpus = (0..CpuSet::MAX_CPU).rev().filter(|cpu| all.is_set(*cpu));
    if let Some(cpu) = cpus.nth(n) {
        let mut only = CpuSet::new();
        only.set(cpu);
        let _ = sched_setaffinity(None, &only);
    }
    unpin();
}

/// Runs `ask` with the CPU mask of the process, then restores that of the calling thread.
pub(crate) fn unpinned<T>(ask: impl FnOnce() -> T) -> T {
    let Ok(own) = sched_getaffinity(None) else {
        return ask();
    };
    unpin();
    let answer = ask();
    let _ = sched_setaffinity(None, &own);
    answer
}
