//! The byte stream to a peer URL: TCP or a Unix socket, with or without TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use runtime::seam::Duplex;
use runtime::tcp::CoalescedStream;
use runtime::timer;

use super::hello::Lane;
use crate::config::{Destination, Url};
use crate::net::outgoing::connect_file;
use crate::tls::Tls;

pub type Stream = Box<dyn Duplex>;

/// A stream for threads without an executor.
pub trait Blocking: Read + Write {}

impl<T: Read + Write> Blocking for T {}

/// How long a peer's host may leave urgent messages unacknowledged, as in etcd.
pub const UNACKNOWLEDGED_MAX: Duration = Duration::from_secs(5);

/// TCP connect timeout per address.
const CONNECT_MAX: Duration = Duration::from_secs(2);

/// The longest timeout for the TLS handshake and hello, which may include DNS lookups.
pub const GREETING_MAX: Duration = Duration::from_secs(10);

/// # Errors
/// `TimedOut` if `work` takes longer than `limit`.
pub async fn within<T>(
    limit: Duration,
    work: impl Future<Output = io::Result<T>>,
) -> io::Result<T> {
    let done = timer::within(limit, work).await;
    done.unwrap_or_else(|| Err(io::ErrorKind::TimedOut.into()))
}

/// Has the kernel notice a host that is gone. Not on the bulk lane, where it would take a receiver
/// that reads slowly for a dead one.
pub fn watch_host(io: &CoalescedStream, lane: Lane) {
    if lane != Lane::Bulk {
        // A Unix socket has no such option and needs none.
        let _ = io.set_dead_peer_timeout(UNACKNOWLEDGED_MAX);
    }
}

/// Connects to `url` at `to`. The caller limits the time for TLS.
pub async fn connect(
    (url, to): &(Url, Destination),
    tls: Option<&Tls>,
    lane: Lane,
) -> io::Result<Stream> {
    let io = match to {
        Destination::Address(addr) => within(CONNECT_MAX, CoalescedStream::connect(*addr)).await?,
        Destination::File(path) => CoalescedStream::new(connect_file(path)?)?,
    };
    watch_host(&io, lane);
    Ok(match tls_for(url, tls)? {
        Some(tls) => Box::new(tls.connect(io, url.server_name()).await?),
        None => Box::new(io),
    })
}

/// Like [`connect`], for a thread that may block. `limit` applies to each socket operation. Also
/// returns a second descriptor of the socket.
pub fn connect_blocking(
    (url, to): (&Url, &Destination),
    tls: Option<&Tls>,
    limit: Duration,
) -> io::Result<(Box<dyn Blocking>, OwnedFd)> {
    let (socket, io): (OwnedFd, Box<dyn Blocking>) = match to {
        Destination::Address(addr) => {
            let io = TcpStream::connect_timeout(addr, limit)?;
            io.set_nodelay(true)?;
            io.set_read_timeout(Some(limit))?;
            io.set_write_timeout(Some(limit))?;
            (io.try_clone()?.into(), Box::new(io))
        }
        Destination::File(path) => {
            let io = UnixStream::from(connect_file(path)?);
            io.set_nonblocking(false)?;
            io.set_read_timeout(Some(limit))?;
            io.set_write_timeout(Some(limit))?;
            (io.try_clone()?.into(), Box::new(io))
        }
    };
    Ok(match tls_for(url, tls)? {
        Some(tls) => (
            Box::new(tls.connect_blocking(io, url.server_name())?),
            socket,
        ),
        None => (io, socket),
    })
}

fn tls_for<'a>(url: &Url, tls: Option<&'a Tls>) -> io::Result<Option<&'a Tls>> {
    let why = "peer URL requires TLS; set --peer-cert-file and --peer-key-file";
    let needed = || tls.ok_or_else(|| io::Error::other(why));
    url.is_tls().then(needed).transpose()
}
