//! A blocking unary gRPC client that opens one connection per call.

use std::io::{IoSlice, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, BytesMut};
use http2::{Code, Connection, Fields, Handler, Role};
use prost::Message;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

use super::describe_error;
use crate::config::Url;
use crate::grpc::message::PREFIX_BYTES;

const READ_BYTES: usize = 16 << 10;

/// Response size limit; ample for a few members at one line each.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Maximum buffers per vectored write.
const SLICES: usize = 16;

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

/// The response received so far.
#[derive(Debug, Default)]
struct Answer {
    body: BytesMut,
    end: Option<Result<(), String>>,
}

impl Handler for Answer {
    type Stream = ();

    fn opened(&mut self, _: u32, _: Fields<'_>, _: bool) -> Result<(), Code> {
        Err(Code::PROTOCOL_ERROR)
    }

    fn headers(&mut self, _: u32, _: &mut (), fields: Fields<'_>, end: bool) -> Result<(), Code> {
        let text = |name: &[u8]| String::from_utf8_lossy(fields.get(name).unwrap_or_default());
        let (http, status) = (text(b":status"), text(b"grpc-status"));
        self.end = match (&*http, &*status) {
            (_, "0") => Some(Ok(())),
            ("" | "200", "") if !end => None,
            ("" | "200", "") => Some(Err("it is no server of gRPC".to_owned())),
            (http, "") => Some(Err(format!("it answers with HTTP status {http}"))),
            (_, code) => {
                let message = fields.get(b"grpc-message").unwrap_or_default();
                let message = percent_encoding::percent_decode(message).decode_utf8_lossy();
                Some(Err(format!("{message} (code {code})")))
            }
        };
        Ok(())
    }

    fn data(&mut self, _: u32, _: &mut (), data: &[u8], _: bool) -> Result<usize, Code> {
        if self.body.len() + data.len() > ANSWER_BYTES_MAX {
            return Err(Code::ENHANCE_YOUR_CALM);
        }
        self.body.extend_from_slice(data);
        Ok(data.len())
    }

    fn reset(&mut self, _: u32, _: (), code: Code, _: usize) {
        let why = format!("it does not answer the call: {code:?}");
        self.end.get_or_insert(Err(why));
    }

    fn moved(&mut self, _: u32, _: &mut (), _: usize) {}
}

impl Caller {
    /// # Errors
    /// The server is unreachable, times out or returns an error.
    pub fn call<A: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<A, String> {
        let endpoint = &self.endpoint;
        let mut last = format!("{endpoint}: the host is not known");
        for addr in endpoint.addresses() {
            let dialed = TcpStream::connect_timeout(&addr, self.dial_timeout);
            match dialed.map_err(|error| describe_error(&error)) {
                Ok(stream) => {
                    let answer = self.call_over(stream, path, request);
                    return answer.map_err(|why| format!("{endpoint}: {why}"));
                }
                Err(why) => last = format!("{endpoint}: {why}"),
            }
        }
        Err(last)
    }

    fn call_over<A: Message + Default>(
        &self,
        stream: TcpStream,
        path: &str,
        request: &impl Message,
    ) -> Result<A, String> {
        let limit = Some(self.request_timeout.max(Duration::from_millis(1)));
        let timed = stream.set_read_timeout(limit);
        let timed = timed.and_then(|()| stream.set_write_timeout(limit));
        timed.map_err(|error| error.to_string())?;
        let mut frame = vec![0; PREFIX_BYTES];
        request
            .encode(&mut frame)
            .map_err(|error| error.to_string())?;
        let len = (frame.len() - PREFIX_BYTES) as u32;
        frame[1..PREFIX_BYTES].copy_from_slice(&len.to_be_bytes());
        let mut body = match &self.tls {
            None => self.exchange(stream, path, frame)?,
            Some(tls) => {
                let host = ServerName::try_from(self.endpoint.host().to_owned());
                let host = host.map_err(|error| error.to_string())?;
                let client = ClientConnection::new(tls.clone(), host);
                let client = client.map_err(|error| error.to_string())?;
                self.exchange(StreamOwned::new(client, stream), path, frame)?
            }
        };
        if body.len() < PREFIX_BYTES || body[0] != 0 {
            return Err("the answer makes no sense".to_owned());
        }
        body.advance(PREFIX_BYTES);
        A::decode(body).map_err(|error| error.to_string())
    }

    /// Sends one request message and returns the response body.
    fn exchange(
        &self,
        mut io: impl Read + Write,
        path: &str,
        frame: Vec<u8>,
    ) -> Result<BytesMut, String> {
        let begun = Instant::now();
        let mut connection = Connection::new(Role::Client, http2::Config::default());
        let (authority, scheme) = match self.endpoint.as_str().split_once("://") {
            Some((scheme, rest)) => (rest, scheme),
            None => (self.endpoint.as_str(), "http"),
        };
        let id = connection.open((), false, |block| {
            block.common(b":method", b"POST");
            block.common(b":scheme", scheme.as_bytes());
            block.common(b":path", path.as_bytes());
            block.common(b":authority", authority.as_bytes());
            block.common(b"content-type", b"application/grpc");
            block.common(b"te", b"trailers");
            if let Some(token) = &self.token {
                block.common(b"token", token.as_bytes());
            }
        });
        let sent = id.map(|id| connection.data_out(id, bytes::Bytes::from(frame).into(), true));
        if !matches!(sent, Some(Ok(_))) {
            return Err("the call is too large".to_owned());
        }
        let mut answer = Answer::default();
        let mut input = vec![0; READ_BYTES];
        loop {
            connection.pump(&mut answer);
            while !connection.output().is_empty() {
                let mut slices = [IoSlice::new(&[]); SLICES];
                let count = connection.output().slices(&mut slices);
                let written = io.write_vectored(&slices[..count]);
                connection.sent(written.map_err(|error| describe_error(&error))?);
            }
            io.flush().map_err(|error| describe_error(&error))?;
            if let Some(end) = answer.end {
                return end.map(|()| answer.body);
            }
            if begun.elapsed() > self.request_timeout {
                return Err("it takes too long".to_owned());
            }
            let read = io
                .read(&mut input)
                .map_err(|error| describe_error(&error))?;
            if read == 0 {
                return Err("it closed the connection".to_owned());
            }
            let received = connection.receive(&input[..read], &mut answer);
            received.map_err(|broken| broken.to_string())?;
        }
    }
}
