//! Connects the gRPC client to any etcd v3 server, with etcdctl's options.
//!
//! A [`Channel`] is one connection shared by many callers and must run on a tokio `LocalSet`. The
//! RPC methods are in `calls`. To keep the client from becoming the bottleneck, requests can be
//! encoded in advance ([`frame`]) and responses left undecoded ([`Channel::count`]).

pub mod calls;
mod gate;
pub mod metrics;
mod net;
mod pipeline;
mod slot;

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use client::{Body, Dialler, Keep, Transport};
use prost::Message;
use proto::etcdserverpb as pb;

pub use client::{Endpoint, Status, frame};
pub use gate::Gate;
pub use pipeline::Pipeline;
pub use slot::{CALL_LIMIT, Slot};

/// Connection options, with the gate that admits the writes of every connection made with them.
pub type Options = client::Options<Option<Arc<Gate>>>;

#[derive(Clone)]
pub struct Channel {
    link: Rc<Transport>,
    /// In an `Rc`, so that cloning a channel writes nothing that other threads read.
    gate: Rc<Option<Arc<Gate>>>,
}

impl Channel {
    /// Connects to the endpoint that `number` selects round-robin, and authenticates if a user is
    /// configured.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` for invalid options, `UNAVAILABLE` if the server is unreachable, or the
    /// server's authentication error.
    pub async fn connect(options: &Options, number: usize) -> Result<Channel, Status> {
        let dialler = Dialler::new(options.endpoint(number)?, options)?;
        let channel = Channel {
            link: dialler.connect::<net::OnTokio>().await?,
            gate: Rc::new(options.shared.clone()),
        };
        if let Some((name, password)) = options.login()? {
            let login = pb::AuthenticateRequest { name, password };
            let answer = within(options.dial_limit(), channel.authenticate(&login)).await?;
            channel.link.set_token(answer.token);
        }
        Ok(channel)
    }

    /// Returns the reason if the connection accepts no more calls.
    pub fn broken(&self) -> Option<Status> {
        self.link.broken()
    }

    /// Whether a further call would be sent at once.
    pub fn has_room(&self) -> bool {
        self.link.has_room()
    }

    /// Makes later calls of `path` fail while the member has no leader, and no others.
    pub fn require_leader(&self, path: Option<&'static str>) {
        self.link.require_leader(path);
    }

    /// Makes the connection send the PINGs of etcd's Go client.
    pub fn probe_bandwidth(&self) {
        self.link.probe_bandwidth();
    }

    /// The same connection without its [`Gate`], for transactions that only read.
    pub fn ungated(self) -> Channel {
        Channel {
            gate: Rc::default(),
            ..self
        }
    }

    /// Makes a unary call and waits for its end.
    async fn call(&self, path: &str, frame: Bytes, keep: Keep) -> Result<Body, Status> {
        let permit = match &*self.gate {
            Some(gate) if calls::paths::WRITES.contains(&path) => {
                Some(gate.admit(frame.len()).await?)
            }
            _ => None,
        };
        let body = self.link.call(path, frame, keep, true)?;
        body.end().await?;
        if let Some(permit) = permit {
            permit.acknowledged();
        }
        Ok(body)
    }

    /// Calls `path` (such as `/etcdserverpb.KV/Put`) with a request encoded by [`frame`]. Discards
    /// the response and returns its length in bytes.
    ///
    /// # Errors
    /// The server's status, or `UNAVAILABLE`.
    pub async fn count(&self, path: &str, frame: Bytes) -> Result<usize, Status> {
        let body = self.call(path, frame, Keep::Length).await?;
        Ok(body.received_bytes())
    }

    /// Like [`Channel::count`], but decodes the response.
    ///
    /// # Errors
    /// As for [`Channel::count`], or `INTERNAL` if the response does not decode as `A`.
    pub async fn unary<A: Message + Default>(&self, path: &str, frame: Bytes) -> Result<A, Status> {
        self.call(path, frame, Keep::Whole).await?.unary().await
    }

    /// Starts a streaming call and sends its first request. `last` closes the send side after it.
    ///
    /// # Errors
    /// `UNAVAILABLE`. Server errors surface when reading the stream.
    pub fn stream<A: Message + Default>(
        &self,
        path: &str,
        frame: Bytes,
        last: bool,
    ) -> Result<Stream<A>, Status> {
        let body = self.link.call(path, frame, Keep::Messages, last)?;
        Ok(Stream {
            body,
            answers: std::marker::PhantomData,
        })
    }
}

/// A streaming call, cancelled on drop. Applies backpressure once a few MiB of responses are
/// unread.
pub struct Stream<A> {
    body: Body,
    answers: std::marker::PhantomData<A>,
}

impl<A: Message + Default> Stream<A> {
    /// Returns the next response, or `None` at the end of the stream.
    ///
    /// # Errors
    /// The stream's error status, or `INTERNAL` if a response does not decode as `A`.
    pub async fn next(&mut self) -> Result<Option<A>, Status> {
        self.body.next().await
    }

    /// Sends a further request.
    ///
    /// # Errors
    /// The stream has ended.
    pub fn send(&self, request: &impl Message) -> Result<(), Status> {
        self.body.send(frame(&mut BytesMut::new(), request))
    }
}

/// Runs `call` with a timeout.
///
/// # Errors
/// `DEADLINE_EXCEEDED`, or the call's own error.
pub async fn within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    let late = |_| Status::late(limit);
    tokio::time::timeout(limit, call).await.map_err(late)?
}
