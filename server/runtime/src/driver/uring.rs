//! The io_uring backend. One system call submits all operations queued during an executor turn and
//! fetches all completions.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::Duration;

use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{EnterFlags, IoUring, Probe, cqueue, opcode};

use super::operation::Operation;

/// Submission queue size.
const ENTRIES: u32 = 256;

/// Completion queue size. The kernel buffers any overflow.
const COMPLETIONS: u32 = 4096;

/// The user data of wake-ups sent by other executors.
const MESSAGE: u64 = u64::MAX;

/// The user data of completions that are ignored.
const IGNORED: u64 = u64::MAX - 1;

/// The user data of a wake-up that could not be sent.
const LOST_MESSAGE: u64 = u64::MAX - 2;

/// A ring, usable only by the thread that created it.
pub(super) struct Uring {
    ring: RefCell<IoUring>,
    /// Completions that `push` took off the ring to make room, oldest first.
    set_aside: RefCell<VecDeque<cqueue::Entry>>,
    /// Whether the kernel supports waking other rings with `MSG_RING`.
    messages: bool,
    pub(super) has_lost_message: Cell<bool>,
    /// The keys of the operations on files that have not completed.
    on_disk: RefCell<Vec<usize>>,
}

impl Uring {
    /// # Errors
    /// The kernel is too old, or fails to create or enter a ring.
    pub(super) fn new() -> io::Result<Self> {
        let ring = build()?;
        if !ring.params().is_feature_ext_arg() {
            // Kernels before 5.11 cannot wait with a timeout.
            return Err(io::Error::from_raw_os_error(libc::ENOSYS));
        }
        // A sandbox may allow `io_uring_setup` but forbid `io_uring_enter`, so try it.
        //
        // SAFETY: the call submits nothing and passes no signal mask.
        unsafe { ring.submitter().enter::<libc::sigset_t>(0, 0, 0, None) }?;
        let mut probe = Probe::new();
        let messages = ring.submitter().register_probe(&mut probe).is_ok()
            && probe.is_supported(opcode::MsgRingData::CODE)
            && ring.params().is_feature_skip_cqe_on_success();
        Ok(Self {
            ring: RefCell::new(ring),
            set_aside: RefCell::default(),
            messages,
            has_lost_message: Cell::new(false),
            on_disk: RefCell::default(),
        })
    }

    /// The target descriptor for `MSG_RING`, or `None` if unsupported.
    pub(super) fn address(&self) -> Option<RawFd> {
        self.messages.then(|| self.ring.borrow().as_raw_fd())
    }

    pub(super) fn start(&self, operation: Operation, key: usize) {
        if !matches!(
            operation,
            Operation::Poll { .. } | Operation::ReadEvent { .. }
        ) {
            self.on_disk.borrow_mut().push(key);
        }
        self.push(entry(operation).user_data(key as u64));
    }

    pub(super) fn cancel(&self, key: usize) {
        let entry = opcode::AsyncCancel::new(key as u64).build();
        self.push(entry.user_data(IGNORED));
    }

    /// Queues a wake-up for the ring at `address`, sent with the next submission.
    pub(super) fn message(&self, address: RawFd) {
        let entry = opcode::MsgRingData::new(Fd(address), 0, MESSAGE, None).build();
        self.push(entry.flags(Flags::SKIP_SUCCESS).user_data(LOST_MESSAGE));
    }

    fn push(&self, entry: Entry) {
        loop {
            // SAFETY: the contract of `Driver::start` keeps the entry's memory valid. Entries from
            // `message` and `cancel` contain no pointers.
            if unsafe { self.ring.borrow_mut().submission().push(&entry) }.is_ok() {
                return;
            }
            self.enter(0, None);
            let mut ring = self.ring.borrow_mut();
            if ring.submission().is_full() {
                // Old kernels submit nothing (`EBUSY`) while the completion queue overflows, and
                // the executor cannot reap until this returns.
                self.set_aside.borrow_mut().extend(ring.completion());
            }
        }
    }

    pub(super) fn has_work(&self) -> bool {
        let mut ring = self.ring.borrow_mut();
        let submission = ring.submission();
        !submission.is_empty() || submission.taskrun() || submission.cq_overflow()
    }

    pub(super) fn has_results(&self) -> bool {
        !self.ring.borrow_mut().completion().is_empty() || !self.set_aside.borrow().is_empty()
    }

    /// Submits queued entries and waits up to `timeout` for `want` completions.
    pub(super) fn enter(&self, want: usize, timeout: Option<Duration>) {
        let ring = self.ring.borrow();
        let submitter = ring.submitter();
        let result = match timeout {
            // The kernel does not know of these completions and would wait for more.
            _ if !self.set_aside.borrow().is_empty() => submitter.submit(),
            None if want == 0 => submitter.submit(),
            _ => {
                let timespec = timeout.map(Timespec::from);
                let args = timespec
                    .iter()
                    .fold(SubmitArgs::new(), SubmitArgs::timespec);
                // The kernel counts any wait on a ring as one for the disk. An idle member would
                // show full I/O pressure, since its sockets are always polled.
                let mut flags = EnterFlags::empty();
                if ring.params().is_feature_no_iowait() && self.on_disk.borrow().is_empty() {
                    flags = EnterFlags::NO_IOWAIT;
                }
                submitter.submit_with_args_and_flags(want, &args, flags)
            }
        };
        let Err(error) = result else { return };
        match error.raw_os_error() {
            // A timeout, a signal, or a full completion queue, which the next reap drains.
            Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => {}
            _ => panic!("io_uring_enter failed: {error}"),
        }
    }

    /// Pops a completion: the operation's key and its result or negated errno.
    pub(super) fn result(&self) -> Option<(usize, i32)> {
        loop {
            let older = self.set_aside.borrow_mut().pop_front();
            let completion = older.or_else(|| self.ring.borrow_mut().completion().next())?;
            match completion.user_data() {
                MESSAGE | IGNORED => {}
                LOST_MESSAGE => self.has_lost_message.set(true),
                key => {
                    let key = key as usize;
                    self.on_disk.borrow_mut().retain(|other| *other != key);
                    return Some((key, completion.result()));
                }
            }
        }
    }
}

fn entry(operation: Operation) -> Entry {
    match operation {
        Operation::Read {
            fd,
            into,
            len,
            offset,
        } => opcode::Read::new(Fd(fd), into, len).offset(offset).build(),
        Operation::Write {
            fd,
            from,
            len,
            offset,
            flags,
        } => opcode::Write::new(Fd(fd), from, len)
            .offset(offset)
            .rw_flags(flags)
            .build(),
        Operation::WritePieces {
            fd,
            pieces,
            count,
            offset,
        } => opcode::Writev::new(Fd(fd), pieces.cast(), count)
            .offset(offset)
            .build(),
        Operation::Allocate { fd, offset, len } => {
            opcode::Fallocate::new(Fd(fd), len).offset(offset).build()
        }
        Operation::SyncData { fd } => opcode::Fsync::new(Fd(fd))
            .flags(FsyncFlags::DATASYNC)
            .build(),
        Operation::Poll { fd, events } => {
            opcode::PollAdd::new(Fd(fd), events as u16 as u32).build()
        }
        Operation::ReadEvent { fd, into } => opcode::Read::new(Fd(fd), into.cast(), 8).build(),
    }
}

/// Creates a ring with the best flags the kernel supports: `DEFER_TASKRUN` (6.1), which defers
/// completion work until requested, else `COOP_TASKRUN` (5.19), which avoids interrupting the
/// thread, else neither.
fn build() -> io::Result<IoUring> {
    let builder = || {
        let mut builder = IoUring::builder();
        builder.setup_cqsize(COMPLETIONS).setup_clamp();
        builder
    };
    let mut best = builder();
    best.setup_single_issuer()
        .setup_defer_taskrun()
        .setup_taskrun_flag()
        .setup_submit_all();
    let mut good = builder();
    good.setup_coop_taskrun().setup_taskrun_flag();
    best.build(ENTRIES)
        .or_else(|_| good.build(ENTRIES))
        .or_else(|_| builder().build(ENTRIES))
}
