//! Keeps foreign web pages out of the HTTP listeners. A browser names the page in `Origin`, which
//! must be the listener's own or be listed in `--cors`. A page can also point its own name at this
//! machine (DNS rebinding), and only `Host` gives that away.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use http::header::{HOST, ORIGIN};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

use super::parse::Head;
use super::{Response, STATUS_PAGE};
use crate::grpc::context::Client;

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
    /// `--cors`.
    origins: BTreeSet<String>,
    /// `--host-whitelist`. `None` if it is not given.
    hosts: Option<BTreeSet<String>>,
    /// The hosts in this member's own URLs.
    own_hosts: Vec<String>,
    pub has_gateway: bool,
    /// Whether OPTIONS is answered for every path.
    pub answers_options: bool,
}

impl Access {
    pub fn new(origins: &[String], hosts: &[String], has_gateway: bool) -> Self {
        // A browser leaves out its scheme's default port, which `--cors` requires.
        let short = |origin: &String| {
            let port = if origin.starts_with("https:") {
                ":443"
            } else {
                ":80"
            };
            origin.strip_suffix(port).map(str::to_owned)
        };
        let shortened = origins.iter().filter_map(short);
        Self {
            origins: origins.iter().cloned().chain(shortened).collect(),
            hosts: (!hosts.is_empty()).then(|| hosts.iter().cloned().collect()),
            own_hosts: Vec::new(),
            has_gateway,
            answers_options: true,
        }
    }

    /// Lets a browser on this machine use the `hosts` of this member's URLs.
    #[must_use]
    pub fn with_own_hosts<'a>(self, hosts: impl Iterator<Item = &'a str>) -> Self {
        let own_hosts = hosts.map(str::to_owned).collect();
        Self { own_hosts, ..self }
    }

    /// The rules of a metrics and health listener: no gateway, no CORS headers and no whitelist.
    #[must_use]
    pub fn for_pages(self) -> Self {
        Self {
            hosts: None,
            has_gateway: false,
            answers_options: false,
            ..self
        }
    }

    /// Returns 404 for the endpoints that a metrics listener hides. Access to metrics and health
    /// must not reveal the command line.
    pub fn hidden(&self, path: &str) -> Option<Response> {
        let is_hidden = !self.answers_options && ["/version", "/debug/vars"].contains(&path);
        is_hidden.then(Response::not_found)
    }

    /// Returns an error response if the request's Host or Origin is not allowed.
    pub fn refusal(&self, client: &Client, head: &Head) -> Option<Response> {
        let header = |name| {
            head.headers
                .get(name)
                .map(|it| it.to_str().unwrap_or_default())
        };
        let authority = header(HOST).unwrap_or_default();
        let unlisted = header(ORIGIN).filter(|it| !lists(&self.origins, it));
        if let Some(origin) = unlisted.filter(|it| !is_same_origin(it, authority, client)) {
            let text = format!(
                "Requests from the web page {origin:?} are not allowed. If you trust that site, \
                 add it to --cors.\n"
            );
            return Some(Response::text(StatusCode::FORBIDDEN, text).nosniff());
        }
        // A page that reads from its own site sends no Origin. Of all that GET returns, only the
        // status page has keys.
        let is_of_page = unlisted.is_some() || head.path == STATUS_PAGE;
        let is_local = |address: SocketAddr| address.ip().to_canonical().is_loopback();
        let host = without_port(authority);
        let is_allowed = match &self.hosts {
            // The certificate prevents DNS rebinding.
            _ if client.is_secured => true,
            Some(hosts) => lists(hosts, host),
            None => !is_of_page || !client.address.is_some_and(is_local) || self.is_own(host),
        };
        (!is_allowed).then(|| {
            let text = format!(
                "The Host header {host:?} is not allowed. If the name is correct, add it to \
                 --host-whitelist.\nThis check protects against DNS rebinding attacks \
                 (CVE-2018-5702).\n"
            );
            Response::text(StatusCode::MISDIRECTED_REQUEST, text).nosniff()
        })
    }

    /// Whether `host` is no name that a stranger's DNS server could point at this machine.
    fn is_own(&self, host: &str) -> bool {
        let last_label = host.rsplit('.').next().unwrap_or_default();
        host.is_empty()
            || host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok()
            || last_label.eq_ignore_ascii_case("localhost")
            || (self.own_hosts.iter()).any(|own| own.eq_ignore_ascii_case(host))
    }

    /// Returns the CORS response headers, or none if the request's origin is not listed.
    pub fn cors(&self, request: &HeaderMap) -> Vec<(HeaderName, HeaderValue)> {
        let origin = match self.origins.contains(ALL) {
            _ if !self.answers_options => None,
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

fn lists(list: &BTreeSet<String>, item: &str) -> bool {
    list.contains(ALL) || list.contains(item)
}

/// Whether the page at `origin` asks its own site, whose host and port are `authority`. A proxy may
/// have ended the page's TLS.
fn is_same_origin(origin: &str, authority: &str, client: &Client) -> bool {
    let plain = || {
        origin
            .strip_prefix("http://")
            .filter(|_| !client.is_secured)
    };
    let site = origin.strip_prefix("https://").or_else(plain);
    site.is_some_and(|site| site.eq_ignore_ascii_case(authority))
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
