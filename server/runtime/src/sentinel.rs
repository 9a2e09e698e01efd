//! Holds a socket so that it closes as soon as the process dies.
//!
//! The last thread of a dying process frees the memory, which takes longer the more there is, and
//! often only then the shared descriptors. A thread with a descriptor table of its own closes that
//! when it exits. Of two such threads, at most one is the last.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::mpsc::sync_channel;
use std::thread;

use rustix::io::Errno;

const STACK_BYTES: usize = 64 << 10;

/// # Errors
/// The kernel is older than 5.9, or a seccomp profile forbids `close_range`.
pub fn check_support() -> io::Result<()> {
    close_range(RawFd::MAX, RawFd::MAX, 0)
}

/// Moves `socket` to a new thread, which drops `token` when the other end has closed it.
///
/// # Errors
/// The thread cannot be started, or see [`check_support`].
pub fn hold(socket: OwnedFd, token: impl Send + 'static) -> io::Result<()> {
    let (fd, (sender, result)) = (socket.as_raw_fd(), sync_channel(1));
    let holding = move || {
        let kept = keep_only(fd);
        let is_kept = kept.is_ok();
        if sender.send(kept).is_ok() && is_kept {
            // SAFETY: This thread's own table has `fd` open until the thread exits.
            let socket = unsafe { BorrowedFd::borrow_raw(fd) };
            while let Ok(1..) | Err(Errno::INTR) = rustix::io::read(socket, &mut [0; 256]) {}
        }
        drop(token);
    };
    let builder = thread::Builder::new().name("stoa-sentinel".to_owned());
    builder.stack_size(STACK_BYTES).spawn(holding)?;
    // The thread has its copy before this one is closed.
    result.recv().map_err(io::Error::other)?
}

/// Gives the calling thread a descriptor table of its own, which has only `fd`. The seccomp
/// profiles of containers allow `close_range`, but not `unshare`.
fn keep_only(fd: RawFd) -> io::Result<()> {
    close_range(fd + 1, RawFd::MAX, libc::CLOSE_RANGE_UNSHARE)?;
    match fd {
        0 => Ok(()),
        _ => close_range(0, fd - 1, 0),
    }
}

fn close_range(first: RawFd, last: RawFd, flags: u32) -> io::Result<()> {
    // SAFETY: The callers close no descriptor, or only in the table of a thread that uses none.
    match unsafe { libc::syscall(libc::SYS_close_range, first, last, flags) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::Shutdown;
    use std::os::unix::net::UnixStream;
    use std::sync::mpsc::channel;

    use super::hold;

    #[test]
    fn thread_holds_its_socket_and_no_other() {
        let pair = || UnixStream::pair().unwrap();
        let [
            (earlier, mut of_earlier),
            (held, mut of_held),
            (later, mut of_later),
        ] = [pair(), pair(), pair()];
        let (token, dropped) = channel::<()>();
        hold(held.into(), token).unwrap();
        drop((earlier, later));
        assert_eq!(of_earlier.read(&mut [0]).unwrap(), 0);
        assert_eq!(of_later.read(&mut [0]).unwrap(), 0);
        of_held.write_all(b"still open").unwrap();
        of_held.shutdown(Shutdown::Write).unwrap();
        dropped.recv().unwrap_err();
        assert_eq!(of_held.read(&mut [0]).unwrap(), 0);
    }
}
