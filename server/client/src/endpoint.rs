//! Parses endpoints.

use std::fmt;
use std::path::PathBuf;

use http::uri::Authority;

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
        let bad = |why: &str| {
            format!("invalid endpoint {text:?}: {why}; expected one such as http://127.0.0.1:2379")
        };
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
            Some(_) => return Err(bad("the scheme must be http or https, unix or unixs")),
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
            port: port.ok_or_else(|| bad("the port must be a number below 65536"))?,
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
