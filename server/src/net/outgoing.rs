//! Runs the gRPC client on the server's executors, for discovery and the subcommands.

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use client::{Net, Socket, Status};
use runtime::executor::spawn_scheduled;
use runtime::tcp::CoalescedStream;
use runtime::timer;
use rustix::net::{AddressFamily, SocketAddrUnix, SocketFlags, SocketType};

/// How long the server's host may acknowledge nothing before the connection fails.
const SILENT_MAX: Duration = Duration::from_secs(20);

pub struct OnExecutor;

impl Net for OnExecutor {
    async fn tcp(addr: SocketAddr) -> io::Result<Box<dyn Socket>> {
        let socket = CoalescedStream::connect(addr).await?;
        socket.set_dead_peer_timeout(SILENT_MAX)?;
        Ok(Box::new(socket))
    }

    async fn unix(path: &Path) -> io::Result<Box<dyn Socket>> {
        Ok(Box::new(CoalescedStream::new(connect_file(path)?)?))
    }

    async fn sleep(duration: Duration) {
        timer::Sleep::new(duration).await;
    }

    fn spawn(task: impl Future<Output = ()> + 'static) {
        drop(spawn_scheduled(task));
    }
}

/// Runs `call` with a timeout.
pub async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let done = timer::within(limit, call).await;
    done.unwrap_or_else(|| Err(Status::late(limit)))
}

/// Connects to a Unix socket. Fails instead of waiting if the listener's backlog is full.
pub(crate) fn connect_file(path: &Path) -> io::Result<OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::UNIX, SocketType::STREAM, flags, None)?;
    rustix::net::connect(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(socket)
}
