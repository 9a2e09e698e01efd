//! The fallback for when io_uring is unavailable, as in most containers. Sockets use epoll, and
//! blocking file I/O runs on worker threads.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;

use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;

use super::operation::Operation;
use super::workers::{Job, Workers};

/// Maximum events per `epoll_wait`.
const EVENTS: usize = 256;

/// Event token of the workers' doorbell. All other tokens are descriptors.
const WORKERS: u64 = u64::MAX;

/// Timeouts below this get sub-millisecond precision.
const SHORT: Duration = Duration::from_millis(10);

/// Cap on timeouts. Very long ones need a system call that some sandboxes forbid.
const LONGEST: Duration = Duration::from_secs(24 * 3600);

/// An operation waiting for a descriptor to become ready.
#[derive(Debug)]
struct Waiter {
    key: usize,
    events: EventFlags,
    /// For an eventfd read, where to store the counter.
    read: Option<*mut u64>,
}

/// An epoll instance, usable only by the thread that created it.
pub(super) struct Epoll {
    epoll: OwnedFd,
    /// Indexed by descriptor.
    waiters: RefCell<Vec<Vec<Waiter>>>,
    /// The descriptor each operation waits on, indexed by key; -1 for worker jobs.
    waits_for: RefCell<Vec<RawFd>>,
    /// Completions not yet reaped.
    results: RefCell<VecDeque<(usize, i32)>>,
    workers: Workers,
}

impl Epoll {
    /// # Errors
    /// The process is out of file descriptors.
    pub(super) fn new() -> io::Result<Self> {
        let epoll = epoll::create(CreateFlags::CLOEXEC)?;
        let workers = Workers::new()?;
        // Edge-triggered: each write raises an event, so the eventfd never needs to be read.
        let edge = EventFlags::IN | EventFlags::ET;
        epoll::add(&epoll, workers.bell(), EventData::new_u64(WORKERS), edge)?;
        Ok(Self {
            epoll,
            waiters: RefCell::default(),
            waits_for: RefCell::default(),
            results: RefCell::default(),
            workers,
        })
    }

    pub(super) fn start(&self, operation: Operation, key: usize) {
        let (fd, events, read) = match operation {
            Operation::Poll { fd, events } => {
                (fd, EventFlags::from_bits_retain(events as u16 as u32), None)
            }
            Operation::ReadEvent { fd, into } => (fd, EventFlags::IN, Some(into)),
            _ => (-1, EventFlags::empty(), None),
        };
        let mut waits_for = self.waits_for.borrow_mut();
        if waits_for.len() <= key {
            waits_for.resize(key + 1, -1);
        }
        waits_for[key] = fd;
        drop(waits_for);
        if fd >= 0 {
            return self.watch(fd, Waiter { key, events, read });
        }
        if let Err(errno) = self.workers.run(Job { key, operation }) {
            self.finish(key, -errno.raw_os_error());
        }
    }

    /// Cancels an abandoned operation. Returns false if it will still yield a completion, in which
    /// case its memory must stay alive until then.
    pub(super) fn cancel(&self, key: usize) -> bool {
        let fd = self.waits_for.borrow()[key];
        let mut all = self.waiters.borrow_mut();
        let Some(waiters) = usize::try_from(fd).ok().and_then(|fd| all.get_mut(fd)) else {
            return false;
        };
        // A completed operation is no longer in this list.
        let before = waiters.len();
        waiters.retain(|waiter| waiter.key != key);
        waiters.len() < before
    }

    fn finish(&self, key: usize, result: i32) {
        self.results.borrow_mut().push_back((key, result));
    }

    fn watch(&self, fd: RawFd, waiter: Waiter) {
        let key = waiter.key;
        let mut all = self.waiters.borrow_mut();
        let place = fd as usize;
        if all.len() <= place {
            all.resize_with(place + 1, Vec::new);
        }
        all[place].push(waiter);
        if let Err(errno) = self.arm(fd, &all[place]) {
            all[place].retain(|waiter| waiter.key != key);
            self.finish(key, -errno.raw_os_error());
        }
    }

    /// Registers one-shot interest in the events of all `waiters`. Closing a descriptor deregisters
    /// it and its number may be reused, so try modify and fall back to add.
    fn arm(&self, fd: RawFd, waiters: &[Waiter]) -> Result<(), Errno> {
        let events = waiters
            .iter()
            .fold(EventFlags::ONESHOT, |all, waiter| all | waiter.events);
        let data = EventData::new_u64(fd as u64);
        // SAFETY: the borrow lasts only for this call, and the waiters' owners keep the descriptor
        // open.
        let fd = unsafe { BorrowedFd::borrow_raw(fd) };
        match epoll::modify(&self.epoll, fd, data, events) {
            Err(Errno::NOENT) => epoll::add(&self.epoll, fd, data, events),
            modified => modified,
        }
    }

    pub(super) fn has_results(&self) -> bool {
        !self.results.borrow().is_empty() || self.workers.have_results()
    }

    /// Collects completions. If there are none, waits up to `timeout` (`None`: indefinitely).
    pub(super) fn enter(&self, timeout: Option<Duration>) {
        let sleeps = timeout != Some(Duration::ZERO);
        let must_not_wait = sleeps && (self.workers.prepare_park() || self.has_results());
        let timeout = match must_not_wait {
            true => Some(Duration::ZERO),
            false => timeout.map(|timeout| timeout.min(LONGEST)),
        };
        let timeout = timeout.map(|timeout| self.wait_shortly(timeout));
        let mut room = [const { MaybeUninit::<Event>::uninit() }; EVENTS];
        let events = match epoll::wait(&self.epoll, &mut room, timeout.as_ref()) {
            Ok((events, _)) => &*events,
            Err(Errno::INTR) => &[],
            Err(errno) => panic!("epoll_wait failed: {errno}"),
        };
        if sleeps {
            self.workers.finish_park();
        }
        for event in events {
            // Copy the fields out because the struct is packed.
            let (data, flags) = (event.data, event.flags);
            if data.u64() != WORKERS {
                self.dispatch_event(data.u64() as RawFd, flags);
            }
        }
        while let Some((key, result)) = self.workers.result() {
            self.finish(key, result);
        }
    }

    /// Waits out a short `timeout` with `poll`, because epoll rounds up to whole milliseconds.
    /// Returns the timeout left for `epoll_wait`.
    fn wait_shortly(&self, timeout: Duration) -> Timespec {
        let mut left = Timespec {
            tv_sec: timeout.as_secs() as i64,
            tv_nsec: timeout.subsec_nanos().into(),
        };
        if !timeout.is_zero() && timeout < SHORT {
            let mut epoll = [PollFd::new(&self.epoll, PollFlags::IN)];
            // The result does not matter: `epoll_wait` collects any events next.
            let _ = rustix::event::poll(&mut epoll, Some(&left));
            left = Timespec::default();
        }
        left
    }

    /// Completes the waiters on `fd` that match `flags` and re-arms for the rest.
    fn dispatch_event(&self, fd: RawFd, flags: EventFlags) {
        let mut all = self.waiters.borrow_mut();
        let waiters = &mut all[fd as usize];
        // As in poll(2), these are reported even if not requested.
        let always = EventFlags::ERR | EventFlags::HUP;
        waiters.retain(|waiter| {
            let seen = flags & (waiter.events | always);
            if seen.is_empty() {
                return true;
            }
            let result = match waiter.read {
                Some(into) => read_event(fd, into),
                None => seen.bits() as i32,
            };
            self.finish(waiter.key, result);
            false
        });
        if waiters.is_empty() {
            return;
        }
        if let Err(errno) = self.arm(fd, waiters) {
            for waiter in waiters.drain(..) {
                self.finish(waiter.key, -errno.raw_os_error());
            }
        }
    }

    /// Pops a completion: the operation's key and its result or negated errno.
    pub(super) fn result(&self) -> Option<(usize, i32)> {
        self.results.borrow_mut().pop_front()
    }
}

fn read_event(fd: RawFd, into: *mut u64) -> i32 {
    // SAFETY: the contract of `Driver::start` keeps `fd` and `into` valid until the completion is
    // reaped.
    let (fd, room) = unsafe {
        (
            BorrowedFd::borrow_raw(fd),
            std::slice::from_raw_parts_mut(into.cast::<u8>(), 8),
        )
    };
    match rustix::io::read(fd, room) {
        Ok(n) => n as i32,
        Err(errno) => -errno.raw_os_error(),
    }
}
