//! A gateway call is an ordinary gRPC call over an in-memory pipe to the gRPC server, so it gets
//! the same checks, limits, metrics and responses.

use std::collections::VecDeque;
use std::future::Future;
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::{BufMut, Bytes, BytesMut};
use engine::memory::{Charge, Ledger};
use http::HeaderMap;
use http2::poll_send;
use http2::{Block, Code as H2Code, Config, Connection, Fields, Handler, Role};
use percent_encoding::percent_decode;
use runtime::seam::Time;
use tokio::io::{AsyncRead, DuplexStream, ReadBuf};

use crate::grpc::conn;
use crate::grpc::context::Node;
use crate::grpc::message::{Decoder, PREFIX_BYTES};
use crate::grpc::metadata::parse_timeout;
use crate::grpc::service::Service;
use crate::grpc::{Code, Method, Status};
use crate::net::drain::Drain;

const PIPE_BYTES: usize = 64 << 10;

const READ_BYTES: usize = 16 << 10;

/// A response takes so many times its size until it is sent as JSON.
const JSON_TIMES: u64 = 4;

/// gRPC metadata that clients may pass with the `Grpc-Metadata-` prefix.
const METADATA: [&str; 4] = ["token", "authorization", "hasleader", "client-api-version"];

/// The client side of a call. Dropping it cancels the call.
pub struct Call {
    /// The server side of the pipe. `None` once it has finished.
    serve: Option<Pin<Box<dyn Future<Output = ()>>>>,
    near: DuplexStream,
    h2: Connection<()>,
    id: u32,
    is_last: bool,
    response: ResponseState,
}

struct ResponseState {
    decoder: Decoder,
    messages: VecDeque<Bytes>,
    owed: usize,
    memory: Arc<Ledger>,
    /// For the last large message.
    reserved: Option<Charge>,
    end: Option<Result<(), Status>>,
}

impl ResponseState {
    /// Ends the call if the message that is arriving could not be translated.
    fn reserve(&mut self) {
        let bytes = JSON_TIMES * self.decoder.expected().unwrap_or(0) as u64;
        if bytes > self.reserved.as_ref().map_or(0, Charge::bytes) {
            self.reserved = None;
            self.reserved = self.memory.try_reserve(bytes);
            if self.reserved.is_none() {
                let text = "the call was executed, but there is not enough memory for its response \
                            in JSON: read it in parts, or use gRPC";
                self.finish(Err(self
                    .memory
                    .refuse(Status::new(Code::ResourceExhausted, text))));
            }
        }
    }

    fn finish(&mut self, result: Result<(), Status>) {
        self.end.get_or_insert(result);
    }
}

impl Handler for ResponseState {
    type Stream = ();

    fn opened(&mut self, _: u32, _: Fields<'_>, _: bool) -> Result<(), H2Code> {
        Err(H2Code::PROTOCOL_ERROR)
    }

    fn headers(&mut self, _: u32, (): &mut (), fields: Fields<'_>, _: bool) -> Result<(), H2Code> {
        // Initial response headers have no status.
        if let Some(result) = status(fields) {
            self.finish(result);
        }
        Ok(())
    }

    fn data(&mut self, _: u32, (): &mut (), data: &[u8], _: bool) -> Result<usize, H2Code> {
        let mut rest = data;
        while !rest.is_empty() {
            match self.decoder.push(&mut rest) {
                Ok(Some(message)) => self.messages.push_back(message),
                Ok(None) => self.reserve(),
                Err(status) => {
                    self.finish(Err(status));
                    break;
                }
            }
        }
        if self.messages.is_empty() {
            return Ok(data.len());
        }
        self.owed += data.len();
        Ok(0)
    }

    fn reset(&mut self, _: u32, (): (), code: H2Code, _: usize) {
        self.finish(Err(broken(&format!(
            "the call was reset with code {}",
            code.0
        ))));
    }

    fn moved(&mut self, _: u32, (): &mut (), _: usize) {}
}

fn broken(why: &str) -> Status {
    Status::new(Code::Unavailable, format!("transport is closing: {why}"))
}

impl Call {
    /// Opens a call of `method` with the metadata in `headers`.
    pub fn open<S: Service, T: Time>(
        node: &Rc<Node<S, T>>,
        peer: Option<SocketAddr>,
        drain: &Drain,
        method: Method,
        headers: &HeaderMap,
    ) -> Result<Self, Status> {
        if let Some(limit) = headers.get("grpc-timeout")
            && parse_timeout(limit.as_bytes()).is_none()
        {
            let limit = String::from_utf8_lossy(limit.as_bytes());
            let text = format!("invalid grpc-timeout: {limit}");
            return Err(Status::new(Code::InvalidArgument, text));
        }
        let (near, far) = tokio::io::duplex(PIPE_BYTES);
        let serve = conn::serve(node.clone(), b"", far, peer.into(), drain.clone(), None);
        let serve = async move {
            // The client side detects a broken pipe itself.
            let _ = serve.await;
        };
        let mut h2 = Connection::new(Role::Client, Config::default());
        let id = h2.open((), false, |block| head(block, method, headers));
        Ok(Self {
            serve: Some(Box::pin(serve)),
            near,
            h2,
            id: id.ok_or_else(|| broken("cannot open a stream"))?,
            is_last: false,
            response: ResponseState {
                decoder: Decoder::new(usize::MAX),
                messages: VecDeque::new(),
                owed: 0,
                memory: node.limits.memory.clone(),
                reserved: None,
                end: None,
            },
        })
    }

    /// Whether another message may be sent: the previous one has left the queue and the input is
    /// open.
    pub fn is_ready(&self) -> bool {
        self.h2.queued() == 0 && !self.is_last
    }

    /// Whether the request stream has been ended.
    pub fn is_finished(&self) -> bool {
        self.is_last
    }

    /// Sends a message. Call it only when [`Call::is_ready`].
    pub fn send_message(&mut self, message: &[u8]) -> Result<(), Status> {
        let too_long = |_| Status::new(Code::ResourceExhausted, "grpc: message too large");
        let len = u32::try_from(message.len()).map_err(too_long)?;
        let mut frame = BytesMut::with_capacity(PREFIX_BYTES + message.len());
        frame.put_u8(0);
        frame.put_u32(len);
        frame.put_slice(message);
        // If the stream is closed, the response carries the reason.
        let _ = self.h2.data_out(self.id, frame.freeze().into(), false);
        Ok(())
    }

    pub fn finish(&mut self) {
        if !std::mem::replace(&mut self.is_last, true) {
            let _ = self.h2.data_out(self.id, Bytes::new().into(), true);
        }
    }

    /// Cancels the call, and waits for its write if that goes on.
    pub async fn cancel(self) {
        drop(self.near);
        if let Some(serve) = self.serve {
            serve.await;
        }
    }

    /// Drives the call. Returns the next response message, or `None` after a successful end.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        loop {
            if let Some(message) = self.response.messages.pop_front() {
                if self.response.messages.is_empty() {
                    let owed = std::mem::take(&mut self.response.owed);
                    self.h2.release(self.id, owed);
                }
                return Poll::Ready(Ok(Some(message)));
            }
            if let Some(result) = &self.response.end {
                return Poll::Ready(result.clone().map(|()| None));
            }
            let sent = poll_send(&mut self.h2, &mut self.near, &mut self.response, cx);
            if let Poll::Ready(Err(_)) = sent {
                self.response
                    .finish(Err(broken("failed to send the request")));
                continue;
            }
            // The server side runs in this task, so poll it after sending.
            if let Some(serve) = &mut self.serve
                && serve.as_mut().poll(cx).is_ready()
            {
                self.serve = None;
            }
            if !self.poll_receive(cx) {
                self.response
                    .reserved
                    .take_if(|_| self.response.decoder.at_boundary());
                return Poll::Pending;
            }
        }
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> bool {
        let mut scratch = [0; READ_BYTES];
        let mut buf = ReadBuf::new(&mut scratch);
        match Pin::new(&mut self.near).poll_read(cx, &mut buf) {
            Poll::Pending => return false,
            Poll::Ready(Ok(())) if !buf.filled().is_empty() => {}
            Poll::Ready(_) => {
                self.response
                    .finish(Err(broken("connection closed before the response")));
                return true;
            }
        }
        if let Err(why) = self.h2.receive(buf.filled(), &mut self.response) {
            self.response.finish(Err(broken(why.what)));
        }
        true
    }
}

fn head(block: &mut Block<'_>, method: Method, headers: &HeaderMap) {
    let path = format!("/{}/{}", method.service(), method.name());
    block.unique(b":method", b"POST");
    block.unique(b":scheme", b"http");
    block.unique(b":path", path.as_bytes());
    block.unique(b":authority", b"gateway");
    block.unique(b"content-type", b"application/grpc");
    for (name, value) in headers {
        let name = match name.as_str() {
            "authorization" => "authorization",
            "grpc-timeout" => "grpc-timeout",
            other => match other.strip_prefix("grpc-metadata-") {
                Some(name) if METADATA.contains(&name) => name,
                _ => continue,
            },
        };
        block.unique(name.as_bytes(), value.as_bytes());
    }
}

fn status(fields: Fields<'_>) -> Option<Result<(), Status>> {
    let digits = fields.get(b"grpc-status")?;
    let found = Code::ALL
        .iter()
        .find(|code| digits == code.digits().as_bytes());
    Some(match found.copied().unwrap_or(Code::Unknown) {
        Code::Ok => Ok(()),
        code => {
            let text = fields.get(b"grpc-message").unwrap_or_default();
            let text = percent_decode(text).decode_utf8_lossy();
            Err(Status::new(code, text.into_owned()))
        }
    })
}
