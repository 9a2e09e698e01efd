//! The HTTP exchange that opens a member's connection. It is a WebSocket handshake, because that is
//! the one upgrade that proxies and sidecars pass without being told to. A hello and Stoa's own
//! frames follow it.
//!
//! The request is recognized by its path. nginx drops the `Upgrade` header unless it is configured
//! to keep it, and still turns the connection into a tunnel when the response is 101.

use std::io;

use bytes::BytesMut;
pub use client::http1::is_whole;
use client::http1::{self, Response};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::config::Url;
use crate::http::gateway::websocket;
use crate::http::parse::take_head;

/// Below `/raft`, like the streams of etcd's members.
const PATH: &str = "/raft/stoa";

/// What a caller asks for.
#[derive(Debug, PartialEq, Eq)]
pub enum Request {
    /// A member's connection. Holds the response that grants it.
    Upgrade(String),
    /// The page at this path.
    Page(String),
}

/// The request for a connection to the member at `url`.
pub fn request(url: &Url) -> Vec<u8> {
    let headers = [
        ("Host", url.authority()),
        ("Connection", "Upgrade"),
        ("Upgrade", "websocket"),
        ("Sec-WebSocket-Version", "13"),
        ("Sec-WebSocket-Key", "c3RvYSBwZWVyIG1lbWJlcg=="),
    ];
    http1::head(format!("GET {PATH} HTTP/1.1"), &headers)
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
    Err(io::Error::other(
        match Response::parse(head).ok().flatten() {
            Some(it) if it.code == 101 => return Ok(()),
            // A proxy that cannot reach the member says so with these codes.
            Some(it) if (502..=504).contains(&it.code) => {
                format!("HTTP {} {}", it.code, it.reason)
            }
            Some(it) => format!(
                "HTTP {} {}; a proxy between members must allow WebSocket upgrades of {PATH}",
                it.code, it.reason
            ),
            None => "the response is not HTTP".to_owned(),
        },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn upgrade_works_without_hop_by_hop_headers() {
        let whole = request(&Url::parse("http://a.example:2380").unwrap());
        let whole = String::from_utf8(whole).unwrap();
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
            ("HTTP/1.1 403 Forbidden\r\n\r\n", "allow WebSocket upgrades"),
            ("HTTP/1.1 200 OK\r\n\r\n", "allow WebSocket upgrades"),
            ("HTTP/1.1 404 Not Found\r\n\r\n", "HTTP 404"),
            ("HTTP/1.1 101 Swi", "not HTTP"),
            ("\x15", "not HTTP"),
        ] {
            let error = check_response(head.as_bytes()).unwrap_err().to_string();
            assert!(error.contains(why), "{error}");
        }
    }
}
