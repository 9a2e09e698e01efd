//! Opens a connection to an endpoint.

use std::io;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::{Endpoint, Options, Status, tls};

/// A TCP or Unix connection, with or without TLS.
pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

/// Connects, and offers the application protocol `alpn` if the endpoint uses TLS.
///
/// # Errors
/// `INVALID_ARGUMENT` for unusable TLS files, or `UNAVAILABLE` with the address and the cause.
pub(super) async fn dial(
    endpoint: &Endpoint,
    options: &Options,
    alpn: &[u8],
) -> Result<Box<dyn Socket>, Status> {
    let limit = options.dial_limit();
    let late = |_| Err(io::Error::other(format!("no answer within {limit:?}")));
    let socket = timeout(limit, open(endpoint)).await.unwrap_or_else(late);
    let refused = |e| Status::unavailable(format!("cannot connect to {endpoint}: {e}"));
    let socket = socket.map_err(refused)?;
    if !endpoint.tls {
        return Ok(socket);
    }
    let connector = tls::connector(options, alpn);
    let connector = connector.map_err(|why| Status::new(Status::INVALID_ARGUMENT, why))?;
    let handshake = async {
        let name = ServerName::try_from(endpoint.host.clone()).map_err(io::Error::other)?;
        Ok(Box::new(connector.connect(name, socket).await?) as Box<dyn Socket>)
    };
    let secured = timeout(limit, handshake).await.unwrap_or_else(late);
    secured.map_err(|error| {
        let why = match tls::is_ca_as_leaf(&error) {
            true => "the server's certificate has CA:TRUE; give it as --cacert".to_owned(),
            false => error.to_string(),
        };
        Status::unavailable(format!("TLS handshake with {endpoint} failed: {why}"))
    })
}

async fn open(endpoint: &Endpoint) -> io::Result<Box<dyn Socket>> {
    if let Some(path) = &endpoint.path {
        return Ok(Box::new(UnixStream::connect(path).await?));
    }
    let tcp = TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await?;
    tcp.set_nodelay(true)?;
    Ok(Box::new(tcp))
}
