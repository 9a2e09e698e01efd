//! The io_uring backend. One system call submits all operations queued during an executor turn and
//! fetches all completions.

use std::cell::{Ref, RefCell};
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::rc::{Rc, Weak};
use std::sync::OnceLock;
use std::time::Duration;

use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, FsyncFlags, SubmitArgs, Timespec};
use io_uring::{IoUring, Probe, cqueue, opcode};
use smallvec::SmallVec;

use super::operation::Operation;

/// Submission queue size.
const ENTRIES: u32 = 256;

/// Completion queue size. The kernel buffers any overflow.
const COMPLETIONS: u32 = 4096;

/// The user data of wake-ups sent by other executors.
const MESSAGE: u64 = u64::MAX;

/// The user data of completions that are ignored.
const IGNORED: u64 = u64::MAX - 1;

/// The user data of a call's first send. The others follow it.
const FIRST_SEND: u64 = 1 << 62;

/// Bytes for a socket. They may grow until the ring is entered.
pub(crate) trait Outgoing {
    fn socket(&self) -> BorrowedFd<'_>;

    fn bytes(&self) -> Ref<'_, [u8]>;

    /// The socket has taken so many. One that has failed takes none.
    fn on_sent(self: Rc<Self>, bytes: usize);
}

type Few<T> = SmallVec<[T; 4]>;

/// A ring, usable only by the thread that created it.
pub(super) struct Uring {
    ring: RefCell<IoUring>,
    /// Completions that were taken off the ring ahead of the executor, oldest first.
    set_aside: RefCell<VecDeque<cqueue::Entry>>,
    /// Whether the kernel supports waking other rings with `MSG_RING`.
    messages: bool,
    /// What the next call sends. `None` if the kernel does not report short sends.
    outgoing: Option<RefCell<Vec<Weak<dyn Outgoing>>>>,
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
        let mut uring = Self {
            ring: RefCell::new(ring),
            set_aside: RefCell::default(),
            messages,
            outgoing: None,
        };
        static CAN_SEND: OnceLock<bool> = OnceLock::new();
        // A probe that fails, as for lack of descriptors, says nothing about the kernel.
        let probe = || {
            uring
                .reports_short_sends()
                .ok()
                .map(|found| CAN_SEND.get_or_init(|| found))
        };
        if messages && CAN_SEND.get().or_else(probe) == Some(&true) {
            uring.outgoing = Some(RefCell::default());
        }
        Ok(uring)
    }

    /// Whether a send to a socket that fills up ends within its system call, and tells how far it
    /// has come. Older kernels go on in the background, or lose the count.
    fn reports_short_sends(&self) -> io::Result<bool> {
        static MORE_THAN_FITS: [u8; 32 << 10] = [0; _];
        let (sender, receiver) = UnixStream::pair()?;
        rustix::net::sockopt::set_socket_send_buffer_size(&sender, 1)?;
        let sends = [(sender.as_fd(), &MORE_THAN_FITS[..]); 2];
        // SAFETY: the bytes are static.
        let sent = unsafe { self.enter_sending(sends.into_iter(), 0, None) };
        Ok(sent[..] == [rustix::io::ioctl_fionread(&receiver)? as usize, 0])
    }

    /// Has the next system call send `outgoing`. Returns false if this kernel cannot.
    pub(super) fn send_later(&self, outgoing: Weak<dyn Outgoing>) -> bool {
        let list = self.outgoing.as_ref();
        list.map(|list| list.borrow_mut().push(outgoing)).is_some()
    }

    fn has_sends(&self) -> bool {
        self.outgoing.iter().any(|list| !list.borrow().is_empty())
    }

    /// The target descriptor for `MSG_RING`, or `None` if unsupported.
    pub(super) fn address(&self) -> Option<RawFd> {
        self.messages.then(|| self.ring.borrow().as_raw_fd())
    }

    pub(super) fn start(&self, operation: Operation, key: usize) {
        self.push(entry(operation).user_data(key as u64));
    }

    pub(super) fn cancel(&self, key: usize) {
        let entry = opcode::AsyncCancel::new(key as u64).build();
        self.push(entry.user_data(IGNORED));
    }

    /// Queues a wake-up for the ring at `address`, sent with the next submission.
    pub(super) fn message(&self, address: RawFd) {
        let entry = opcode::MsgRingData::new(Fd(address), 0, MESSAGE, None).build();
        self.push(entry.flags(Flags::SKIP_SUCCESS).user_data(IGNORED));
    }

    fn push(&self, entry: Entry) {
        loop {
            // SAFETY: the contracts of `Driver::start` and `enter_sending` keep the entry's memory
            // valid. Entries from `message` and `cancel` contain no pointers.
            if unsafe { self.ring.borrow_mut().submission().push(&entry) }.is_ok() {
                return;
            }
            self.system_call(0, None);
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
        !submission.is_empty()
            || submission.taskrun()
            || submission.cq_overflow()
            || self.has_sends()
    }

    pub(super) fn has_results(&self) -> bool {
        !self.ring.borrow_mut().completion().is_empty() || !self.set_aside.borrow().is_empty()
    }

    /// Submits queued entries and sends, and waits up to `timeout` for `want` completions.
    pub(super) fn enter(&self, want: usize, timeout: Option<Duration>) {
        let Some(list) = self.outgoing.as_ref().filter(|_| self.has_sends()) else {
            return self.system_call(want, timeout);
        };
        let all: Few<_> = (list.borrow_mut().drain(..))
            .filter_map(|it| it.upgrade())
            .collect();
        let lent: Few<_> = all.iter().map(|it| (it.socket(), it.bytes())).collect();
        let sends = lent.iter().map(|(socket, bytes)| (*socket, &**bytes));
        // SAFETY: the list exists only if `reports_short_sends`.
        let sent = unsafe { self.enter_sending(sends, want, timeout) };
        drop(lent);
        for (outgoing, bytes) in all.into_iter().zip(sent) {
            outgoing.on_sent(bytes);
        }
    }

    /// Returns how much each socket has taken. Only a short send has a completion, since that ends
    /// the wait.
    ///
    /// # Safety
    /// Unless [`Uring::reports_short_sends`], the bytes must outlive the ring.
    unsafe fn enter_sending<'a>(
        &self,
        sends: impl Iterator<Item = (BorrowedFd<'a>, &'a [u8])>,
        want: usize,
        timeout: Option<Duration>,
    ) -> Few<usize> {
        let mut sent = Few::new();
        for (number, (socket, bytes)) in (FIRST_SEND..).zip(sends) {
            let len = u32::try_from(bytes.len()).expect("a send buffer is small");
            let send = opcode::Send::new(Fd(socket.as_raw_fd()), bytes.as_ptr(), len)
                .flags(libc::MSG_WAITALL | libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL);
            self.push(send.build().flags(Flags::SKIP_SUCCESS).user_data(number));
            sent.push(bytes.len());
        }
        self.system_call(want, timeout);
        while !self.set_all_aside() {
            self.system_call(0, None);
        }
        self.set_aside.borrow_mut().retain(|completion| {
            let short = sent.get_mut(completion.user_data().wrapping_sub(FIRST_SEND) as usize);
            short
                .map(|it| *it = completion.result().max(0) as usize)
                .is_none()
        });
        sent
    }

    /// Empties the completion queue. Returns whether the kernel has taken all entries, and holds
    /// back no completion.
    fn set_all_aside(&self) -> bool {
        let mut ring = self.ring.borrow_mut();
        self.set_aside.borrow_mut().extend(ring.completion());
        let submission = ring.submission();
        submission.is_empty() && !submission.cq_overflow()
    }

    fn system_call(&self, want: usize, timeout: Option<Duration>) {
        let ring = self.ring.borrow();
        let submitter = ring.submitter();
        let result = match timeout {
            // The kernel does not know of these completions and would wait for more.
            _ if !self.set_aside.borrow().is_empty() => submitter.submit(),
            None if want == 0 => submitter.submit(),
            None => submitter.submit_and_wait(want),
            Some(timeout) => {
                let timespec = Timespec::from(timeout);
                submitter.submit_with_args(want, &SubmitArgs::new().timespec(&timespec))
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
            let data = completion.user_data();
            if data != MESSAGE && data != IGNORED {
                return Some((data as usize, completion.result()));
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
