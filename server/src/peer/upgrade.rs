//! The HTTP exchange that opens a member's connection. It is a WebSocket handshake, because that is
//! the one upgrade that proxies and sidecars pass without being told to. A hello and Stoa's own
//! frames follow it.
//!
//! The request is recognized by its path. nginx drops the `Upgrade` header unless it is configured
//! to keep it, and still turns the connection into a tunnel when the response is 101.

use std::io;

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncReadExt};

use super::hello::{self, UNVERSIONED};
use super::pages::SHARDS_HEADER;
use crate::config::Url;
use crate::http::gateway::websocket;
use crate::http::parse::{SMALL_HEAD_BYTES, take_head};

/// Below `/raft`, like the streams of etcd's members.
const PATH: &str = "/raft/stoa";

const HEADERS_MAX: usize = 64;

/// What a caller asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    /// A member's connection. Holds the response that grants it.
    Upgrade(String),
    /// The page at this path.
    Page(String),
}

/// The request for a connection to the member at `url`.
pub fn request(url: &Url) -> String {
    format!(
        "GET {PATH} HTTP/1.1\r\nHost: {}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: c3RvYSBwZWVyIG1lbWJlcg==\r\n\r\n",
        url.authority()
    )
}

/// Reads a head byte by byte, so that what follows it stays in the stream.
///
/// # Errors
/// The connection has failed.
pub async fn read_head(mut io: impl AsyncRead + Unpin) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    while !is_whole(&head) {
        head.push(io.read_u8().await?);
    }
    Ok(head)
}

/// Whether `head` is complete, or cannot become an HTTP head.
pub fn is_whole(head: &[u8]) -> bool {
    let is_other = head == hello::MAGIC || head.first().is_some_and(|it| !it.is_ascii_uppercase());
    is_other
        || head.ends_with(b"\n\r\n")
        || head.ends_with(b"\n\n")
        || head.len() >= SMALL_HEAD_BYTES
}

/// Parses the head of a request. `None` if it is malformed.
pub fn read_request(head: &[u8]) -> Option<Request> {
    let head = take_head(&mut BytesMut::from(head), &mut 0).ok()??;
    match head.path == PATH {
        true => websocket::accept(&head.headers).map(Request::Upgrade),
        false => Some(Request::Page(head.path)),
    }
}

/// Checks the head of the response to [`request`].
///
/// # Errors
/// The upgrade was not granted. The message says by what.
pub fn check_response(head: &[u8]) -> io::Result<()> {
    let mut slots = [httparse::EMPTY_HEADER; HEADERS_MAX];
    let mut response = httparse::Response::new(&mut slots);
    let is_http = response.parse(head).is_ok_and(|it| it.is_complete());
    let is_ours = |header: &httparse::Header| header.name.eq_ignore_ascii_case(SHARDS_HEADER);
    Err(io::Error::other(match response.code.filter(|_| is_http) {
        Some(101) => return Ok(()),
        Some(404) if response.headers.iter().any(is_ours) => hello::too_old(UNVERSIONED),
        Some(code) => format!("HTTP {code} {}", response.reason.unwrap_or_default()),
        None => "the response is not HTTP".to_owned(),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_works_without_hop_by_hop_headers() {
        let whole = request(&Url::parse("http://a.example:2380").unwrap());
        assert!(whole.contains("Host: a.example:2380\r\n"));
        let proxied = whole.replace("HTTP/1.1", "HTTP/1.0");
        let proxied = proxied.replace("Upgrade\r\nUpgrade: websocket", "close");
        for head in [whole, proxied].map(String::into_bytes) {
            assert!((0..=head.len()).all(|len| is_whole(&head[..len]) == (len == head.len())));
            let Some(Request::Upgrade(response)) = read_request(&head) else {
                panic!("not granted");
            };
            check_response(response.as_bytes()).unwrap();
        }
    }

    #[test]
    fn failed_upgrade_error_describes_response() {
        for (head, why) in [
            ("HTTP/1.1 502 Bad Gateway\r\n\r\n", "HTTP 502 Bad Gateway"),
            ("HTTP/1.1 404 Not Found\r\n\r\n", "HTTP 404"),
            ("HTTP/1.1 404 No\r\nx-stoa-shards: 1\r\n\r\n", "protocol 5"),
            ("HTTP/1.1 101 Swi", "not HTTP"),
            ("\x15", "not HTTP"),
        ] {
            let error = check_response(head.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
