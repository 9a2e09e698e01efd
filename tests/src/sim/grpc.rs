//! A gRPC connection to one core of a simulated member.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use engine::env::activity::Activity;
use engine::env::{bulk_turns, turn};
use engine::ids::MemberId;
use futures::FutureExt;
use futures::future::RemoteHandle;
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use server::grpc::conn;
use server::grpc::context::Client;
use server::net::drain::Drain;
use server::rpc::Method;
use testkit::call::{framed, request};
use testkit::client::Status;

use crate::sim::member::Member;
use crate::sim::network::OUTSIDE;
use crate::sim::pipe;
use crate::sim::tasks::{spawn_in, spawn_on};

pub fn path(method: Method) -> String {
    format!("/{}/{}", method.service(), method.name())
}

#[derive(Clone, Copy, Default)]
pub struct Dial {
    pub core: usize,
    pub one_way: Duration,
    /// What a stream takes before it is read, if not HTTP/2's default.
    pub window: Option<u32>,
    /// The client has root's certificate.
    pub is_root: bool,
}

/// Dropping the last clone cuts the connection.
#[derive(Clone)]
pub struct Channel {
    pub member: MemberId,
    requests: SendRequest<Bytes>,
    is_open: Rc<Cell<bool>>,
    _driver: Rc<RemoteHandle<()>>,
}

impl Channel {
    /// `None` unless the member serves.
    pub fn connect(member: &Member, dial: Dial) -> Option<Self> {
        let server = member.servers.borrow().get(dial.core).cloned();
        let node = server.filter(|_| member.serves.get())?.clients.clone();
        let [here, there] = pipe::pair([dial.one_way; 2]);
        let client = Client {
            certified: dial.is_root.then(|| "root".into()),
            ..Client::default()
        };
        let served = conn::serve(node, &[], there, client, Drain::new(), None);
        let served = bulk_turns::run(Box::pin(served.map(drop)));
        turn::enter(Activity::Request, || {
            drop(spawn_on(member.life.get(), dial.core, served))
        });
        let mut builder = h2::client::Builder::new();
        // By default it takes a thousand small responses at once for a flood.
        builder.data_frame_budget(1 << 30);
        // It measures this by the real clock.
        builder.reset_stream_duration(Duration::from_secs(1 << 20));
        builder.max_concurrent_reset_streams(1 << 20);
        if let Some(window) = dial.window {
            builder.initial_window_size(window);
        }
        let (requests, connection) = builder.handshake(here).now_or_never()?.ok()?;
        let is_open = Rc::new(Cell::new(true));
        let ended = is_open.clone();
        let (task, driver) = connection.map(move |_| ended.set(false)).remote_handle();
        drop(spawn_in(OUTSIDE, task));
        Some(Self {
            member: member.id,
            requests,
            is_open,
            _driver: Rc::new(driver),
        })
    }

    pub fn is_open(&self) -> bool {
        self.is_open.get()
    }

    /// Begins a call. Dropping both halves cancels it.
    pub async fn open(
        &self,
        method: Method,
        metadata: &[(&str, &str)],
    ) -> Result<(Requests, Responses), Status> {
        let head = request("stoa", &path(method), metadata).body(());
        let head = head.expect("the metadata is valid");
        let mut requests = self
            .requests
            .clone()
            .ready()
            .await
            .map_err(Status::transport)?;
        let (head, body) = requests
            .send_request(head, false)
            .map_err(Status::transport)?;
        let responses = Responses {
            head,
            body: None,
            received: BytesMut::new(),
        };
        Ok((Requests(body), responses))
    }
}

pub struct Requests(SendStream<Bytes>);

impl Requests {
    /// If the call has ended, its responses say why.
    pub fn send(&mut self, messages: &[impl AsRef<[u8]>], are_last: bool) {
        let frames = Vec::from_iter(messages.iter().map(|it| framed(it.as_ref())));
        let _ = self.0.send_data(frames.concat().into(), are_last);
    }
}

pub struct Responses {
    head: ResponseFuture,
    body: Option<http::Response<RecvStream>>,
    received: BytesMut,
}

impl Responses {
    /// The next message, or `None` once the call has ended well. A wait may be given up.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let response = match &mut self.body {
            Some(response) => response,
            none => none.insert((&mut self.head).await.map_err(Status::transport)?),
        };
        let body = response.body_mut();
        loop {
            let end = self
                .received
                .get(1..5)
                .map(|mut len| 5 + len.get_u32() as usize);
            if let Some(end) = end.filter(|end| *end <= self.received.len()) {
                return Ok(Some(self.received.split_to(end).freeze().slice(5..)));
            }
            let Some(chunk) = body.data().await else {
                break;
            };
            let chunk = chunk.map_err(Status::transport)?;
            body.flow_control()
                .release_capacity(chunk.len())
                .map_err(Status::transport)?;
            self.received.extend_from_slice(&chunk);
        }
        let trailers = body.trailers().await.map_err(Status::transport)?;
        let trailers = trailers.as_ref().unwrap_or(response.headers());
        let text = |name| trailers.get(name)?.to_str().ok();
        match text("grpc-status").and_then(|code| code.parse().ok()) {
            None => Err(Status::transport("no status")),
            Some(0) => Ok(None),
            Some(code) => {
                let message = text("grpc-message").unwrap_or_default().to_owned();
                Err(Status { code, message })
            }
        }
    }
}
