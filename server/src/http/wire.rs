//! HTTP/1 socket I/O and response encoding, shared by the HTTP endpoints and the JSON gateway.

use std::future::Future;
use std::io::{self, Write as _};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::{Duration, SystemTime};

use bytes::BytesMut;
use futures::future::{Either, select};
use http::{HeaderName, HeaderValue, StatusCode};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, ReadBuf};

use super::Response;

/// Time allowed for a client to send a complete request, counted from its first bytes.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// Per-core limit on incomplete bodies. Above it, only small bodies are accepted.
pub const BODIES_BYTES_MAX: usize = 128 << 20;

pub const SMALL_BODY_BYTES: usize = 64 << 10;

const READ_BYTES: usize = 8 << 10;

/// Appends up to `READ_BYTES` of input to `buf`. Returns the number of bytes read, or 0 at EOF.
pub fn poll_fill<IO: AsyncRead + Unpin>(
    io: &mut IO,
    buf: &mut BytesMut,
    cx: &mut Context<'_>,
) -> Poll<io::Result<usize>> {
    let mut space = [0; READ_BYTES];
    let mut read = ReadBuf::new(&mut space);
    ready!(Pin::new(io).poll_read(cx, &mut read))?;
    buf.extend_from_slice(read.filled());
    Poll::Ready(Ok(read.filled().len()))
}

/// Sends all of `bytes` before `timeout` ends.
pub async fn write<IO: AsyncWrite + Unpin>(
    io: &mut IO,
    bytes: &[u8],
    timeout: impl Future<Output = ()>,
) -> io::Result<()> {
    let sent = pin!(async {
        io.write_all(bytes).await?;
        io.flush().await
    });
    match select(sent, pin!(timeout)).await {
        Either::Left((sent, _)) => sent,
        Either::Right(_) => Err(io::ErrorKind::TimedOut.into()),
    }
}

#[derive(Clone, Copy)]
pub struct ResponseOptions {
    /// Omit the body, for a HEAD request.
    pub head_only: bool,
    pub keep_alive: bool,
    pub is_1_1: bool,
}

impl ResponseOptions {
    /// For the last response before the connection closes.
    pub const LAST: ResponseOptions = ResponseOptions {
        head_only: false,
        keep_alive: false,
        is_1_1: true,
    };

    pub fn begin(self, out: &mut Vec<u8>, status: StatusCode) {
        let version = if self.is_1_1 { "1.1" } else { "1.0" };
        let reason = status.canonical_reason().unwrap_or("");
        let date = httpdate::fmt_http_date(SystemTime::now());
        // Writing to a Vec cannot fail.
        let _ = write!(
            out,
            "HTTP/{version} {} {reason}\r\nDate: {date}\r\n",
            status.as_u16()
        );
        match (self.keep_alive, self.is_1_1) {
            (false, _) => out.extend_from_slice(b"Connection: close\r\n"),
            (true, false) => out.extend_from_slice(b"Connection: keep-alive\r\n"),
            (true, true) => {}
        }
    }
}

/// Appends a header, with a capital for each word of its name. Go spells names so, and some clients
/// of etcd know no other spelling.
pub fn write_header(out: &mut Vec<u8>, name: &HeaderName, value: &HeaderValue) {
    for word in name.as_str().split_inclusive('-') {
        let start = out.len();
        out.extend_from_slice(word.as_bytes());
        out[start].make_ascii_uppercase();
    }
    out.extend_from_slice(b": ");
    out.extend_from_slice(value.as_bytes());
    out.extend_from_slice(b"\r\n");
}

pub fn encode(response: &Response, options: ResponseOptions) -> Vec<u8> {
    let mut out = Vec::with_capacity(256 + response.body.len());
    options.begin(&mut out, response.status);
    for (name, value) in &response.headers {
        write_header(&mut out, name, value);
    }
    // Writing to a Vec cannot fail.
    let _ = write!(out, "Content-Length: {}\r\n\r\n", response.body.len());
    if !options.head_only {
        out.extend_from_slice(&response.body);
    }
    out
}
