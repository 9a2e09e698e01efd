//! HTTP/1.1 on the gRPC port: health, version, metrics and the JSON gateway. `listen::conn` passes
//! connections to [`serve`], which routes `/v3/` to the gateway and everything else to a
//! [`Handler`] supplied by `node`.

pub mod access;
mod body_reader;
pub mod front;
pub mod gateway;
pub mod gzip;
pub mod parse;
mod path;
pub mod serve;
mod wire;

use std::future::Future;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, StatusCode};
use parse::Head;

/// The path of the status page.
pub const STATUS_PAGE: &str = "/stoa/";

#[derive(Debug)]
pub struct Request {
    pub head: Head,
    /// The body, at most [`parse::body_max`] bytes. For a bidirectional stream, the part received
    /// so far.
    pub body: Bytes,
    pub peer: Option<SocketAddr>,
    /// The name in the client certificate, if it serves as the user name.
    pub certified: Option<Arc<str>>,
}

/// An HTTP response. Length and connection headers are added when it is written.
#[derive(Clone, Debug)]
pub struct Response {
    pub status: StatusCode,
    pub headers: HeaderMap,
    pub body: Bytes,
}

impl Response {
    pub fn new(status: StatusCode, content_type: &'static str, body: impl Into<Bytes>) -> Self {
        let mut headers = HeaderMap::new();
        let content_type = HeaderValue::from_static(content_type);
        headers.insert(http::header::CONTENT_TYPE, content_type);
        Self {
            status,
            headers,
            body: body.into(),
        }
    }

    pub fn text(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self::new(status, "text/plain; charset=utf-8", body)
    }

    pub fn json(status: StatusCode, body: impl Into<Bytes>) -> Self {
        Self::new(status, "application/json", body)
    }

    /// The 404 response of Go's HTTP server.
    pub fn not_found() -> Self {
        Self::text(StatusCode::NOT_FOUND, "404 page not found\n").nosniff()
    }

    /// Disables content sniffing in browsers, as Go's server does for errors.
    #[must_use]
    pub fn nosniff(mut self) -> Self {
        let value = HeaderValue::from_static("nosniff");
        self.headers
            .insert(http::header::X_CONTENT_TYPE_OPTIONS, value);
        self
    }
}

pub trait Handler: 'static {
    /// Answers one request; [`Response::not_found`] for unknown paths.
    fn handle(&self, request: Request) -> impl Future<Output = Response>;
}
