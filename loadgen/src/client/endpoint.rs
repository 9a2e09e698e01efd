//! Parses and dials endpoints.

use std::path::PathBuf;
use std::{fmt, io};

use http::uri::Authority;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;

use super::{Options, Status, tls};

/// A TCP or Unix connection, with or without TLS.
pub(super) trait Socket: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Socket for T {}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    pub tls: bool,
    /// Host name or IP address, which the server's certificate must have. IPv6 addresses have no
    /// brackets. For a Unix socket, its file name up to any colon.
    pub host: String,
    pub port: u16,
    /// The Unix socket to connect to instead of `host` and `port`.
    pub path: Option<PathBuf>,
}

impl Endpoint {
    /// Parses an endpoint as etcdctl does. `wants_tls` decides for `unix:` and for no scheme.
    ///
    /// # Errors
    /// A message describing why the endpoint is invalid.
    pub fn parse(text: &str, wants_tls: bool) -> Result<Endpoint, String> {
        let bad =
            |why: &str| format!("{text:?} is no endpoint such as http://127.0.0.1:2379: {why}");
        if let Some((scheme @ ("unix" | "unixs"), rest)) = text.split_once(':') {
            let path = PathBuf::from(rest.strip_prefix("//").unwrap_or(rest));
            let name = path.file_name().ok_or_else(|| bad("there is no path"))?;
            let name = name.to_string_lossy();
            return Ok(Endpoint {
                tls: wants_tls || scheme == "unixs",
                host: name.split(':').next().unwrap_or_default().to_owned(),
                port: 0,
                path: Some(path),
            });
        }
        // Reports quote their endpoints, so a password must not get past this point.
        if text.contains('@') {
            return Err("an endpoint must not contain a user or password: give --user".to_owned());
        }
        let (tls, rest) = match text.split_once("://") {
            None => (wants_tls, text),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            Some(_) => return Err(bad("the scheme has to be http or https, unix or unixs")),
        };
        let rest = match rest.split(['/', '?', '#']).next().unwrap_or_default() {
            port if port.starts_with(':') => format!("localhost{port}"),
            address => address.to_owned(),
        };
        let authority = Authority::try_from(rest.as_str()).map_err(|e| bad(&e.to_string()))?;
        let host = authority.host();
        let port = match rest == host {
            true => Some(2379),
            false => authority.port_u16(),
        };
        Ok(Endpoint {
            tls,
            host: host.trim_matches(['[', ']']).to_owned(),
            port: port.ok_or_else(|| bad("the port has to be a number below 65536"))?,
            path: None,
        })
    }

    /// Host and port, as in a URL.
    pub fn authority(&self) -> String {
        match self.path {
            Some(_) => "localhost".to_owned(),
            None if self.host.contains(':') => format!("[{}]:{}", self.host, self.port),
            None => format!("{}:{}", self.host, self.port),
        }
    }

    /// Connects, and offers the application protocol `alpn` if the endpoint uses TLS.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for unusable TLS files, or `UNAVAILABLE` with the address and the cause.
    pub(super) async fn dial(
        &self,
        options: &Options,
        alpn: &[u8],
    ) -> Result<Box<dyn Socket>, Status> {
        let limit = options.dial_limit();
        let late = |_| Err(io::Error::other(format!("no answer within {limit:?}")));
        let socket = timeout(limit, self.open()).await.unwrap_or_else(late);
        let refused = |e| Status::unavailable(format!("cannot connect to {self}: {e}"));
        let socket = socket.map_err(refused)?;
        if !self.tls {
            return Ok(socket);
        }
        let connector = tls::connector(options, alpn);
        let connector = connector.map_err(|why| Status::new(Status::INVALID_ARGUMENT, why))?;
        let handshake = async {
            let name = ServerName::try_from(self.host.clone()).map_err(io::Error::other)?;
            Ok(Box::new(connector.connect(name, socket).await?) as Box<dyn Socket>)
        };
        let secured = timeout(limit, handshake).await.unwrap_or_else(late);
        secured.map_err(|error| {
            let why = match tls::is_ca_as_leaf(&error) {
                true => "its certificate is a CA's (CA:TRUE): give that one as --cacert".to_owned(),
                false => error.to_string(),
            };
            Status::unavailable(format!("no TLS with {self}: {why}"))
        })
    }

    async fn open(&self) -> io::Result<Box<dyn Socket>> {
        if let Some(path) = &self.path {
            return Ok(Box::new(UnixStream::connect(path).await?));
        }
        let tcp = TcpStream::connect((self.host.as_str(), self.port)).await?;
        tcp.set_nodelay(true)?;
        Ok(Box::new(tcp))
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.path {
            Some(path) => path.display().fmt(f),
            None => f.write_str(&self.authority()),
        }
    }
}

#[cfg(test)]
mod tests;
