//! Listener and member URLs, validated like etcd's `types.NewURLs`: exactly a scheme, host and
//! port, or a Unix socket path. The original text is kept because member IDs are hashes of it.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};

use http::uri::Authority;

/// What separates an IPv6 address from its zone in a URL, as in `[fe80::1%25eth0]`.
const ZONE: &str = "%25";

/// A validated URL. Sorts by its text, which is the order in which etcd hashes member URLs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Url {
    text: String,
    host: String,
    port: u16,
    /// The path of a `unix://` or `unixs://` URL, which has no host or port.
    socket: Option<PathBuf>,
    is_tls: bool,
}

/// Where a connection to a URL goes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Destination {
    Address(SocketAddr),
    File(PathBuf),
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(addr) => addr.fmt(f),
            Self::File(path) => path.display().fmt(f),
        }
    }
}

impl Url {
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Some(url) = Self::parse_socket(text) {
            return url;
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return Err(format!(
                "{text:?} is not a URL; write it like http://127.0.0.1:2379"
            ));
        };
        let bad = |why: &str| Err(format!("{text:?}: {why}"));
        let is_tls = match scheme.to_ascii_lowercase().as_str() {
            "http" => false,
            "https" => true,
            _ => {
                return bad(&format!(
                    "unknown scheme {scheme:?}; use http://, https://, unix:// or unixs://"
                ));
            }
        };
        if rest.contains(['/', '?', '#']) {
            return bad("the URL must not have a path; end it after the port");
        }
        if rest.contains('@') {
            return bad("the URL must not have a user name; write host:port");
        }
        if rest.contains(|c: char| c.is_whitespace() || c.is_control()) {
            return bad("the host contains whitespace");
        }
        let Some((host, port)) = host_and_port(rest) else {
            return bad("the address is not of the form host:port");
        };
        Ok(Self {
            text: text.to_owned(),
            host: host.replacen(ZONE, "%", 1),
            port,
            socket: None,
            is_tls,
        })
    }

    /// Parses a URL that must not be a Unix socket.
    ///
    /// # Errors
    /// A one-line description of the problem.
    pub fn of_host(text: &str) -> Result<Self, String> {
        let url = Self::parse(text)?;
        match url.socket {
            None => Ok(url),
            Some(_) => Err(format!(
                "{text:?}: a Unix socket cannot be used here; give http:// or https://"
            )),
        }
    }

    /// Parses `unix:` or `unixs:`, an optional `//` and a path, as etcd does.
    fn parse_socket(text: &str) -> Option<Result<Self, String>> {
        let (scheme, rest) = text.split_once(':')?;
        let is_tls = match scheme.to_ascii_lowercase().as_str() {
            "unix" => false,
            "unixs" => true,
            _ => return None,
        };
        let path = rest.strip_prefix("//").unwrap_or(rest);
        if path.is_empty() {
            return Some(Err(format!(
                "{text:?}: give the path of the socket, as in unix:///run/stoa.sock"
            )));
        }
        Some(Ok(Self {
            text: text.to_owned(),
            host: String::new(),
            port: 0,
            socket: Some(path.into()),
            is_tls,
        }))
    }

    /// The path of a Unix socket, if it is one.
    pub fn socket(&self) -> Option<&Path> {
        self.socket.as_deref()
    }

    /// Whether it is `https://` or `unixs://`.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }

    /// The normalized socket path or address, for detecting conflicts; `[::]` counts as 0.0.0.0.
    /// `None` for port 0, which never conflicts, and for URLs that cannot be bound.
    pub fn place(&self) -> Option<String> {
        if let Some(path) = &self.socket {
            return Some(path.display().to_string());
        }
        let addr = self.bind_addr().ok().filter(|addr| addr.port() != 0)?;
        Some(match addr.ip().is_unspecified() {
            true => format!("0.0.0.0:{}", addr.port()),
            false => addr.to_string(),
        })
    }

    /// An IP address or a name; empty for a Unix socket.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// `host:port` for an HTTP request. A socket file may have a name of that form, as in etcd; any
    /// other counts as `localhost`.
    pub fn authority(&self) -> &str {
        let rest = self.text.split_once("://").map_or("", |(_, rest)| rest);
        host_and_port(rest).map_or("localhost", |_| rest)
    }

    /// The host that a server's certificate must be valid for.
    pub fn server_name(&self) -> &str {
        host_and_port(self.authority()).map_or("localhost", |(host, _)| without_zone(host))
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn as_str(&self) -> &str {
        &self.text
    }

    /// The address to listen on, for all but Unix sockets. As in etcd the host has to be an IP
    /// address or `localhost`, which is the IPv4 loopback. As in Go, `::ffff:A.B.C.D` is IPv4.
    pub fn bind_addr(&self) -> Result<SocketAddr, String> {
        if self.socket.is_some() {
            return Err(format!("{:?} has a path and no address", self.text));
        }
        if self.host == "localhost" {
            return Ok(SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), self.port));
        }
        match self.host.parse::<IpAddr>() {
            Ok(ip) => Ok(SocketAddr::new(ip.to_canonical(), self.port)),
            Err(_) => Err(format!(
                "{:?}: give an IP address to listen on, not a name",
                self.text
            )),
        }
    }
}

impl Url {
    /// Resolves the addresses to connect to; empty on failure. May block on DNS.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        let found = (self.host.as_str(), self.port).to_socket_addrs();
        found.map(Iterator::collect).unwrap_or_default()
    }

    /// Like [`Url::addresses`], for a URL that may be a Unix socket.
    pub fn destinations(&self) -> Vec<Destination> {
        match &self.socket {
            Some(path) => vec![Destination::File(path.clone())],
            None => Vec::from_iter(self.addresses().into_iter().map(Destination::Address)),
        }
    }
}

/// Parses `--cors` as etcd does: `*`, or URLs with host and port.
pub fn parse_origins(text: &str) -> Result<Vec<String>, String> {
    match text {
        "" => return Ok(Vec::new()),
        "*" => return Ok(vec![text.to_owned()]),
        _ => {}
    }
    let origin = |text: &str| {
        let text = text.trim();
        Url::parse(text).map(|_| text.to_owned())
    };
    text.split(',').map(origin).collect()
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// Parses a comma-separated list, then sorts and deduplicates it as etcd does.
pub fn parse_list(text: &str) -> Result<Vec<Url>, String> {
    if text.trim().is_empty() {
        return Err("no URL given; write it like http://127.0.0.1:2379".to_owned());
    }
    let mut urls = text
        .split(',')
        .map(Url::parse)
        .collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    urls.dedup();
    Ok(urls)
}

pub fn join(urls: &[Url]) -> String {
    urls.iter().map(Url::as_str).collect::<Vec<_>>().join(",")
}

fn without_zone(host: &str) -> &str {
    host.split_once(ZONE).map_or(host, |(address, _)| address)
}

/// Splits `host:port`. An IPv6 address has brackets in `text`, and none in the result.
fn host_and_port(text: &str) -> Option<(&str, u16)> {
    let authority = Authority::try_from(text).ok()?;
    let (host, port) = (authority.host(), authority.port()?);
    let host = text
        .strip_suffix(&format!(":{}", port.as_str()))
        .filter(|it| *it == host)?;
    let host = match host.strip_circumfix('[', ']') {
        Some(address) => without_zone(address)
            .parse::<Ipv6Addr>()
            .map(|_| address)
            .ok()?,
        None => host,
    };
    Some((host, port.as_u16()))
}

#[cfg(test)]
mod tests;
