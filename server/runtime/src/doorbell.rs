//! Wakes a parked executor thread, avoiding the system call if it is awake. Used for cross-thread
//! task wake-ups (`local`) and worker completions (`driver`).

use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst, fence};

use rustix::event::{EventfdFlags, eventfd};

/// An eventfd that is signalled only while its owner is parked.
#[derive(Debug)]
pub(crate) struct Doorbell {
    /// Set while the owner is parked or about to park. Another thread that clears it must wake the
    /// owner.
    asleep: AtomicBool,
    fd: OwnedFd,
}

impl Doorbell {
    /// # Errors
    /// The process is out of file descriptors.
    pub(crate) fn new() -> io::Result<Self> {
        Ok(Self {
            asleep: AtomicBool::new(false),
            fd: eventfd(0, EventfdFlags::CLOEXEC)?,
        })
    }

    /// The eventfd that the owner waits on while parked.
    pub(crate) fn fd(&self) -> &OwnedFd {
        &self.fd
    }

    /// Announces that the owner is about to park. To avoid a lost wake-up, the owner must check for
    /// work after this call and before parking.
    pub(crate) fn prepare_park(&self) {
        self.asleep.store(true, SeqCst);
        fence(SeqCst);
    }

    /// Marks the owner as awake.
    pub(crate) fn finish_park(&self) {
        self.asleep.store(false, SeqCst);
    }

    /// Claims the wake-up: if this returns true, the caller must wake the owner. Publish the work
    /// before calling it.
    pub(crate) fn claim_wakeup(&self) -> bool {
        fence(SeqCst);
        self.asleep.load(SeqCst) && self.asleep.swap(false, SeqCst)
    }

    pub(crate) fn ring(&self) {
        // Can only fail if the counter is saturated, in which case a wake-up is already pending.
        let _ = rustix::io::write(&self.fd, &1u64.to_ne_bytes());
    }
}
