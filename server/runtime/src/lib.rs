//! Stoa's thread-per-core runtime for Linux: executors on glommio, io_uring or epoll, direct
//! I/O, cross-core mailboxes, sockets and timers. The server and the load generator's WAL benchmark
//! run on it.
//!
//! The engine accesses it through [`engine::env`] (clock, tasks, disk, mail), and network code
//! through [`seam`] (listeners, time, tasks). Tests and the simulator substitute both. Only node
//! startup uses executors and mailboxes directly.

pub mod affinity;
pub mod background;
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
mod monotonic;
mod on_glommio;
mod run_queues;
pub mod seam;
pub mod sentinel;
mod task;
pub mod tcp;
mod time_slice;
pub mod timer;
mod timer_queue;
pub mod watchdog;

use engine::env::task::Executor;

pub use task::with_scheduler;

/// What the engine calls on the threads of this crate's executors.
static FOR_ENGINE: Executor = Executor {
    spawn: |activity, task| drop(task::spawn_boxed(activity, task)),
    sleep: |duration| Box::pin(timer::Sleep::new(duration)),
    now_ns: monotonic::now_ns,
};

#[cfg(test)]
#[test]
fn executor_passes_openraft_runtime_suite() {
    engine::env::raft_runtime::check(|future| {
        let executor = local::Executor::new(std::time::Duration::ZERO).expect("an executor");
        executor.block_on(future);
    });
}

#[cfg(test)]
#[test]
#[ignore = "tests/run system"]
fn glommio_passes_openraft_runtime_suite() {
    engine::env::raft_runtime::check(|future| {
        let executor =
            on_glommio::Executor::new(None, std::time::Duration::ZERO).expect("an executor");
        executor.block_on(future);
    });
}
