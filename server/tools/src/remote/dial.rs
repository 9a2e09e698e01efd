//! Opens a connection to one endpoint.

use std::io;
use std::net::ToSocketAddrs;
use std::os::unix::net::UnixStream;
use std::rc::Rc;
use std::time::Duration;

use client::{Endpoint, Options, Status, Transport};
use runtime::executor::spawn_scheduled;
use runtime::seam::Duplex;
use runtime::tcp::CoalescedStream;
use runtime::timer;

/// How long the server's host may acknowledge nothing before the connection fails.
const SILENT_MAX: Duration = Duration::from_secs(20);

/// Runs `call` with a timeout.
pub async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    timer::within(limit, call).await.unwrap_or_else(|| {
        let text = format!("no answer within {limit:?}");
        Err(Status::new(Status::DEADLINE_EXCEEDED, text))
    })
}

pub async fn dial(endpoint: &Endpoint, options: &Options) -> Result<Rc<Transport>, Status> {
    let refused = |error| Status::unavailable(format!("cannot connect to {endpoint}: {error}"));
    let socket = open(endpoint).await.map_err(refused)?;
    let (socket, scheme): (Box<dyn Duplex>, _) = match endpoint.tls {
        true => (
            Box::new(client::handshake(socket, endpoint, options, b"h2").await?),
            "https",
        ),
        false => (Box::new(socket), "http"),
    };
    let (link, task) = client::open(socket, scheme, endpoint.authority());
    drop(spawn_scheduled(task));
    Ok(link)
}

async fn open(endpoint: &Endpoint) -> io::Result<CoalescedStream> {
    if let Some(path) = &endpoint.path {
        let socket = UnixStream::connect(path)?;
        socket.set_nonblocking(true)?;
        return CoalescedStream::new(socket.into());
    }
    let mut last = io::Error::other("the host name has no address");
    for addr in (endpoint.host.as_str(), endpoint.port).to_socket_addrs()? {
        match CoalescedStream::connect(addr).await {
            Ok(socket) => return socket.set_dead_peer_timeout(SILENT_MAX).map(|()| socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}
