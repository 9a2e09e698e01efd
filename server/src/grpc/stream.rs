//! The two directions of a call: [`Inbound`] receives messages and [`Outbound`] sends them. `call`
//! creates them for the API services.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use engine::error::Error;
use engine::request::budget::Admitted;
use engine::request::meter::Meter;

use super::message::Reply;
use super::status::{Code, Status};
pub use super::transport::Gone;
use super::transport::Transport;
use crate::admission::account::{Class, Need};
use crate::admission::limits::{SMALL_BYTES_MAX, STREAM_QUEUED_BYTES, TINY_BYTES_MAX};

pub struct Inbound {
    link: Rc<Transport>,
    id: u32,
    pub(super) received: Rc<Received>,
}

/// What a call has received, for the metrics. It outlives the stream.
#[derive(Debug, Default)]
pub(super) struct Received {
    pub messages: Cell<u64>,
    /// Whether receiving failed although the client had not gone away.
    pub has_failed: Cell<bool>,
}

impl Inbound {
    pub(super) fn new(link: Rc<Transport>, id: u32) -> Self {
        Self {
            link,
            id,
            received: Rc::default(),
        }
    }

    /// Returns the next message, or `None` once the client has half-closed. Fails with Canceled if
    /// the client reset the call or the connection closed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    /// Returns the call's single request message. Fails unless there is exactly one.
    pub async fn only(&mut self) -> Result<Bytes, Status> {
        only(|cx| self.poll_next(cx)).await
    }

    /// [`Inbound::next`] for hand-written futures.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let next = self.link.poll_message(self.id, cx);
        let received = &*self.received;
        match &next {
            Poll::Ready(Ok(Some(_))) => received.messages.set(received.messages.get() + 1),
            Poll::Ready(Err(why)) if why.code != Code::Canceled => received.has_failed.set(true),
            _ => {}
        }
        next
    }
}

/// The one message that `next` yields.
pub(super) async fn only(
    mut next: impl FnMut(&mut Context<'_>) -> Poll<Result<Option<Bytes>, Status>>,
) -> Result<Bytes, Status> {
    let Some(message) = poll_fn(&mut next).await? else {
        let text = "cardinality violation: received no request message";
        return Err(Status::new(Code::Internal, text));
    };
    if poll_fn(next).await?.is_some() {
        let text = "cardinality violation: received more than one request message";
        return Err(Status::new(Code::Internal, text));
    }
    Ok(message)
}

/// Sends messages to the client. Clones send on the same call.
#[derive(Clone)]
pub struct Outbound(Rc<Sending>);

struct Sending {
    link: Rc<Transport>,
    id: u32,
    state: Cell<State>,
    class: Class,
    meter: Rc<Meter>,
    /// The queued bytes above which the stream waits.
    queued_bytes_max: Cell<usize>,
    has_failed: Cell<bool>,
    messages: Cell<u64>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    /// Response headers have not been sent yet.
    Fresh,
    Open,
    Closed,
}

impl Outbound {
    pub(super) fn new(link: Rc<Transport>, id: u32, class: Class) -> Self {
        Self(Rc::new(Sending {
            class,
            meter: Meter::within(link.account.meter(class)),
            queued_bytes_max: Cell::new(STREAM_QUEUED_BYTES),
            link,
            id,
            state: Cell::new(State::Fresh),
            has_failed: Cell::new(false),
            messages: Cell::new(0),
        }))
    }

    /// Waits until backpressure allows, then sends.
    pub async fn send(&self, reply: Reply) -> Result<(), Gone> {
        if reply.len() > TINY_BYTES_MAX || self.0.meter.bytes() > 0 {
            self.room().await;
        }
        self.send_now(reply)
    }

    /// Waits for send capacity. Also resolves for a closed call, whose next send then fails.
    pub async fn room(&self) {
        poll_fn(|cx| self.poll_room(cx)).await;
    }

    /// [`Outbound::room`] for hand-written futures. A stream waits for others only if they have
    /// filled their class on this connection and the core is far over its budget, or rations
    /// memory.
    pub fn poll_room(&self, cx: &mut Context<'_>) -> Poll<()> {
        let Sending { link, id, .. } = &*self.0;
        ready!(self.0.meter.poll_at_most(self.0.queued_bytes_max.get(), cx));
        link.account.poll(Need::Stream(self.0.class), *id, cx)
    }

    /// Returns the size to which a message that can be split should be cut now, so that streams
    /// which are not read hold little.
    pub fn message_bytes_max(&self) -> usize {
        match self.0.link.account.has_plenty() {
            true => usize::MAX,
            false => SMALL_BYTES_MAX,
        }
    }

    /// Lets the next message be read while the last one, of `bytes`, is still queued, unless unread
    /// messages take much memory.
    pub fn read_ahead_of(&self, bytes: usize) {
        let ahead_bytes = bytes.min(self.message_bytes_max());
        (self.0.queued_bytes_max).set(STREAM_QUEUED_BYTES + ahead_bytes);
    }

    /// Waits for the memory to read a message of `bytes` from the store. Hold the result until the
    /// message is sent.
    pub async fn admit(&self, bytes: usize) -> Result<Admitted, Error> {
        self.0.link.account.admit_part(self.0.id, bytes).await
    }

    /// Counts a message of `bytes` that is yet to be encoded as unread, until the drop.
    pub fn count_ahead(&self, bytes: usize) -> impl Sized + use<> {
        let of_core = self.0.link.account.track_unread(bytes);
        (self.0.meter.reserve(bytes), of_core)
    }

    /// Sends without backpressure. Callers that send many messages must wait for `room` in between,
    /// to bound the memory used by a client that does not read.
    pub fn send_now(&self, reply: Reply) -> Result<(), Gone> {
        let sending = &*self.0;
        if let Err(status) = reply.check() {
            sending.has_failed.set(true);
            self.finish(Err(&status));
            return Err(Gone);
        }
        match sending.state.get() {
            State::Closed => return Err(Gone),
            State::Open => {}
            State::Fresh => sending.link.send_head(sending.id)?,
        }
        sending.state.set(State::Open);
        sending.link.send(sending.id, reply, &sending.meter)?;
        sending.messages.set(sending.messages.get() + 1);
        Ok(())
    }

    /// Sends part of the body of a non-gRPC response.
    pub(super) fn send_http_body(&self, part: Bytes) -> Result<(), Gone> {
        (self.0.link).send_pieces(self.0.id, part.into(), &self.0.meter)
    }

    /// Returns an ID for the client's connection, unique among open connections.
    pub fn connection(&self) -> u64 {
        Rc::as_ptr(&self.0.link) as u64
    }

    pub(super) fn messages(&self) -> u64 {
        self.0.messages.get()
    }

    /// Whether sending failed although the client had not gone away.
    pub(super) fn has_failed(&self) -> bool {
        self.0.has_failed.get()
    }

    pub(super) fn finish(&self, result: Result<(), &Status>) {
        let sending = &*self.0;
        match (sending.state.replace(State::Closed), result) {
            (State::Closed, _) => {}
            (State::Fresh, Err(status)) => sending.link.refuse(sending.id, 200, status),
            (State::Fresh, Ok(())) if sending.link.send_head(sending.id).is_err() => {}
            _ => sending.link.end(sending.id, result),
        }
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        self.link.account.forget(Need::Stream(self.class), self.id);
    }
}

pub(super) fn answer(link: &Transport, id: u32, reply: Reply, meter: &Rc<Meter>) {
    // Each of these fails only when the client is gone.
    if link.send_head(id).is_ok() && link.send(id, reply, meter).is_ok() {
        link.end(id, Ok(()));
    }
}
