//! Sockets on glommio's reactor.

use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures::io::{AsyncRead, AsyncWrite};
use glommio::net::TcpStream;

/// A stream socket, TCP or Unix.
#[derive(Debug)]
pub(crate) struct Socket(TcpStream);

impl Socket {
    pub fn new(socket: OwnedFd) -> Self {
        // SAFETY: the descriptor is an open socket, and its ownership moves to the stream.
        Self(unsafe { TcpStream::from_raw_fd(socket.into_raw_fd()) })
    }

    pub fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }

    /// Also waits for a connection in progress, even if `buf` is empty.
    pub fn poll_write(&mut self, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, buf)
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        // SAFETY: the stream keeps its descriptor open until it is dropped.
        unsafe { BorrowedFd::borrow_raw(self.0.as_raw_fd()) }
    }
}

/// Waits until `listener` may have a connection to accept. glommio's own `accept` leaves out
/// close-on-exec, which a re-execution needs, and loses the connection if it is cancelled.
///
/// # Errors
/// The process is out of file descriptors.
pub(crate) async fn wait_for_connection(listener: &OwnedFd) -> io::Result<()> {
    let mut waiting = Socket::new(listener.try_clone()?);
    // A first read waits for readiness, and then fails because the socket is not connected.
    let _ = poll_fn(|cx| waiting.poll_read(cx, &mut [0])).await;
    Ok(())
}
