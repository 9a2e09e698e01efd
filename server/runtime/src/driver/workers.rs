//! File I/O threads for an executor without io_uring. They are spawned on demand and exit with the
//! executor.

use std::cell::Cell;
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use crossbeam::channel::{Receiver, Sender, unbounded};
use crossbeam::queue::SegQueue;
use rustix::fs::FallocateFlags;
use rustix::io::{Errno, ReadWriteFlags};

use super::operation::Operation;
use crate::doorbell::Doorbell;
use crate::time_slice;

/// Maximum threads in each of an executor's two pools. More do not make a disk faster.
const THREADS_MAX: usize = 32;

/// Backoff after a failure to spawn a thread.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Ample for threads that only make system calls.
const STACK_BYTES: usize = 128 << 10;

/// A file operation and its driver key.
pub(super) struct Job {
    pub(super) key: usize,
    pub(super) operation: Operation,
}

impl Job {
    fn is_read(&self) -> bool {
        matches!(self.operation, Operation::Read { .. })
    }
}

// SAFETY: by the contract of `Driver::start`, the memory and descriptor stay valid and nothing else
// accesses the memory until the completion is reaped.
unsafe impl Send for Job {}

/// A file operation for a thread outside the pools.
pub(crate) struct BlockingCall(Job);

impl BlockingCall {
    /// # Safety
    /// The memory and descriptor of `operation` must stay valid, and nothing else may access the
    /// memory, until the call has run or is dropped.
    pub(crate) unsafe fn new(operation: Operation) -> Self {
        Self(Job { key: 0, operation })
    }

    pub(crate) fn run(self) -> io::Result<u32> {
        let result = perform(self.0.operation);
        u32::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
    }
}

/// A completed job. `is_read` identifies its pool.
struct Done {
    key: usize,
    result: i32,
    is_read: bool,
}

/// State shared between the workers and their executor.
struct Shared {
    results: SegQueue<Done>,
    bell: Doorbell,
}

/// Threads that share one job queue.
struct Pool {
    jobs: Sender<Job>,
    /// Cloned for each new thread.
    taken: Receiver<Job>,
    threads: Cell<usize>,
    /// Jobs submitted and not yet reaped.
    at_work: Cell<usize>,
    /// When spawning a thread last failed.
    refused: Cell<Option<Instant>>,
}

/// The executor's handle to its workers. Reads have a separate pool so that latency-critical WAL
/// writes never queue behind them.
pub(super) struct Workers {
    reads: Pool,
    others: Pool,
    shared: Arc<Shared>,
}

impl Workers {
    /// # Errors
    /// The process is out of file descriptors.
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            reads: Pool::new(),
            others: Pool::new(),
            shared: Arc::new(Shared {
                results: SegQueue::new(),
                bell: Doorbell::new()?,
            }),
        })
    }

    /// The eventfd signalled when a job completes while the executor is parked.
    pub(super) fn bell(&self) -> &OwnedFd {
        self.shared.bell.fd()
    }

    /// Queues `job` for a worker.
    ///
    /// # Errors
    /// `ECANCELED`, as from io_uring, if the pool has no thread and cannot spawn one right now.
    pub(super) fn run(&self, job: Job) -> Result<(), Errno> {
        self.pool(job.is_read()).run(job, &self.shared)
    }

    fn pool(&self, reads: bool) -> &Pool {
        match reads {
            true => &self.reads,
            false => &self.others,
        }
    }

    pub(super) fn have_results(&self) -> bool {
        !self.shared.results.is_empty()
    }

    /// Pops a completion: the job's key and its result.
    pub(super) fn result(&self) -> Option<(usize, i32)> {
        let done = self.shared.results.pop()?;
        let at_work = &self.pool(done.is_read).at_work;
        at_work.set(at_work.get() - 1);
        Some((done.key, done.result))
    }

    /// Arms the doorbell before parking. Returns true if a completion is already available.
    pub(super) fn prepare_park(&self) -> bool {
        self.shared.bell.prepare_park();
        self.have_results()
    }

    pub(super) fn finish_park(&self) {
        self.shared.bell.finish_park();
    }
}

impl Pool {
    fn new() -> Self {
        let (jobs, taken) = unbounded();
        Self {
            jobs,
            taken,
            threads: Cell::new(0),
            at_work: Cell::new(0),
            refused: Cell::new(None),
        }
    }

    fn run(&self, job: Job, shared: &Arc<Shared>) -> Result<(), Errno> {
        let (threads, at_work) = (self.threads.get(), self.at_work.get() + 1);
        let may_try = || {
            self.refused
                .get()
                .is_none_or(|at| at.elapsed() > RETRY_DELAY)
        };
        if threads < at_work.min(THREADS_MAX) && may_try() {
            match self.start_thread(shared.clone()) {
                Ok(()) => self.threads.set(threads + 1),
                // The existing threads will get to the job.
                Err(_) => self.refused.set(Some(Instant::now())),
            }
        }
        if self.threads.get() == 0 {
            return Err(Errno::CANCELED);
        }
        self.at_work.set(at_work);
        // Cannot fail: `self` holds a receiver.
        let _ = self.jobs.send(job);
        Ok(())
    }

    fn start_thread(&self, shared: Arc<Shared>) -> io::Result<()> {
        let jobs = self.taken.clone();
        thread::Builder::new()
            .name("stoa-disk".to_string())
            .stack_size(STACK_BYTES)
            .spawn(move || {
                // Use short time slices like the executor that waits for us. Failure only costs
                // latency.
                let _ = time_slice::ask();
                for job in jobs {
                    shared.results.push(Done {
                        key: job.key,
                        result: perform(job.operation),
                        is_read: job.is_read(),
                    });
                    if shared.bell.claim_wakeup() {
                        shared.bell.ring();
                    }
                }
            })?;
        Ok(())
    }
}

/// Runs `operation` synchronously. Like io_uring, returns a byte count or a negated errno.
fn perform(operation: Operation) -> i32 {
    // SAFETY: see the `Send` impl of `Job`.
    let result = unsafe { call(operation) };
    match result {
        Ok(n) => n as i32,
        Err(errno) => -errno.raw_os_error(),
    }
}

/// # Safety
/// The memory and descriptor of `operation` must be valid, and nothing else may access the memory.
unsafe fn call(operation: Operation) -> Result<usize, Errno> {
    // SAFETY: the caller guarantees that the descriptor is open.
    let open = |fd| unsafe { BorrowedFd::borrow_raw(fd) };
    match operation {
        Operation::Read {
            fd,
            into,
            len,
            offset,
        } => {
            // SAFETY: the caller guarantees exclusive access to `len` bytes at `into`.
            let room = unsafe {
                std::slice::from_raw_parts_mut(into.cast::<MaybeUninit<u8>>(), len as usize)
            };
            rustix::io::pread(open(fd), room, offset).map(|(read, _)| read.len())
        }
        Operation::Write {
            fd,
            from,
            len,
            offset,
            flags,
        } => {
            // SAFETY: the caller guarantees that `len` bytes at `from` are readable.
            let bytes = unsafe { std::slice::from_raw_parts(from, len as usize) };
            match flags {
                0 => rustix::io::pwrite(open(fd), bytes, offset),
                // The only flag that callers pass.
                libc::RWF_DSYNC => write_durably(open(fd), bytes, offset),
                _ => Err(Errno::INVAL),
            }
        }
        Operation::WritePieces {
            fd,
            pieces,
            count,
            offset,
        } => {
            // SAFETY: the caller guarantees that the list and its pieces are readable.
            let pieces = unsafe { std::slice::from_raw_parts(pieces, count as usize) };
            rustix::io::pwritev(open(fd), pieces, offset)
        }
        Operation::Allocate { fd, offset, len } => {
            rustix::fs::fallocate(open(fd), FallocateFlags::empty(), offset, len).map(|()| 0)
        }
        Operation::SyncData { fd } => rustix::fs::fdatasync(open(fd)).map(|()| 0),
        Operation::Poll { .. } | Operation::ReadEvent { .. } => {
            unreachable!("epoll handles these operations")
        }
    }
}

fn write_durably(fd: BorrowedFd<'_>, bytes: &[u8], offset: u64) -> Result<usize, Errno> {
    let pieces = [io::IoSlice::new(bytes)];
    match rustix::io::pwritev2(fd, &pieces, offset, ReadWriteFlags::DSYNC) {
        // Some sandboxes, such as gVisor, do not support `pwritev2` flags on their files.
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => {
            let written = rustix::io::pwrite(fd, bytes, offset)?;
            rustix::fs::fdatasync(fd).map(|()| written)
        }
        written => written,
    }
}
