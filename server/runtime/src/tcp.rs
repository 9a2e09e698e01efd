//! A TCP stream that coalesces small writes into one send per flush and reads a whole burst with
//! one receive. `net` runs HTTP/2 and HTTP/1 over it.
//!
//! A protocol that writes frame by frame would otherwise need 64 sends for 64 responses. Here a
//! small `poll_write` only copies and `poll_flush` sends. With one flush per connection poll, all
//! responses ready by then go out together. To benefit, callers should:
//!
//! - yield (`yield_now`) at the start of a request handler, or respond from the connection's task,
//!   because a spawned task that responds immediately wakes the connection once per request;
//! - not flush after each message.
//!
//! Reads go through a per-core scratch buffer, so an idle connection holds no read buffer and one
//! receive takes up to [`READ_BYTES`] however small the caller's buffer is.
//!
//! The ring only reports readiness, and ordinary system calls read and write. Sending through the
//! ring would save under 2% of the CPU of a steady put or get.

use std::cell::RefCell;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::io::Errno;
use rustix::net::{
    AddressFamily, RecvFlags, SendAncillaryBuffer, SendFlags, Shutdown, SocketAddrAny, SocketFlags,
    SocketType, sockopt,
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::driver::Op;
use super::{local, on_glommio};

/// Size of the scratch buffer for one receive.
pub const READ_BYTES: usize = 64 << 10;

/// Write buffer limit. A write that would exceed it sends the buffer first.
pub const GATHER_BYTES: usize = 64 << 10;

/// Writes of at least this size are not copied but sent directly, along with any buffered data.
const DIRECT_BYTES: usize = 16 << 10;

/// Maximum capacity that an empty write buffer retains.
const KEEP_BYTES: usize = 16 << 10;

thread_local! {
    static SCRATCH: RefCell<Vec<u8>> = RefCell::new(vec![0; READ_BYTES]);
}

#[derive(Debug)]
enum Socket {
    /// Its readiness is polled through the local executor's driver.
    Local(OwnedFd),
    Glommio(Box<on_glommio::socket::Socket>),
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        match self {
            Self::Local(socket) => socket.as_fd(),
            Self::Glommio(socket) => socket.as_fd(),
        }
    }
}

/// A connected socket with write coalescing, local to the core that created it.
#[derive(Debug)]
pub struct CoalescedStream {
    /// Pending readiness polls. Declared before `socket` so that they are cancelled before it
    /// closes.
    readable: Option<Op<()>>,
    writable: Option<Op<()>>,
    socket: Socket,
    /// The last receive drained the socket, so wait for readiness before the next.
    dry: bool,
    /// Read buffer. Bytes from `taken` on are unread.
    received: Vec<u8>,
    taken: usize,
    /// Write buffer. Bytes from `sent` on are unsent.
    gathered: Vec<u8>,
    sent: usize,
}

/// Aborts the connection if sent data or keepalive probes go unacknowledged for `patience`. By
/// default that takes about 15 minutes.
///
/// # Errors
/// A socket option cannot be set.
pub fn set_dead_peer_timeout(socket: &impl AsFd, patience: Duration) -> io::Result<()> {
    let ms = u32::try_from(patience.as_millis()).unwrap_or(u32::MAX);
    sockopt::set_tcp_user_timeout(socket, ms.max(1))?;
    sockopt::set_tcp_keepidle(socket, Duration::from_secs(1))?;
    sockopt::set_tcp_keepintvl(socket, Duration::from_secs(1))?;
    Ok(sockopt::set_socket_keepalive(socket, true)?)
}

impl CoalescedStream {
    /// Wraps a connected non-blocking socket. Disables Nagle's algorithm, since this type does its
    /// own coalescing.
    ///
    /// # Errors
    /// `TCP_NODELAY` cannot be set, e.g. because the connection is already closed.
    pub fn new(socket: OwnedFd) -> io::Result<Self> {
        match sockopt::set_tcp_nodelay(&socket, true) {
            // Unix sockets do not support `TCP_NODELAY`.
            Ok(()) | Err(Errno::OPNOTSUPP) => {}
            Err(e) => return Err(e.into()),
        }
        Ok(Self {
            readable: None,
            writable: None,
            socket: match on_glommio::try_current() {
                Some(_) => Socket::Glommio(Box::new(on_glommio::socket::Socket::new(socket))),
                None => Socket::Local(socket),
            },
            dry: false,
            received: Vec::new(),
            taken: 0,
            gathered: Vec::new(),
            sent: 0,
        })
    }

    /// Connects to `addr`. The caller must apply its own timeout.
    ///
    /// # Errors
    /// Any OS error from connecting.
    pub async fn connect(addr: SocketAddr) -> io::Result<Self> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(family(addr), SocketType::STREAM, flags, None)?;
        match rustix::net::connect(&socket, &addr) {
            Ok(()) | Err(Errno::INPROGRESS) => {}
            Err(e) => return Err(e.into()),
        }
        let mut stream = Self::new(socket)?;
        let connected = |cx: &mut Context<'_>| match &mut stream.socket {
            Socket::Glommio(socket) => socket.poll_write(cx, &[]).map_ok(drop),
            local => poll_ready(&mut stream.writable, local, libc::POLLOUT, cx),
        };
        std::future::poll_fn(connected).await?;
        sockopt::socket_error(&stream.socket)??;
        Ok(stream)
    }

    /// Pushes `bytes` back to be read next, e.g. after protocol sniffing.
    pub fn unread(&mut self, bytes: &[u8]) {
        let mut front = bytes.to_vec();
        front.extend_from_slice(&self.received[self.taken..]);
        self.received = front;
        self.taken = 0;
    }

    /// See [`set_dead_peer_timeout`].
    ///
    /// # Errors
    /// A socket option cannot be set.
    pub fn set_dead_peer_timeout(&self, patience: Duration) -> io::Result<()> {
        set_dead_peer_timeout(&self.socket, patience)
    }

    /// Returns the socket and any unread bytes, for handing the connection to another core.
    /// Unflushed writes are discarded.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn into_socket(mut self) -> io::Result<(OwnedFd, Vec<u8>)> {
        (self.readable, self.writable) = (None, None);
        let socket = match self.socket {
            Socket::Local(socket) => socket,
            Socket::Glommio(socket) => socket.as_fd().try_clone_to_owned()?,
        };
        Ok((socket, self.received.split_off(self.taken)))
    }

    /// Address of the peer.
    ///
    /// # Errors
    /// When the socket is no longer connected.
    pub fn peer_addr(&self) -> io::Result<SocketAddr> {
        address(rustix::net::getpeername(&self.socket)?)
    }

    fn unsent(&self) -> usize {
        self.gathered.len() - self.sent
    }

    /// Copies buffered input into `buf`. Returns false if there was none.
    fn take_received(&mut self, buf: &mut ReadBuf<'_>) -> bool {
        let left = &self.received[self.taken..];
        if left.is_empty() {
            return false;
        }
        let n = left.len().min(buf.remaining());
        buf.put_slice(&left[..n]);
        self.taken += n;
        if self.taken == self.received.len() {
            self.received = Vec::new();
            self.taken = 0;
        }
        true
    }

    /// Performs one receive, waiting for readability if necessary.
    fn poll_receive(
        &mut self,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Socket::Glommio(socket) = &mut self.socket {
            return SCRATCH.with_borrow_mut(|scratch| {
                let n = ready!(socket.poll_read(cx, scratch))?;
                deliver(&scratch[..n], buf, &mut self.received);
                Poll::Ready(Ok(()))
            });
        }
        loop {
            if !self.dry {
                match self.receive(buf) {
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => self.dry = true,
                    received => return Poll::Ready(received),
                }
            }
            ready!(poll_ready(
                &mut self.readable,
                &self.socket,
                libc::POLLIN,
                cx
            ))?;
            self.dry = false;
        }
    }

    fn receive(&mut self, buf: &mut ReadBuf<'_>) -> io::Result<()> {
        if buf.remaining() >= READ_BYTES {
            // Zeroing the buffer first would cost more than most receives.
            //
            // SAFETY: `recv` only writes to the buffer and never de-initialises it.
            let room = unsafe { buf.unfilled_mut() };
            let room_bytes = room.len();
            let ((received, _), _) = rustix::net::recv(&self.socket, room, RecvFlags::DONTWAIT)?;
            let n = received.len();
            self.dry = n > 0 && n < room_bytes;
            // SAFETY: `recv` initialised these `n` bytes.
            unsafe { buf.assume_init(n) };
            buf.advance(n);
            return Ok(());
        }
        SCRATCH.with_borrow_mut(|scratch| {
            let (n, _) = rustix::net::recv(&self.socket, &mut **scratch, RecvFlags::DONTWAIT)?;
            // At EOF leave `dry` unset, so that the next read reports EOF again.
            self.dry = n > 0 && n < scratch.len();
            deliver(&scratch[..n], buf, &mut self.received);
            Ok(())
        })
    }

    /// Sends the whole write buffer followed by a prefix of `more`. Returns the prefix's length.
    fn poll_send(&mut self, cx: &mut Context<'_>, more: &[u8]) -> Poll<io::Result<usize>> {
        loop {
            let pending = self.unsent();
            if pending == 0 && more.is_empty() {
                self.forget_sent();
                return Poll::Ready(Ok(0));
            }
            let n = ready!(self.poll_send_once(cx, more, |this| this.send(more)))?;
            if n == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.sent += n.min(pending);
            if n >= pending {
                self.forget_sent();
                if n > pending || more.is_empty() {
                    return Poll::Ready(Ok(n - pending));
                }
            }
        }
    }

    /// Calls `send`, waiting for writability and retrying while it would block. What it sends
    /// begins with the write buffer and then `more`.
    fn poll_send_once(
        &mut self,
        cx: &mut Context<'_>,
        more: &[u8],
        send: impl Fn(&Self) -> io::Result<usize>,
    ) -> Poll<io::Result<usize>> {
        loop {
            if self.writable.is_none() {
                match send(self) {
                    Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
                    sent => return Poll::Ready(sent),
                }
            }
            if let Socket::Glommio(socket) = &mut self.socket {
                // It has no vectored write, and waits only as part of a write.
                let unsent = &self.gathered[self.sent..];
                return socket.poll_write(cx, if unsent.is_empty() { more } else { unsent });
            }
            ready!(poll_ready(
                &mut self.writable,
                &self.socket,
                libc::POLLOUT,
                cx
            ))?;
        }
    }

    /// Sends the write buffer and `more` with one system call.
    fn send(&self, more: &[u8]) -> io::Result<usize> {
        let first = &self.gathered[self.sent..];
        if first.is_empty() || more.is_empty() {
            let one = if first.is_empty() { more } else { first };
            return Ok(rustix::net::send(&self.socket, one, SEND_FLAGS)?);
        }
        self.send_pieces(&[IoSlice::new(first), IoSlice::new(more)])
    }

    fn send_pieces(&self, pieces: &[IoSlice<'_>]) -> io::Result<usize> {
        let mut nothing = SendAncillaryBuffer::default();
        let sent = rustix::net::sendmsg(&self.socket, pieces, &mut nothing, SEND_FLAGS);
        Ok(sent?)
    }

    fn forget_sent(&mut self) {
        self.sent = 0;
        if self.gathered.capacity() > KEEP_BYTES {
            // Keep idle connections small, at the cost of reallocating after each large flush.
            self.gathered = Vec::new();
        } else {
            self.gathered.clear();
        }
    }
}

/// Copies `bytes` to `buf`, and those that do not fit to `rest`.
fn deliver(bytes: &[u8], buf: &mut ReadBuf<'_>, rest: &mut Vec<u8>) {
    let (now, later) = bytes.split_at(bytes.len().min(buf.remaining()));
    buf.put_slice(now);
    rest.extend_from_slice(later);
}

/// Polls the socket for `events`, keeping the pending operation in `slot`.
fn poll_ready(
    slot: &mut Option<Op<()>>,
    socket: &Socket,
    events: i16,
    cx: &mut Context<'_>,
) -> Poll<io::Result<()>> {
    let fd = socket.as_fd().as_raw_fd();
    let op = slot.get_or_insert_with(|| local::current().driver.ready(fd, events));
    let (result, ()) = ready!(Pin::new(op).poll(cx));
    *slot = None;
    Poll::Ready(result.map(|_| ()))
}

/// Never block and never raise SIGPIPE.
const SEND_FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

pub(super) fn family(addr: SocketAddr) -> AddressFamily {
    match addr {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    }
}

/// Converts to an IP socket address. Anything else yields `NotConnected`.
pub(super) fn address(any: Option<SocketAddrAny>) -> io::Result<SocketAddr> {
    let none = || io::Error::from(io::ErrorKind::NotConnected);
    let found = SocketAddr::try_from(any.ok_or_else(none)?).map_err(|_| none())?;
    // A dual-stack socket reports IPv4 addresses as IPv4-mapped IPv6.
    Ok(SocketAddr::new(found.ip().to_canonical(), found.port()))
}

impl AsyncRead for CoalescedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if buf.remaining() == 0 || self.take_received(buf) {
            return Poll::Ready(Ok(()));
        }
        self.poll_receive(cx, buf)
    }
}

impl AsyncWrite for CoalescedStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        if buf.len() >= DIRECT_BYTES {
            return self.poll_send(cx, buf);
        }
        if self.unsent() + buf.len() > GATHER_BYTES {
            ready!(self.poll_send(cx, &[]))?;
        }
        self.gathered.extend_from_slice(buf);
        Poll::Ready(Ok(buf.len()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        // Send large writes without copying if nothing is buffered.
        let len: usize = bufs.iter().map(|b| b.len()).sum();
        if self.unsent() == 0 && len >= DIRECT_BYTES {
            let first = bufs.iter().find(|buf| !buf.is_empty());
            let first = first.map_or(&[][..], |buf| buf);
            return self.poll_send_once(cx, first, |this| this.send_pieces(bufs));
        }
        let mut taken = 0;
        for buf in bufs {
            let room = self.unsent() + buf.len() <= GATHER_BYTES;
            if buf.len() < DIRECT_BYTES && room {
                self.gathered.extend_from_slice(buf);
                taken += buf.len();
            } else if taken > 0 {
                break;
            } else {
                return self.poll_write(cx, buf);
            }
        }
        Poll::Ready(Ok(taken))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_send(cx, &[]).map_ok(|_| ())
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.as_mut().poll_flush(cx))?;
        match rustix::net::shutdown(&self.socket, Shutdown::Write) {
            // `ENOTCONN` means that the peer has already closed the connection.
            Ok(()) | Err(Errno::NOTCONN) => Poll::Ready(Ok(())),
            Err(e) => Poll::Ready(Err(e.into())),
        }
    }
}

#[cfg(test)]
mod tests;
