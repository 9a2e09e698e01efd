//! Writes and reads HTTP/1 messages, for the short exchanges that need no server: with peers, and
//! for metrics. `httparse` does the parsing.
//!
//! No client crate fits, because some exchanges block and others do not, and an upgrade must leave
//! the stream unread.

use std::io::{self, Read};
use std::time::{Duration, Instant};

use httparse::{EMPTY_HEADER, Header, Status};

const HEADERS_MAX: usize = 100;
const HEAD_BYTES_MAX: usize = 16 << 10;

/// A request line or status line, the headers, and the empty line that ends them.
pub fn head<T: AsRef<[u8]>>(line: impl AsRef<[u8]>, headers: &[(T, T)]) -> Vec<u8> {
    let mut head = [line.as_ref(), b"\r\n"].concat();
    for (name, value) in headers {
        for part in [name.as_ref(), b": ", value.as_ref(), b"\r\n"] {
            head.extend_from_slice(part);
        }
    }
    head.extend_from_slice(b"\r\n");
    head
}

/// The only request of a connection.
pub fn get(host: &str, path: &str) -> Vec<u8> {
    let headers = [("Host", host), ("Connection", "close")];
    head(format!("GET {path} HTTP/1.1"), &headers)
}

/// The last response of a connection. `status` is a code and its reason.
pub fn response(status: &str, headers: &[(&str, &str)], body: impl AsRef<[u8]>) -> Vec<u8> {
    let body = body.as_ref();
    let len = body.len().to_string();
    let headers = [
        headers,
        &[("Connection", "close"), ("Content-Length", &len)],
    ]
    .concat();
    [head(format!("HTTP/1.1 {status}"), &headers), body.into()].concat()
}

/// Whether `head` is complete, or cannot become a head.
pub fn is_whole(head: &[u8]) -> bool {
    head.first().is_some_and(|it| !it.is_ascii_uppercase())
        || head.ends_with(b"\n\r\n")
        || head.ends_with(b"\n\n")
        || head.len() >= HEAD_BYTES_MAX
}

/// Reads a head byte by byte, so that what follows stays in the stream, or as much of it as comes
/// before the stream ends. The caller limits the time of each read.
///
/// # Errors
/// A read fails, or would begin after `limit`.
pub fn read_head(mut io: impl Read, limit: Duration) -> io::Result<Vec<u8>> {
    let (begun, mut head, mut byte) = (Instant::now(), Vec::new(), [0]);
    while !is_whole(&head) {
        if begun.elapsed() > limit {
            return Err(io::ErrorKind::TimedOut.into());
        }
        match io.read_exact(&mut byte) {
            Ok(()) => head.extend(byte),
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => break,
            Err(error) => return Err(error),
        }
    }
    Ok(head)
}

/// The method of a request, and its path without the query. `None` if `head` is malformed.
pub fn method_and_path(head: &[u8]) -> Option<(&str, &str)> {
    let mut slots = [EMPTY_HEADER; HEADERS_MAX];
    let mut request = httparse::Request::new(&mut slots);
    request.parse(head).ok().filter(Status::is_complete)?;
    request.method.zip(request.path?.split('?').next())
}

pub struct Response<'a> {
    pub code: u16,
    pub reason: &'a str,
    pub headers: Vec<Header<'a>>,
    /// What follows the head.
    pub body: &'a [u8],
}

impl<'a> Response<'a> {
    /// Returns `None` while the head is incomplete.
    pub fn parse(bytes: &'a [u8]) -> Result<Option<Self>, httparse::Error> {
        let mut slots = [EMPTY_HEADER; HEADERS_MAX];
        let mut head = httparse::Response::new(&mut slots);
        let Status::Complete(len) = head.parse(bytes)? else {
            return Ok(None);
        };
        Ok(Some(Self {
            code: head.code.unwrap_or_default(),
            reason: head.reason.unwrap_or_default(),
            headers: head.headers.to_vec(),
            body: &bytes[len..],
        }))
    }

    pub fn header(&self, name: &str) -> Option<&'a str> {
        let mut headers = self.headers.iter();
        let found = headers.find(|header| header.name.eq_ignore_ascii_case(name))?;
        str::from_utf8(found.value).ok()
    }
}

#[cfg(test)]
mod tests;
