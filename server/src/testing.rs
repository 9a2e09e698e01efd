//! Fixtures for the `grpc`, `net` and `http` tests: a mock service, a virtual clock and an HTTP/2
//! client.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::future::{Future, pending};
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use engine::request::budget::{Caller, Demand};
use engine::request::cost::ReadCost;
use h2::client::SendRequest;
use http::{Request, StatusCode};
use runtime::seam::Time;
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream};

use crate::admission::{CallKind, Returns};
use crate::grpc::context::Node;
use crate::grpc::{Inbound, Limits, Metadata, Method, Outbound, Reply, Service, Status};
use crate::http::access::Access;
use crate::http::front::{Front, Traffic};
use crate::http::{Handler, Request as HttpRequest, Response};
use crate::net::drain::Drain;
use crate::net::silent::Silent;
use crate::net::slots::ConnectionSlots;

pub use testkit::call::{answer, call, framed};

/// Runs a test on one thread, with a paused clock that advances when all tasks are idle.
pub fn run<F: Future>(test: F) -> F::Output {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test)
}

#[derive(Clone, Copy, Debug)]
pub struct TestTime(tokio::time::Instant);

impl TestTime {
    pub fn new() -> Self {
        Self(tokio::time::Instant::now())
    }
}

impl Time for TestTime {
    type Sleep = Pin<Box<dyn Future<Output = ()>>>;

    fn now_ns(&self) -> u64 {
        runtime::seam::ns(self.0.elapsed())
    }

    fn sleep(&self, duration: Duration) -> Self::Sleep {
        Box::pin(tokio::time::sleep(duration))
    }
}

/// Statistics recorded by [`MockService`].
#[derive(Debug, Default)]
pub struct Seen {
    /// Calls in progress.
    pub open: Cell<usize>,
    /// Calls whose future was dropped before completion.
    pub dropped: Cell<usize>,
    /// Large calls that have been admitted and not ended, and their peak.
    pub heavy: Cell<usize>,
    pub most: Cell<usize>,
    /// Messages that streams have sent.
    pub sent: Cell<usize>,
}

struct Running<'a>(&'a Seen, bool);

impl<'a> Running<'a> {
    fn new(seen: &'a Seen) -> Self {
        seen.open.set(seen.open.get() + 1);
        Self(seen, false)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.open.set(self.0.open.get() - 1);
        if !self.1 {
            self.0.dropped.set(self.0.dropped.get() + 1);
        }
    }
}

/// A mock service. Range echoes. Put parses its message as a decimal number and returns that many
/// bytes. DeleteRange does the same after a delay as a heavy read. Txn never responds. Compact
/// fails. Watch echoes each message. Snapshot sends 64 KiB messages forever. LeaseKeepAlive neither
/// reads nor sends. Lock waits forever.
#[derive(Clone, Debug, Default)]
pub struct MockService(pub Rc<Seen>);

impl crate::admission::Cluster for MockService {}

impl Service for MockService {
    fn classify(&self, method: Method, _: &[u8]) -> CallKind {
        CallKind {
            returns: match method {
                Method::KvDeleteRange => Returns::Found,
                _ => Returns::Nothing,
            },
            ..CallKind::default()
        }
    }

    async fn unary(&self, method: Method, message: Bytes, _: &Metadata) -> Result<Reply, Status> {
        let mut running = Running::new(&self.0);
        let result = match method {
            Method::KvRange => Ok(Reply::from_pieces([message])),
            Method::KvPut | Method::KvDeleteRange => {
                let n = std::str::from_utf8(&message).unwrap().parse().unwrap_or(0);
                if method == Method::KvDeleteRange {
                    let demand = Demand {
                        response_bytes: n,
                        permit: Some(ReadCost::TURN),
                    };
                    let _grant = Caller::current()
                        .unwrap()
                        .admit(demand, message.len())
                        .await?;
                    self.0.heavy.update(|count| count + 1);
                    self.0.most.update(|most| most.max(self.0.heavy.get()));
                    tokio::time::sleep(Duration::from_millis(10)).await;
                    self.0.heavy.update(|count| count - 1);
                }
                Ok(Reply::from_pieces([Bytes::from(vec![b'x'; n])]))
            }
            Method::KvTxn | Method::LockLock => pending().await,
            _ => Err(engine::error::Error::Compacted.into()),
        };
        running.1 = true;
        result
    }

    async fn stream(
        &self,
        method: Method,
        mut inbound: Inbound,
        outbound: Outbound,
        _: &Metadata,
    ) -> Result<(), Status> {
        let mut running = Running::new(&self.0);
        match method {
            Method::Watch => {
                while let Some(message) = inbound.next().await? {
                    outbound.send(Reply::from_pieces([message])).await?;
                }
            }
            Method::Snapshot => loop {
                let chunk = Bytes::from(vec![0; 64 << 10]);
                outbound.send(Reply::from_pieces([chunk])).await?;
                self.0.sent.set(self.0.sent.get() + 1);
            },
            _ => pending().await,
        }
        running.1 = true;
        Ok(())
    }
}

/// Serves `/health` and `/echo`, and 404 for everything else.
#[derive(Debug)]
pub struct Pages;

impl Handler for Pages {
    async fn handle(&self, request: HttpRequest) -> Response {
        match request.head.path.as_str() {
            "/health" => Response::json(StatusCode::OK, r#"{"health":"true","reason":""}"#),
            "/echo" => {
                let text = format!("{} {} ", request.head.method, request.head.query);
                let mut body = BytesMut::from(text.as_bytes());
                body.put_slice(&request.body);
                Response::text(StatusCode::OK, body.freeze())
            }
            _ => Response::not_found(),
        }
    }
}

pub struct Server<S = MockService> {
    pub node: Rc<Node<S, TestTime>>,
    pub seen: Rc<Seen>,
    pub silent: Rc<Silent>,
    pub drain: Drain,
}

impl Server {
    pub fn new(limits: Limits) -> Self {
        let service = MockService::default();
        let seen = service.0.clone();
        Self {
            seen,
            ..Self::of(service, limits)
        }
    }
}

impl<S: Service> Server<S> {
    pub fn of(service: S, limits: Limits) -> Self {
        let node = Node::new(service, TestTime::new(), limits);
        let seen = Rc::default();
        Self {
            node,
            seen,
            silent: Silent::new(1024),
            drain: Drain::new(),
        }
    }

    /// Opens an in-memory connection. The task yields the server side's result.
    pub fn connect(&self) -> (DuplexStream, tokio::task::JoinHandle<std::io::Result<()>>) {
        let (client, server) = tokio::io::duplex(64 << 10);
        (client, self.run(server))
    }

    pub fn run(
        &self,
        io: impl AsyncRead + AsyncWrite + Unpin + 'static,
    ) -> tokio::task::JoinHandle<std::io::Result<()>> {
        let front = Rc::new(front(&self.node, &self.drain, ConnectionSlots::new(1000)));
        let silent = self.silent.clone();
        tokio::task::spawn_local(async move {
            crate::listen::conn::serve(&front, &silent, io, None.into()).await
        })
    }

    /// An HTTP/2 client on a new connection.
    pub async fn client(&self) -> SendRequest<Bytes> {
        let (io, _) = self.connect();
        client(io).await
    }
}

/// The state shared by connections to `node`.
pub fn front<S, T>(
    node: &Rc<Node<S, T>>,
    drain: &Drain,
    slots: Arc<ConnectionSlots>,
) -> Front<S, T, Pages> {
    Front {
        node: node.clone(),
        handler: Rc::new(Pages),
        access: Access::new(&[], &[], true),
        traffic: Traffic::All,
        drain: drain.clone(),
        slots,
        idle: Silent::new(usize::MAX),
        tls: None,
        takes_plain: false,
    }
}

pub async fn client(io: DuplexStream) -> SendRequest<Bytes> {
    let (send, connection) = h2::client::handshake(io).await.unwrap();
    tokio::task::spawn_local(connection);
    send
}

/// The request headers for a call to `path`.
pub fn request(path: &str, headers: &[(&str, &str)]) -> Request<()> {
    testkit::call::request("stoa", path, headers)
        .body(())
        .unwrap()
}

pub const RANGE: &str = "/etcdserverpb.KV/Range";
pub const PUT: &str = "/etcdserverpb.KV/Put";
pub const LARGE: &str = "/etcdserverpb.KV/DeleteRange";
pub const TXN: &str = "/etcdserverpb.KV/Txn";
pub const COMPACT: &str = "/etcdserverpb.KV/Compact";
pub const WATCH: &str = "/etcdserverpb.Watch/Watch";
pub const SNAPSHOT: &str = "/etcdserverpb.Maintenance/Snapshot";
pub const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";

/// Yields often enough for all other tasks to run until they block.
pub async fn settle() {
    for _ in 0..200 {
        tokio::task::yield_now().await;
    }
}
