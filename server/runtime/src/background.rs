//! Threads for background work that must not starve the executors of CPU.

use std::io;
use std::num::NonZero;
use std::thread;
use std::time::Duration;

use crate::affinity;

/// Runs `work` on one thread per available CPU, or on fewer if the thread limit is reached.
///
/// # Errors
/// No thread could be spawned.
pub fn start_for_each_cpu(work: impl Fn() + Clone + Send + 'static) -> io::Result<()> {
    let threads = affinity::unpinned(thread::available_parallelism).map_or(1, NonZero::get);
    let start_nth = |n| {
        let work = work.clone();
        start(move || {
            affinity::start_on(n);
            work();
        })
    };
    start_nth(0)?;
    for n in 1..threads {
        let _ = start_nth(n);
    }
    Ok(())
}

/// Spawns a detached thread. Use this on an executor instead of [`thread::spawn`], whose panic at
/// the thread limit would end the process, and whose thread would have the executor's name and
/// share its CPU.
///
/// # Errors
/// The thread could not be spawned.
pub fn start(work: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let unpinned = || {
        affinity::unpin();
        work();
    };
    let builder = thread::Builder::new().name("stoa-background".to_owned());
    builder.spawn(unpinned).map(drop)
}

/// Names the usual cause of a failure to spawn a thread.
pub fn spawn_error(error: io::Error) -> io::Error {
    let what = "cannot start a thread (check ulimit -u or the container's process limit)";
    io::Error::new(error.kind(), format!("{what}: {error}"))
}

/// Lowers the calling thread's priority without starving it. It still gets about 10% of a CPU
/// shared with a busy normal-priority thread.
///
/// # Errors
/// The kernel denies the change. The priority is then unchanged.
pub fn lower_priority() -> io::Result<()> {
    // On Linux, this changes only the calling thread. The step is relative, so that it also lowers
    // a process that was started with `nice`.
    rustix::process::nice(10)?;
    Ok(())
}

/// CPU time that the calling thread has used.
pub fn cpu_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call writes only to `time`, and this clock exists for every thread.
    unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_does_not_pass_for_the_one_that_started_it() {
        let (tell, told) = std::sync::mpsc::channel();
        let work = move || drop(tell.send(std::fs::read_to_string("/proc/thread-self/comm")));
        start(work).expect("a thread");
        let name = told.recv().expect("it ran").expect("it has a name");
        assert_eq!(name, "stoa-background\n");
    }

    #[test]
    fn priority_falls_by_ten_from_wherever_it_was() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let lowered = std::thread::spawn(move || {
            let before = rustix::process::nice(3).unwrap();
            lower_priority().unwrap();
            (before, nice())
        });
        let (before, after) = lowered.join().unwrap();
        assert_eq!(after, (before + 10).min(19));
    }
}
