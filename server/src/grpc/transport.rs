//! The HTTP/2 connection shared by its calls. `conn` does the socket I/O; `call` and `stream` read
//! requests and write responses. `receiving` buffers the input.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use engine::env::turn;
use engine::request::connection::ConnectionId;
use engine::request::meter::Meter;
use http2::{Code as H2Code, Connection, Encoded, Pieces, Role};

use super::fairness::Turn;
use super::http_request::is_hop_by_hop;
use super::message::{self, Reply};
use super::metadata::is_grpc_refusal;
use super::receiving::{Intake, MESSAGE_BYTES_MIN, Receiving, set_waker, wake};
use super::sending::SendClass;
use super::status::{Code, Status};
use crate::admission::account::Account;
use crate::admission::requests::Held;
use crate::admission::{Admission, Output};
use crate::metrics::Counters;

/// Budget for gzip compression and decompression per turn. One message may overshoot it. After
/// that, compressed requests wait for the next turn and responses are sent uncompressed.
const CODED_BYTES_MAX: usize = 1 << 20;

/// A waiting call's uncompressed request is not charged up to this size. The limit on open calls
/// bounds such requests, and an eviction leaves ordinary lock waiters in their queues.
pub(super) const UNCHARGED_BYTES_MAX: usize = 1 << 10;

/// Response body for a request that is not a gRPC call.
const NO_GRPC: &[u8] = b"This port serves gRPC: a call is a POST whose content-type begins with \
    application/grpc. Pages, and calls in JSON below /v3/, are served over HTTP/1.1.\n";

pub(super) struct Transport {
    pub h2: RefCell<Connection<Receiving>>,
    pub intake: Intake,
    pub account: Rc<Account>,
    counters: Arc<Counters>,
    /// Bytes compressed or decompressed in this turn.
    pub coded: Cell<usize>,
    pub turn: Turn,
    pub send_class: SendClass,
    /// The headers with which every response begins.
    head: RefCell<Encoded>,
    ok_trailers: RefCell<Encoded>,
    /// True while the connection's task is being polled. At other times, writing output must wake
    /// it.
    pub in_turn: Cell<bool>,
    pub waker: RefCell<Option<Waker>>,
}

impl Output for Transport {
    fn window(&self, call: u32) -> usize {
        self.h2.borrow().window(call)
    }

    fn unread(&self) -> usize {
        let h2 = self.h2.borrow();
        h2.queued() + h2.output().len()
    }

    fn written(&self) -> usize {
        self.h2.borrow().written()
    }

    fn stalled_streams(&self, now_ns: u64) -> usize {
        let h2 = &mut *self.h2.borrow_mut();
        let stalled = h2.blocked().filter_map(|(call, bytes)| {
            call.blocked_since.get_or_insert(now_ns);
            call.is_stalled(now_ns).then_some(bytes)
        });
        stalled.sum()
    }

    fn touch(&self) {
        if !self.in_turn.get() {
            wake(&mut self.waker.borrow_mut());
        }
    }
}

impl Transport {
    pub fn new(admission: &Admission, counters: &Arc<Counters>, id: ConnectionId) -> Rc<Self> {
        Rc::new_cyclic(|link: &Weak<Self>| {
            let held = Held::new(&admission.requests, id, link.clone());
            Self {
                h2: RefCell::new(Connection::new(Role::Server, held.limits().http2())),
                account: Account::new(admission, &held, link.clone()),
                intake: Intake {
                    held,
                    large: RefCell::default(),
                },
                counters: counters.clone(),
                coded: Cell::new(0),
                turn: Turn::default(),
                send_class: SendClass::default(),
                head: RefCell::default(),
                ok_trailers: RefCell::default(),
                in_turn: Cell::new(false),
                waker: RefCell::new(None),
            }
        })
    }

    /// Evicts buffered requests. Fails every call that has an incomplete or unconsumed message, is
    /// waiting for its response's memory, or may hold a charged message indefinitely.
    pub fn evict_requests(&self) {
        let h2 = &mut *self.h2.borrow_mut();
        for call in h2.streams() {
            if call.held.bytes() > 0 {
                call.refuse();
            }
            call.wake();
        }
    }

    pub fn poll_message(&self, id: u32, cx: &Context<'_>) -> Poll<Result<Option<Bytes>, Status>> {
        let h2 = &mut *self.h2.borrow_mut();
        let Some(call) = h2.stream(id) else {
            return Poll::Ready(Err(canceled()));
        };
        if let Some((_, true)) = call.messages.front()
            && self.coded.get() >= CODED_BYTES_MAX
        {
            // Yield to the core's other tasks before decompressing more.
            cx.waker().wake_by_ref();
            return Poll::Pending;
        }
        if let Some((message, is_compressed)) = call.messages.pop_front() {
            call.queued -= message.len().max(MESSAGE_BYTES_MIN);
            call.account();
            let message = if is_compressed {
                self.inflate(&message, call)
            } else {
                Ok(message)
            };
            let bytes = message.as_ref().map_or(0, Bytes::len) as u64;
            self.counters.received_bytes.add(bytes);
            if call.messages.is_empty() {
                let owed = std::mem::take(&mut call.owed);
                if !call.ended {
                    h2.release(id, owed);
                    self.touch();
                }
            }
            return Poll::Ready(message.map(Some));
        }
        if let Some(status) = &call.failed {
            return Poll::Ready(Err(status.clone()));
        }
        if !call.ended {
            set_waker(&mut call.reader, cx);
            return Poll::Pending;
        }
        if call.decoder.at_boundary() {
            return Poll::Ready(Ok(None));
        }
        Poll::Ready(Err(Status::new(Code::Internal, "unexpected EOF")))
    }

    /// Takes the call's only message, if that is complete, not compressed, and `accept` takes it.
    pub fn take_request_if<R>(
        &self,
        id: u32,
        accept: impl FnOnce(&Bytes) -> Option<R>,
    ) -> Option<(Bytes, R)> {
        let accepted = {
            let h2 = &mut *self.h2.borrow_mut();
            let call = h2.stream(id)?;
            let is_whole = call.ended && call.failed.is_none() && call.decoder.at_boundary();
            match call.messages.front() {
                Some((only, false)) if is_whole && call.messages.len() == 1 => accept(only)?,
                _ => return None,
            }
        };
        match self.poll_message(id, &Context::from_waker(Waker::noop())) {
            Poll::Ready(Ok(Some(message))) => Some((message, accepted)),
            _ => unreachable!("the message is queued"),
        }
    }

    /// Decompresses a message. An error also fails the call.
    fn inflate(&self, message: &[u8], call: &mut Receiving) -> Result<Bytes, Status> {
        let bytes_max = self.intake.held.limits().message_bytes_max;
        let plain = message::inflate(message, bytes_max);
        let made = plain.as_ref().map_or(bytes_max, Bytes::len);
        self.coded.set(self.coded.get() + message.len() + made);
        let held = call.hold(plain.as_ref().map_or(0, Bytes::len), &self.intake.held);
        (held.and(plain)).inspect_err(|status| call.failed = Some(status.clone()))
    }

    /// Charges the request of a call that may wait indefinitely, until the call ends.
    pub fn keep_request(&self, id: u32, bytes: usize) -> Result<(), Status> {
        if bytes <= UNCHARGED_BYTES_MAX {
            return Ok(());
        }
        let h2 = &mut *self.h2.borrow_mut();
        let call = h2.stream(id).ok_or_else(canceled)?;
        call.hold(bytes, &self.intake.held)
    }

    /// Returns the error of a failed call whose handler holds a charged message. Only ending the
    /// call frees that message.
    pub fn failure_of_holder(&self, id: u32) -> Option<Status> {
        let h2 = &mut *self.h2.borrow_mut();
        let call = h2.stream(id).filter(|call| call.plain > 0)?;
        call.failed.clone()
    }

    /// Discards the rest of a non-gRPC request's body.
    pub fn pass_over(&self, id: u32) {
        self.dismiss(&mut self.h2.borrow_mut(), id);
    }

    /// Ready once the client has ended or reset its request. An earlier response would close the
    /// stream and hide protocol errors in the rest of the request.
    pub fn poll_request_end(&self, id: u32, cx: &Context<'_>) -> Poll<()> {
        match self.h2.borrow_mut().stream(id) {
            Some(call) if !call.ended => set_waker(&mut call.reader, cx),
            _ => return Poll::Ready(()),
        }
        Poll::Pending
    }

    /// Ready once the call is closed or its input has failed, for example on a buffer limit.
    pub fn poll_failed(&self, id: u32, cx: &Context<'_>) -> Poll<Status> {
        let failed = (self.h2.borrow_mut().stream(id)).and_then(|call| call.failed.clone());
        failed.map_or_else(|| self.poll_gone(id, cx).map(|()| canceled()), Poll::Ready)
    }

    pub fn poll_gone(&self, id: u32, cx: &Context<'_>) -> Poll<()> {
        match self.h2.borrow_mut().stream(id) {
            Some(call) => set_waker(&mut call.watcher, cx),
            None => return Poll::Ready(()),
        }
        Poll::Pending
    }

    pub fn send_head(&self, id: u32) -> Result<(), Gone> {
        let mut h2 = self.h2.borrow_mut();
        let gzip = h2.stream(id).is_some_and(|call| call.gzip);
        h2.headers_out(id, false, |block| {
            block.repeated(&mut self.head.borrow_mut(), |block| {
                block.common(b":status", b"200");
                block.common(b"content-type", b"application/grpc");
            });
            if gzip {
                block.common(b"grpc-encoding", b"gzip");
            }
        })
        .map_err(|_| Gone)
    }

    /// Sends a message in the class of the caller, and charges what stays queued to `meter`.
    pub fn send(&self, id: u32, reply: Reply, meter: &Rc<Meter>) -> Result<(), Gone> {
        let bytes = reply.len() as u64;
        let gzip = self.h2.borrow_mut().stream(id).is_some_and(|c| c.gzip);
        let reply = if gzip && self.coded.get() < CODED_BYTES_MAX {
            self.coded.set(self.coded.get() + reply.len());
            message::deflate(reply)
        } else {
            reply
        };
        self.send_pieces(id, reply.into_pieces(), meter)?;
        self.counters.sent_bytes.add(bytes);
        Ok(())
    }

    /// Sends raw body bytes, without gRPC framing or compression.
    pub fn send_pieces(&self, id: u32, pieces: Pieces, meter: &Rc<Meter>) -> Result<(), Gone> {
        let h2 = &mut *self.h2.borrow_mut();
        let waits = h2.data_out(id, pieces, false).map_err(|_| Gone)?;
        match turn::activity().class().is_background() {
            true => self.send_class.note_bulk(h2.written()),
            false => (self.send_class).note_short(h2.written() + h2.output().len() + waits),
        }
        if waits > 0 {
            meter.add(waits);
            if let Some(call) = h2.stream(id) {
                call.meter = Some(meter.clone());
            }
        }
        self.touch();
        Ok(())
    }

    /// Sends the headers of a non-gRPC response. `is_whole` means that no body follows.
    pub fn send_http_head(
        &self,
        id: u32,
        status: u16,
        headers: &[httparse::Header<'_>],
        is_whole: bool,
    ) -> Result<(), Gone> {
        let h2 = &mut *self.h2.borrow_mut();
        if is_whole {
            self.dismiss(h2, id);
        }
        let sent = h2.headers_out(id, is_whole, |block| {
            block.common(b":status", &decimal(status));
            for header in headers.iter().filter(|it| !is_hop_by_hop(it.name)) {
                block.unique(header.name.to_ascii_lowercase().as_bytes(), header.value);
            }
        });
        self.touch();
        sent.map_err(|_| Gone)
    }

    pub fn end_http_body(&self, id: u32) {
        let h2 = &mut *self.h2.borrow_mut();
        self.dismiss(h2, id);
        // Fails only if the stream is already closed.
        let _ = h2.data_out(id, Bytes::new().into(), true);
        self.touch();
    }

    /// Resets a stream whose response cannot be completed.
    pub fn abandon(&self, id: u32) {
        let h2 = &mut *self.h2.borrow_mut();
        self.dismiss(h2, id);
        if let Some((call, unsent)) = h2.reset_out(id, H2Code::INTERNAL_ERROR) {
            call.unqueue(unsent);
        }
        self.touch();
    }

    pub fn end(&self, id: u32, result: Result<(), &Status>) {
        let text = result.err().map(Status::encoded_message);
        let digits = result.map_or_else(|status| status.code.digits(), |()| "0");
        let status: (&[u8], &[u8], bool) = (b"grpc-status", digits.as_bytes(), true);
        let h2 = &mut *self.h2.borrow_mut();
        self.dismiss(h2, id);
        // Fails only if the stream is already closed.
        let _ = match text {
            None if h2.queued() == 0 => h2.headers_out(id, true, |block| {
                block.repeated(&mut self.ok_trailers.borrow_mut(), |it| {
                    it.common(status.0, status.1)
                });
            }),
            None => h2.trailers_out(id, &[status]),
            Some(text) => h2.trailers_out(id, &[status, (b"grpc-message", text.as_bytes(), false)]),
        };
        self.touch();
    }

    /// Sends a trailers-only error response. A request that is not gRPC also gets a text body.
    pub fn refuse(&self, id: u32, http: u16, status: &Status) {
        let h2 = &mut *self.h2.borrow_mut();
        self.dismiss(h2, id);
        let text = status.encoded_message();
        let is_grpc = is_grpc_refusal(http);
        let content_type: &[u8] = match is_grpc {
            true => b"application/grpc",
            false => b"text/plain; charset=utf-8",
        };
        let _ = h2.headers_out(id, is_grpc, |block| {
            block.common(b":status", &decimal(http));
            block.common(b"content-type", content_type);
            block.common(b"grpc-status", status.code.digits().as_bytes());
            block.unique(b"grpc-message", text.as_bytes());
            if status.code == Code::Unimplemented {
                block.common(b"grpc-accept-encoding", b"gzip");
            }
        });
        if !is_grpc {
            // Plain HTTP clients do not read trailers. The text is static, so it is not charged to
            // the meter.
            let _ = h2.data_out(id, Bytes::from_static(NO_GRPC).into(), true);
        }
        self.send_class.note_short(h2.written() + h2.output().len());
        self.touch();
    }

    /// Drops a call's unconsumed input and returns its flow-control credit.
    fn dismiss(&self, h2: &mut Connection<Receiving>, id: u32) {
        if let Some(owed @ 1..) = h2.stream(id).map(Receiving::close) {
            h2.release(id, owed);
        }
    }
}

fn canceled() -> Status {
    Status::new(Code::Canceled, "context canceled")
}

fn decimal(number: u16) -> [u8; 3] {
    let n = number.min(999);
    [n / 100, n / 10 % 10, n % 10].map(|d| b'0' + d as u8)
}

/// The client is gone or has cancelled: nothing more can be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gone;

impl From<Gone> for Status {
    fn from(_: Gone) -> Self {
        canceled()
    }
}
