//! etcd's HTTP access control, configured per kind of listener: the host whitelist, which prevents
//! DNS rebinding, and the allowed CORS origins.

use std::collections::BTreeSet;

use http::header::{HOST, ORIGIN};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::Response;

const ALL: &str = "*";

/// CORS headers sent along with `Access-Control-Allow-Origin`.
const CORS: [(HeaderName, &str); 2] = [
    (
        http::header::ACCESS_CONTROL_ALLOW_HEADERS,
        "accept, content-type, authorization",
    ),
    (
        http::header::ACCESS_CONTROL_ALLOW_METHODS,
        "POST, GET, OPTIONS, PUT, DELETE",
    ),
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Access {
    origins: BTreeSet<String>,
    /// Allowed host names. `None` allows all.
    hosts: Option<BTreeSet<String>>,
    pub has_gateway: bool,
    /// Whether OPTIONS is answered for every path.
    pub answers_options: bool,
}

impl Access {
    pub fn new(origins: &[String], hosts: &[String], has_gateway: bool) -> Self {
        let all = hosts.is_empty() || hosts.iter().any(|host| host == ALL);
        Self {
            origins: origins.iter().cloned().collect(),
            hosts: (!all).then(|| hosts.iter().cloned().collect()),
            has_gateway,
            answers_options: true,
        }
    }

    /// The rules of a metrics and health listener: no gateway, no CORS and any host name.
    pub fn pages() -> Self {
        Self {
            origins: BTreeSet::new(),
            hosts: None,
            has_gateway: false,
            answers_options: false,
        }
    }

    /// Returns 404 for the endpoints that a metrics listener hides. Access to metrics and health
    /// must not reveal the command line.
    pub fn hidden(&self, path: &str) -> Option<Response> {
        let is_hidden = !self.answers_options && ["/version", "/debug/vars"].contains(&path);
        is_hidden.then(Response::not_found)
    }

    /// Returns an error response if the Host header is not on the whitelist.
    pub fn refusal(&self, headers: &HeaderMap) -> Option<Response> {
        let hosts = self.hosts.as_ref()?;
        let named = headers.get(HOST).and_then(|host| host.to_str().ok());
        let host = without_port(named.unwrap_or_default());
        if hosts.contains(host) {
            return None;
        }
        let text = format!(
            "The Host header {host:?} is not allowed. If the name is correct, add it to \
             --host-whitelist.\nThis check protects against DNS rebinding attacks \
             (CVE-2018-5702).\n"
        );
        Some(Response::text(StatusCode::MISDIRECTED_REQUEST, text).nosniff())
    }

    /// Returns the CORS response headers, or none if the request's origin is not allowed.
    pub fn cors(&self, request: &HeaderMap) -> Vec<(HeaderName, HeaderValue)> {
        let origin = match self.origins.contains(ALL) {
            true => Some(HeaderValue::from_static(ALL)),
            false => request
                .get(ORIGIN)
                .filter(|origin| origin.to_str().is_ok_and(|o| self.origins.contains(o)))
                .cloned(),
        };
        let Some(origin) = origin else {
            return Vec::new();
        };
        let mut headers: Vec<_> = CORS
            .iter()
            .map(|(name, value)| (name.clone(), HeaderValue::from_static(value)))
            .collect();
        headers.push((http::header::ACCESS_CONTROL_ALLOW_ORIGIN, origin));
        headers
    }
}

/// Strips the port and any IPv6 brackets. As in Go, a host without a port is left unchanged.
fn without_port(host: &str) -> &str {
    match host.rsplit_once(':') {
        Some((address, port)) if !port.contains(']') => {
            match address.strip_prefix('[').and_then(|a| a.strip_suffix(']')) {
                Some(inner) => inner,
                None if address.contains(':') => host,
                None => address,
            }
        }
        _ => host,
    }
}
