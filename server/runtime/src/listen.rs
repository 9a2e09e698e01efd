//! Implements the `seam` traits on the executor: listeners, time and task spawning.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::sync::OnceLock;
use std::time::Duration;

use engine::env::activity::Activity;
use engine::env::bulk_turns;
use engine::env::task::spawn_as;
use rustix::io::Errno;
use rustix::net::{SocketFlags, SocketType, sockopt};

use super::local;
use super::monotonic;
use super::on_glommio::socket::wait_for_connection;
use super::seam::{Listen, Spawn, Time};
use super::tcp::{CoalescedStream, family};
use super::timer::Sleep;

/// Accept backlog of each core's socket.
const BACKLOG: i32 = 1024;

/// TCP keepalive idle time and probe interval.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);

/// One core's listening socket. For TCP, each core binds its own to the same address with
/// `SO_REUSEPORT`, and the kernel distributes connections. A Unix socket is shared by all cores.
#[derive(Debug)]
pub struct Listener(OwnedFd);

impl Listener {
    /// Listens on `addr` with `SO_REUSEPORT`. This does not detect another server on the port, so
    /// call `net::port::check` first.
    ///
    /// # Errors
    /// Any OS error from setting up the socket.
    pub fn bind(addr: SocketAddr) -> io::Result<Self> {
        Self::bind_socket(addr, true)
    }

    /// Like [`Listener::bind`], but binds exclusively.
    ///
    /// # Errors
    /// The address is in use, or any other OS error.
    pub fn bind_exclusive(addr: SocketAddr) -> io::Result<Self> {
        Self::bind_socket(addr, false)
    }

    fn bind_socket(addr: SocketAddr, is_shared: bool) -> io::Result<Self> {
        let addr = dual_stack_addr(addr);
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = rustix::net::socket_with(family(addr), SocketType::STREAM, flags, None)?;
        // Accepted sockets inherit this. Without it, a killed server's lingering connections would
        // fail the next start's `net::port::check` for a minute.
        sockopt::set_socket_reuseaddr(&socket, true)?;
        sockopt::set_socket_reuseport(&socket, is_shared)?;
        if addr.is_ipv6() && addr.ip().is_unspecified() {
            sockopt::set_ipv6_v6only(&socket, false)?;
        }
        // Detect dead clients with keepalives, as Go servers do. Accepted sockets inherit these
        // too.
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
        rustix::net::bind(&socket, &addr)?;
        rustix::net::listen(&socket, BACKLOG)?;
        Ok(Self(socket))
    }

    /// Accepts from a duplicate of a Unix socket that is shared with other cores.
    ///
    /// # Errors
    /// The process is out of file descriptors.
    pub fn shared(socket: &UnixListener) -> io::Result<Self> {
        let socket = socket.try_clone()?;
        socket.set_nonblocking(true)?;
        Ok(Self(socket.into()))
    }

    /// The bound address.
    ///
    /// # Errors
    /// `getsockname` fails or this is not an IP socket.
    #[cfg(test)]
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        crate::tcp::address(Some(rustix::net::getsockname(&self.0)?))
    }
}

/// The address to bind for `addr`. As in Go servers, both 0.0.0.0 and `::` stand for all addresses
/// of the families that the kernel supports.
pub fn dual_stack_addr(addr: SocketAddr) -> SocketAddr {
    static HAS_IPV6: OnceLock<bool> = OnceLock::new();
    let has_ipv6 = || TcpListener::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
    if !addr.ip().is_unspecified() {
        addr
    } else if *HAS_IPV6.get_or_init(has_ipv6) {
        (Ipv6Addr::UNSPECIFIED, addr.port()).into()
    } else {
        (Ipv4Addr::UNSPECIFIED, addr.port()).into()
    }
}

impl Listen for Listener {
    type Io = CoalescedStream;

    async fn accept(&self) -> io::Result<(CoalescedStream, Option<SocketAddr>)> {
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        loop {
            match rustix::net::accept_with(&self.0, flags) {
                Ok(socket) => {
                    // The client has already disconnected, so accept the next.
                    let Ok(stream) = CoalescedStream::new(socket) else {
                        continue;
                    };
                    let peer = stream.peer_addr().ok();
                    return Ok((stream, peer));
                }
                Err(Errno::AGAIN) => match local::try_current().map(|it| it.driver.clone()) {
                    Some(driver) => {
                        driver.ready(self.0.as_raw_fd(), libc::POLLIN).await.0?;
                    }
                    None => wait_for_connection(&self.0).await?,
                },
                Err(e) if is_connection_error(e) => {}
                Err(e) => return Err(e.into()),
            }
        }
    }
}

/// Whether an accept error concerns only the pending connection, per accept(2), so that the next
/// accept may succeed.
fn is_connection_error(errno: Errno) -> bool {
    matches!(
        errno,
        Errno::CONNABORTED
            | Errno::INTR
            | Errno::PERM
            | Errno::PROTO
            | Errno::NETDOWN
            | Errno::NETUNREACH
            | Errno::HOSTDOWN
            | Errno::HOSTUNREACH
            | Errno::NONET
            | Errno::NOPROTOOPT
            | Errno::OPNOTSUPP
    )
}

/// The executor's clock and timers. The clock starts at 0, and copies share that origin.
#[derive(Clone, Copy, Debug)]
pub struct LocalTime(u64);

impl Default for LocalTime {
    fn default() -> Self {
        Self(monotonic::now_ns())
    }
}

impl Time for LocalTime {
    type Sleep = Sleep;

    fn now_ns(&self) -> u64 {
        monotonic::now_ns() - self.0
    }

    fn sleep(&self, duration: Duration) -> Self::Sleep {
        Sleep::new(duration)
    }
}

/// Spawns the tasks of clients' connections on the calling thread's executor.
#[derive(Clone, Copy, Debug, Default)]
pub struct LocalSpawn;

impl Spawn for LocalSpawn {
    fn spawn(&self, task: impl Future<Output = ()> + 'static) {
        spawn_as(Activity::Request, bulk_turns::run(Box::pin(task)));
    }
}
