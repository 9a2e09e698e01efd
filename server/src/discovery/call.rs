//! Makes blocking unary gRPC calls, one connection each. Discovery runs before any executor starts.

use std::io::{self, IoSlice, Read, Write};
use std::net::TcpStream;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use client::{Keep, frame};
use prost::Message;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::config::Url;
use crate::resolver::describe_error;

/// Response size limit; ample for a few members at one line each.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

type CallError = Box<dyn std::error::Error>;

/// An endpoint with its credentials and timeouts.
#[derive(Debug)]
pub struct Caller {
    pub endpoint: Url,
    pub tls: Option<Arc<ClientConfig>>,
    pub dial_timeout: Duration,
    pub request_timeout: Duration,
    /// The token from the server's Auth service.
    pub token: Option<String>,
}

impl Caller {
    /// # Errors
    /// The server is unreachable, times out or returns an error.
    pub fn call<A: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<A, String> {
        let request = frame(&mut BytesMut::new(), request);
        let response = self.connect().and_then(|tcp| match &self.tls {
            None => self.exchange(tcp, "http", path, request),
            Some(tls) => {
                let host = ServerName::try_from(self.endpoint.host().to_owned())?;
                let session = ClientConnection::new(tls.clone(), host)?;
                self.exchange(StreamOwned::new(session, tcp), "https", path, request)
            }
        });
        response.map_err(|error| format!("{}: {error}", self.endpoint))
    }

    /// Connects to the first of the endpoint's addresses that accepts.
    fn connect(&self) -> Result<TcpStream, CallError> {
        let mut last = "cannot resolve the host name".to_owned();
        for addr in self.endpoint.addresses() {
            match TcpStream::connect_timeout(&addr, self.dial_timeout) {
                Ok(tcp) => {
                    let limit = Some(self.request_timeout.max(Duration::from_millis(1)));
                    tcp.set_read_timeout(limit)?;
                    tcp.set_write_timeout(limit)?;
                    return Ok(tcp);
                }
                Err(error) => last = describe_error(&error),
            }
        }
        Err(last.into())
    }

    /// Polls the connection and the call in turn. No waker is needed, because reads block.
    fn exchange<A: Message + Default>(
        &self,
        io: impl Read + Write + Unpin,
        scheme: &'static str,
        path: &str,
        request: Bytes,
    ) -> Result<A, CallError> {
        let begun = Instant::now();
        let url = self.endpoint.as_str();
        let authority = url.split_once("://").map_or(url, |(_, rest)| rest);
        let io = Blocking {
            io,
            may_read: false,
        };
        let (transport, connection) = client::open(io, scheme, authority.to_owned());
        if let Some(token) = &self.token {
            transport.set_token(token.clone());
        }
        let body = transport.call(path, request, Keep::Whole, true)?;
        let (mut connection, mut response) = (pin!(connection), pin!(body.unary()));
        let cx = &mut Context::from_waker(Waker::noop());
        loop {
            let is_closed = connection.as_mut().poll(cx).is_ready();
            if body.received_bytes() > RESPONSE_BYTES_MAX {
                return Err(format!("the response exceeds {RESPONSE_BYTES_MAX} bytes").into());
            }
            if let Poll::Ready(response) = response.as_mut().poll(cx) {
                return Ok(response?);
            }
            if is_closed {
                return Err("the server closed the connection".into());
            }
            if begun.elapsed() > self.request_timeout {
                return Err("timed out".into());
            }
        }
    }
}

/// Presents a blocking stream as an asynchronous one. The client writes only once a read is
/// pending, so every other read is: it has always written before it blocks.
struct Blocking<T> {
    io: T,
    may_read: bool,
}

fn ready<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    Poll::Ready(result.map_err(|error| io::Error::other(describe_error(&error))))
}

impl<T: Read + Unpin> AsyncRead for Blocking<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let may_read = self.may_read;
        self.may_read = !may_read;
        if !may_read {
            return Poll::Pending;
        }
        let read = self.io.read(buf.initialize_unfilled());
        ready(read.map(|len| buf.advance(len)))
    }
}

impl<T: Write + Unpin> AsyncWrite for Blocking<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        ready(self.io.write(buf))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        ready(self.io.write_vectored(bufs))
    }

    fn poll_flush(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready(self.io.flush())
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_flush(cx)
    }
}
