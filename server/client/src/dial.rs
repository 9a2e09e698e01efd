//! Opens a connection to an endpoint, on the caller's executor. One timeout covers the name
//! lookup, all addresses and the TLS handshake.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;
use std::pin::pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::channel::oneshot;
use futures::future::{Either, select};
use rustls::ClientConfig;
use tokio::io::{AsyncRead, AsyncWrite};

use crate::endpoint::Endpoint;
use crate::options::Options;
use crate::status::Status;
use crate::tls;
use crate::transport::{Transport, open};

/// A host's addresses share the timeout, but each gets at least this much.
const ADDRESS_TIME_MIN: Duration = Duration::from_secs(1);

/// A TCP or Unix connection, with or without TLS.
pub trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

/// The sockets, timers and tasks of an executor.
pub trait Net {
    fn tcp(addr: SocketAddr) -> impl Future<Output = io::Result<Box<dyn Socket>>>;
    fn unix(path: &Path) -> impl Future<Output = io::Result<Box<dyn Socket>>>;
    fn sleep(duration: Duration) -> impl Future<Output = ()>;
    fn spawn(task: impl Future<Output = ()> + 'static);

    /// Resolves a name. It runs on a thread of its own, since it blocks and cannot be cancelled.
    fn look_up(host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        (host, port).to_socket_addrs().map(Vec::from_iter)
    }
}

/// Where and how to connect.
#[derive(Debug)]
pub struct Dialler {
    pub endpoint: Endpoint,
    pub tls: Option<Arc<ClientConfig>>,
    pub timeout: Duration,
}

impl Dialler {
    /// # Errors
    /// `INVALID_ARGUMENT` for unusable TLS files.
    pub fn new(endpoint: Endpoint, options: &Options<impl Default>) -> Result<Self, Status> {
        let tls = endpoint.tls.then(|| tls::config(options)).transpose();
        Ok(Self {
            endpoint,
            tls: tls.map_err(|why| Status::new(Status::INVALID_ARGUMENT, why))?,
            timeout: options.dial_limit(),
        })
    }

    /// Opens a gRPC connection, which a task of its own serves. Fails as [`Self::socket`] does.
    pub async fn connect<N: Net>(&self) -> Result<Rc<Transport>, Status> {
        let socket = self.socket::<N>(b"h2").await?;
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        let (link, task) = open(socket, scheme, self.endpoint.authority());
        N::spawn(task);
        Ok(link)
    }

    /// Connects, and with TLS offers the application protocol `alpn`.
    ///
    /// # Errors
    /// `UNAVAILABLE` with the address and the cause.
    pub async fn socket<N: Net>(&self, alpn: &[u8]) -> Result<Box<dyn Socket>, Status> {
        let (endpoint, begun) = (&self.endpoint, Instant::now());
        let socket = self.limit::<N, _>(self.timeout, self.plain::<N>()).await;
        let refused = |e| Status::unavailable(format!("cannot connect to {endpoint}: {e}"));
        let socket = socket.map_err(refused)?;
        let Some(config) = &self.tls else {
            return Ok(socket);
        };
        let secured = tls::handshake(socket, &endpoint.host, config, alpn);
        let secured = self.limit::<N, _>(self.timeout.saturating_sub(begun.elapsed()), secured);
        let failed = |e| Status::unavailable(format!("TLS handshake with {endpoint} failed: {e}"));
        Ok(Box::new(secured.await.map_err(failed)?))
    }

    async fn plain<N: Net>(&self) -> io::Result<Box<dyn Socket>> {
        if let Some(path) = &self.endpoint.path {
            return N::unix(path).await;
        }
        let (host, port) = (self.endpoint.host.clone(), self.endpoint.port);
        if let Ok(ip) = host.parse() {
            return N::tcp(SocketAddr::new(ip, port)).await;
        }
        let (sender, found) = oneshot::channel();
        std::thread::Builder::new().spawn(move || sender.send(N::look_up(&host, port)))?;
        let found = found.await.map_err(io::Error::other)??;
        let mut last = io::Error::other("the host name has no address");
        for (tried, addr) in found.iter().enumerate() {
            let share = ADDRESS_TIME_MIN.max(self.timeout / (found.len() - tried) as u32);
            match self.limit::<N, _>(share, N::tcp(*addr)).await {
                Ok(socket) => return Ok(socket),
                Err(error) => last = error,
            }
        }
        Err(last)
    }

    /// Gives `step` a `part` of the timeout.
    async fn limit<N: Net, T>(
        &self,
        part: Duration,
        step: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        match select(pin!(step), pin!(N::sleep(part))).await {
            Either::Left((done, _)) => done,
            Either::Right(_) => Err(io::Error::other(Status::late(self.timeout).message)),
        }
    }
}

#[cfg(test)]
mod tests;
