//! Stoa's thread-per-core runtime for Linux: executors on glommio, io_uring or epoll, direct
//! I/O, cross-core mailboxes, sockets and timers. The server and the load generator's WAL benchmark
//! run on it.
//!
//! The engine accesses it through `Env` (clock, tasks, disk, mail), which [`NodeEnv`] implements.
//! Network code accesses it through [`seam`] (listeners, time, tasks). Tests substitute both, and
//! the simulator substitutes `Env`. Only node startup uses executors and mailboxes directly.

pub mod affinity;
pub mod background;
pub mod buffer;
pub mod clock;
pub mod descriptors;
pub mod disk;
mod doorbell;
mod driver;
mod errno;
pub mod executor;
mod helper;
pub mod listen;
pub mod local;
pub mod mailbox;
mod on_glommio;
pub mod seam;
mod task;
pub mod tcp;
mod time_slice;
pub mod timer;
mod timer_queue;
pub mod watchdog;

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use engine::env::Env;

/// The engine's production environment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeEnv;

impl Env for NodeEnv {
    type Disk = disk::DirectDisk;

    fn spawn(task: impl Future<Output = ()> + 'static) {
        drop(task::spawn(task));
    }

    fn sleep(duration: Duration) -> impl Future<Output = ()> + 'static {
        timer::Sleep::new(duration)
    }

    fn now_ns() -> u64 {
        static START: LazyLock<Instant> = LazyLock::new(Instant::now);
        START.elapsed().as_nanos() as u64
    }
}

#[cfg(test)]
#[test]
fn executor_passes_openraft_runtime_suite() {
    engine::env::raft_runtime::check::<NodeEnv>(|future| {
        let executor = local::Executor::new(Duration::ZERO).expect("an executor");
        executor.block_on(future);
    });
}

#[cfg(test)]
#[test]
#[ignore = "tests/run system"]
fn glommio_passes_openraft_runtime_suite() {
    engine::env::raft_runtime::check::<NodeEnv>(|future| {
        let executor = on_glommio::Executor::new(None, Duration::ZERO).expect("an executor");
        executor.block_on(future);
    });
}
