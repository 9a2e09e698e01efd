//! A small gRPC client over one HTTP/2 connection, with unary and streaming calls. It returns
//! errors exactly as the server sent them; etcd's client libraries would retry and rewrite them.
//!
//! The client runs on `h2`, so that an independent HTTP/2 tests the server's.

use std::io;
use std::marker::PhantomData;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use http::HeaderMap;
use percent_encoding::percent_decode;
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::call::{framed, request};

pub use calls::{cancel, create, delete_op, pair, pb, progress, put_op, range_op, txn, txn_op};

mod calls;

/// Timeout for a unary call or for one stream message.
pub const CALL_TIMEOUT: Duration = crate::limit::WAIT_TIMEOUT;

/// A gRPC error. Code 14 (`UNAVAILABLE`) is also used for transport errors.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    pub code: u32,
    /// The text, percent-decoded.
    pub message: String,
}

impl Status {
    /// A failure of the connection itself: the outcome of the request is unknown.
    pub fn transport(why: impl std::fmt::Display) -> Status {
        Status {
            code: 14,
            message: format!("transport: {why}"),
        }
    }

    /// Whether this is a transport error, so the request may or may not have been applied.
    pub fn is_transport(&self) -> bool {
        self.code == 14 && self.message.starts_with("transport: ")
    }
}

impl std::fmt::Display for Status {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "({}) {}", self.code, self.message)
    }
}

impl std::error::Error for Status {}

/// One connection. Clones share it.
#[derive(Clone)]
pub struct Client {
    send: SendRequest<Bytes>,
    authority: String,
    /// Timeout for a unary call.
    limit: Duration,
    /// Extra headers for every request.
    metadata: Vec<(&'static str, &'static str)>,
}

/// Flow-control windows of a [`Client`].
#[derive(Clone, Copy, Debug)]
pub struct Windows {
    /// Receive window of each stream, in bytes.
    pub stream: u32,
    /// Receive window of the connection, in bytes.
    pub connection: u32,
}

impl Default for Windows {
    fn default() -> Self {
        Windows {
            stream: 4 << 20,
            connection: 16 << 20,
        }
    }
}

impl Client {
    /// Connects with large flow-control windows.
    pub async fn connect(addr: SocketAddr) -> io::Result<Client> {
        Client::connect_with(addr, Windows::default()).await
    }

    /// Connects with the given flow-control windows.
    pub async fn connect_with(addr: SocketAddr, windows: Windows) -> io::Result<Client> {
        let tcp = TcpStream::connect(addr).await?;
        tcp.set_nodelay(true)?;
        Client::over(tcp, addr, windows).await
    }

    /// Uses a connection to `addr` that the caller has opened, such as one with TLS.
    pub async fn over(
        socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        addr: SocketAddr,
        windows: Windows,
    ) -> io::Result<Client> {
        let (send, connection) = h2::client::Builder::new()
            .initial_window_size(windows.stream)
            .initial_connection_window_size(windows.connection)
            .max_concurrent_reset_streams(1024)
            .handshake::<_, Bytes>(socket)
            .await
            .map_err(io::Error::other)?;
        tokio::spawn(async move {
            // Connection errors surface in the individual calls.
            let _ = connection.await;
        });
        Ok(Client {
            send,
            authority: addr.to_string(),
            limit: CALL_TIMEOUT,
            metadata: Vec::new(),
        })
    }

    /// Overrides the default request timeout, [`CALL_TIMEOUT`].
    pub fn with_timeout(self, limit: Duration) -> Client {
        Client { limit, ..self }
    }

    /// Sets extra headers for every request.
    pub fn with_metadata(self, metadata: &[(&'static str, &'static str)]) -> Client {
        let metadata = metadata.to_vec();
        Client { metadata, ..self }
    }

    async fn open(&self, path: &str) -> Result<(ResponseFuture, SendStream<Bytes>), Status> {
        let request = request(&self.authority, path, &self.metadata);
        let request = request.body(()).map_err(|e| Status {
            code: 3,
            message: format!("{path}: {e}"),
        })?;
        let mut ready = self.send.clone().ready().await.map_err(Status::transport)?;
        ready
            .send_request(request, false)
            .map_err(Status::transport)
    }

    /// Makes a unary call.
    pub async fn unary<Q, A>(&self, path: &str, request: &Q) -> Result<A, Status>
    where
        Q: Message,
        A: Message + Default,
    {
        let call = async {
            let mut stream: Receiver<A> = self.server_stream(path, request).await?;
            let answer = stream.next().await?;
            match answer {
                // The trailers may still carry an error.
                Some(answer) => stream.next().await.map(|_| answer),
                None => Err(Status {
                    code: 13,
                    message: "the response has no message".into(),
                }),
            }
        };
        tokio::time::timeout(self.limit, call)
            .await
            .unwrap_or_else(|_| Err(Status::transport(format!("{path}: no answer in time"))))
    }

    /// Starts a server-streaming call.
    pub async fn server_stream<Q: Message, A>(
        &self,
        path: &str,
        request: &Q,
    ) -> Result<Receiver<A>, Status> {
        let (response, mut body) = self.open(path).await?;
        body.send_data(frame(request), true)
            .map_err(Status::transport)?;
        Ok(Receiver::new(response))
    }

    /// Starts a bidirectional streaming call.
    pub async fn bidi<Q: Message, A>(
        &self,
        path: &str,
    ) -> Result<(Sender<Q>, Receiver<A>), Status> {
        let (response, body) = self.open(path).await?;
        Ok((
            Sender {
                body,
                sends: PhantomData,
            },
            Receiver::new(response),
        ))
    }
}

/// Encodes `message` as a length-prefixed gRPC frame.
pub fn frame<Q: Message>(message: &Q) -> Bytes {
    framed(&message.encode_to_vec())
}

/// The sending half of a two-way stream. Dropping it without [`Sender::finish`] resets the stream.
pub struct Sender<Q> {
    body: SendStream<Bytes>,
    sends: PhantomData<fn(Q)>,
}

impl<Q: Message> Sender<Q> {
    /// Queues one message.
    pub fn send(&mut self, message: &Q) -> Result<(), Status> {
        self.body
            .send_data(frame(message), false)
            .map_err(Status::transport)
    }

    /// Ends the stream of requests.
    pub fn finish(&mut self) -> Result<(), Status> {
        self.body
            .send_data(Bytes::new(), true)
            .map_err(Status::transport)
    }
}

pub struct Receiver<A> {
    response: Option<ResponseFuture>,
    body: Option<RecvStream>,
    buffer: BytesMut,
    receives: PhantomData<fn() -> A>,
}

impl<A> Receiver<A> {
    fn new(response: ResponseFuture) -> Receiver<A> {
        Receiver {
            response: Some(response),
            body: None,
            buffer: BytesMut::new(),
            receives: PhantomData,
        }
    }
}

impl<A: Message + Default> Receiver<A> {
    /// Returns the next message, or `None` if the stream ended without error.
    pub async fn next(&mut self) -> Result<Option<A>, Status> {
        if let Some(response) = &mut self.response {
            // Cancel safety: clear the future only after it has completed.
            let response = response.await.map_err(Status::transport);
            self.response = None;
            let (head, body) = response?.into_parts();
            if head.status != 200 {
                return Err(Status::transport(format!("HTTP status {}", head.status)));
            }
            // An error before any message arrives as a trailers-only response.
            ended(&head.headers)?;
            self.body = (!head.headers.contains_key("grpc-status")).then_some(body);
        }
        let Some(body) = self.body.as_mut() else {
            return Ok(None);
        };
        loop {
            if let Some(message) = take_frame(&mut self.buffer)? {
                let answer = A::decode(message);
                return answer.map(Some).map_err(Status::transport);
            }
            match body.data().await {
                Some(data) => {
                    let data = data.map_err(Status::transport)?;
                    body.flow_control()
                        .release_capacity(data.len())
                        .map_err(Status::transport)?;
                    self.buffer.extend_from_slice(&data);
                }
                None => {
                    let trailers = body.trailers().await.map_err(Status::transport)?;
                    self.body = None;
                    let trailers = trailers.filter(|it| it.contains_key("grpc-status"));
                    ended(&trailers.ok_or_else(|| Status::transport("no grpc-status"))?)?;
                    return Ok(None);
                }
            }
        }
    }

    /// Like [`Receiver::next`], but also returns `Ok(None)` if no message arrives within `limit`.
    pub async fn next_within(&mut self, limit: Duration) -> Result<Option<A>, Status> {
        tokio::time::timeout(limit, self.next())
            .await
            .unwrap_or(Ok(None))
    }
}

/// Takes one whole message off the buffer's front.
fn take_frame(buffer: &mut BytesMut) -> Result<Option<Bytes>, Status> {
    let Some(&[compressed, a, b, c, d]) = buffer.first_chunk::<5>() else {
        return Ok(None);
    };
    if compressed != 0 {
        return Err(Status::transport("unexpected compressed message"));
    }
    let len = u32::from_be_bytes([a, b, c, d]) as usize;
    if buffer.len() < 5 + len {
        return Ok(None);
    }
    buffer.advance(5);
    Ok(Some(buffer.split_to(len).freeze()))
}

/// Checks `grpc-status` in headers or trailers. It may be absent, as in headers that precede
/// messages.
fn ended(headers: &HeaderMap) -> Result<(), Status> {
    let Some(code) = headers.get("grpc-status") else {
        return Ok(());
    };
    let code = code.to_str().ok().and_then(|c| c.parse().ok());
    let code = code.ok_or_else(|| Status::transport("invalid grpc-status"))?;
    if code == 0 {
        return Ok(());
    }
    let text = headers.get("grpc-message").map(|m| {
        percent_decode(m.as_bytes())
            .decode_utf8_lossy()
            .into_owned()
    });
    Err(Status {
        code,
        message: text.unwrap_or_default(),
    })
}

/// Runs a test's async body on a single-threaded runtime.
///
/// # Panics
/// If the runtime cannot be created.
pub fn run<T>(body: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime needs only a few descriptors")
        .block_on(body)
}
