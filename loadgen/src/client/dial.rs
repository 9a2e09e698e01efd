//! Opens a connection to an endpoint.

use std::io;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::{Endpoint, Options, Status};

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
    let secured = timeout(limit, client::handshake(socket, endpoint, options, alpn)).await;
    let late = |_| {
        let why = format!("TLS handshake with {endpoint} failed: no answer within {limit:?}");
        Status::unavailable(why)
    };
    Ok(Box::new(secured.map_err(late)??))
}

async fn open(endpoint: &Endpoint) -> io::Result<Box<dyn Socket>> {
    if let Some(path) = &endpoint.path {
        return Ok(Box::new(UnixStream::connect(path).await?));
    }
    let tcp = TcpStream::connect((endpoint.host.as_str(), endpoint.port)).await?;
    tcp.set_nodelay(true)?;
    Ok(Box::new(tcp))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn a_silent_tls_server_runs_into_the_dial_timeout() {
        let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let options = Options {
            endpoints: vec![format!("https://{}", silent.local_addr().unwrap())],
            insecure_skip_tls_verify: true,
            dial_timeout: 100,
            ..Options::default()
        };
        let connecting = crate::client::Channel::connect(&options, 0);
        let ended = tokio::time::timeout(Duration::from_secs(60), connecting).await;
        assert_eq!(ended.unwrap().err().unwrap().code, Status::UNAVAILABLE);
    }
}
