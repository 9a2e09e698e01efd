//! Client I/O for one gateway request: writes the response, whole or line by line, and reads the
//! rest of the request.

use std::future::{Future, poll_fn};
use std::io::{self, Write as _};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use engine::env::activity::Activity;
use engine::env::turn;
use engine::limits::STEP_BYTES;
use engine::request::meter::Reserved;
use http::{HeaderName, HeaderValue, StatusCode};
use runtime::seam::{Time, yield_now};
use tokio::io::{AsyncRead, AsyncWrite};

use super::input::Input;
use super::json::Shape;
use super::status;
use crate::admission::limits::{GIVE_UP_AFTER, PROGRESS_BYTES};
use crate::grpc::context::Node;
use crate::grpc::service::Service;
use crate::grpc::{Code, Status};
use crate::http::Response;
use crate::http::wire::{
    BODIES_BYTES_MAX, REQUEST_TIMEOUT, ResponseOptions, SMALL_BODY_BYTES, WRITE_TIMEOUT, encode,
    poll_fill, write, write_header,
};
use crate::net::drain::Drain;

const AHEAD_BYTES_MAX: usize = 64 << 10;

/// How long a call continues once the read-ahead buffer is full, at which point a client disconnect
/// can no longer be detected.
const UNWATCHED_MAX: Duration = Duration::from_secs(10);

pub const OVER_BUDGET: &str = "too many large messages in flight";

/// The header that grpc-gateway adds to translated answers.
pub const GRPC: (HeaderName, HeaderValue) = (
    HeaderName::from_static("grpc-metadata-content-type"),
    HeaderValue::from_static("application/grpc"),
);

pub struct Exchange<'a, S, T, IO> {
    pub node: &'a Rc<Node<S, T>>,
    pub io: &'a mut IO,
    pub buf: &'a mut BytesMut,
    pub drain: &'a Drain,
    /// CORS headers to add to the response.
    pub cors: Vec<(HeaderName, HeaderValue)>,
    /// Whether the client uses HTTP/1.1 and so accepts chunked responses.
    pub is_1_1: bool,
    pub keep_alive: bool,
    /// This connection's share of the core's budget for incomplete messages.
    pub kept: Reserved,
    /// The `UNWATCHED_MAX` timer, started when the read-ahead buffer fills.
    pub unseen: Option<Pin<Box<dyn Future<Output = ()> + 'a>>>,
    /// Deadline for the large message being received, if any.
    pub due: Option<Pin<Box<dyn Future<Output = ()> + 'a>>>,
}

pub enum More {
    Came,
    Malformed(String),
    Gone,
}

impl<S: Service, T: Time, IO: AsyncRead + AsyncWrite + Unpin> Exchange<'_, S, T, IO> {
    /// Sends one line as a chunk, adding the response head to the first and the terminator to the
    /// last.
    pub async fn line(
        &mut self,
        mut line: Vec<u8>,
        has_begun: &mut bool,
        is_last: bool,
    ) -> io::Result<()> {
        let mut wire = Vec::with_capacity(256 + line.len());
        // Writing to a Vec cannot fail.
        if !std::mem::replace(has_begun, true) {
            self.response_options().begin(&mut wire, StatusCode::OK);
            // As in etcd, an empty response has no content headers.
            let grpc = [GRPC];
            let of_lines = if line.is_empty() { &[][..] } else { &grpc[..] };
            if !line.is_empty() {
                wire.extend_from_slice(b"Content-Type: application/json\r\n");
            }
            for (name, value) in of_lines.iter().chain(&self.cors) {
                write_header(&mut wire, name, value);
            }
            let chunked = "Transfer-Encoding: chunked\r\n";
            let _ = write!(wire, "{}\r\n", if self.is_1_1 { chunked } else { "" });
        }
        if !line.is_empty() {
            line.push(b'\n');
        }
        if !self.is_1_1 {
            wire.extend_from_slice(&line);
            return self.send(&wire).await;
        }
        if !line.is_empty() {
            let _ = write!(wire, "{:x}\r\n", line.len());
            wire.extend_from_slice(&line);
            wire.extend_from_slice(b"\r\n");
        }
        if is_last {
            wire.extend_from_slice(b"0\r\n\r\n");
        }
        self.send(&wire).await
    }

    pub async fn refuse(&mut self, status: StatusCode) -> io::Result<bool> {
        let text = status.canonical_reason().unwrap_or_default();
        self.respond(Response::text(status, format!("{text}\n")))
            .await
    }

    /// Rejects an oversized body of at least `size` bytes. Returns whether to keep the connection
    /// open.
    pub async fn too_large(&mut self, size: usize) -> io::Result<bool> {
        let max = self.node.limits.message_bytes_max;
        let text = format!("grpc: received message larger than max ({size} vs. {max})");
        self.fail(&Status::new(Code::ResourceExhausted, text)).await
    }

    pub fn response_options(&self) -> ResponseOptions {
        ResponseOptions {
            head_only: false,
            keep_alive: self.keep_alive,
            is_1_1: self.is_1_1,
        }
    }

    pub async fn fail(&mut self, status: &Status) -> io::Result<bool> {
        let response = Response::json(status::http(status.code), status::error(status));
        self.respond(response).await
    }

    pub async fn respond(&mut self, mut response: Response) -> io::Result<bool> {
        response.headers.extend(self.cors.iter().cloned());
        self.send(&encode(&response, self.response_options()))
            .await?;
        Ok(self.keep_alive)
    }

    /// Writes response bytes. A stalled client times out early if other calls need the memory.
    pub async fn send(&mut self, wire: &[u8]) -> io::Result<()> {
        let (responses, time) = (&self.node.admission.responses, &self.node.time);
        let _unread = responses.track_unread(wire.len());
        let mut late = pin!(time.sleep(WRITE_TIMEOUT));
        for piece in wire.chunks(PROGRESS_BYTES) {
            let mut stalled = pin!(async {
                loop {
                    time.sleep(GIVE_UP_AFTER).await;
                    if responses.is_contended() {
                        return;
                    }
                }
            });
            let limit = poll_fn(|cx| match late.as_mut().poll(cx) {
                Poll::Pending => stalled.as_mut().poll(cx),
                late => late,
            });
            write(self.io, piece, limit).await?;
        }
        Ok(())
    }

    /// Charges `bytes` of an incomplete message to the core's budget. Returns true if it must be
    /// rejected.
    pub fn exceeds_budget(&mut self, bytes: usize) -> bool {
        let share = self
            .node
            .limits
            .memory
            .share()
            .max(2 * self.node.limits.message_bytes_max);
        let (small, most) = (SMALL_BODY_BYTES, BODIES_BYTES_MAX.min(share));
        self.kept.is_too_much(bytes, small, most)
    }

    /// Whether an incomplete message of `bytes` has timed out. Only large ones do, as they tie up
    /// the shared budget.
    pub fn is_overdue(&mut self, bytes: usize, cx: &mut Context<'_>) -> bool {
        if bytes <= SMALL_BODY_BYTES {
            self.due = None;
            return false;
        }
        let time = &self.node.time;
        let due = self
            .due
            .get_or_insert_with(|| Box::pin(time.sleep(REQUEST_TIMEOUT)));
        due.as_mut().poll(cx).is_ready()
    }

    pub fn poll_more(&mut self, input: &mut Input, cx: &mut Context<'_>) -> Poll<More> {
        loop {
            match input.take(self.buf) {
                Err(error) => return Poll::Ready(More::Malformed(error)),
                Ok(_) if self.exceeds_budget(input.kept()) => {
                    return Poll::Ready(More::Malformed(OVER_BUDGET.to_owned()));
                }
                Ok(true) => {
                    self.due = None;
                    return Poll::Ready(More::Came);
                }
                Ok(false) if self.is_overdue(input.kept(), cx) => return Poll::Ready(More::Gone),
                Ok(false) => {}
            }
            match poll_fill(self.io, self.buf, cx) {
                Poll::Ready(Ok(n)) if n > 0 => {}
                Poll::Ready(_) => return Poll::Ready(More::Gone),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Ready when the client has closed its side, which cancels the call, as in etcd. Bytes
    /// received meanwhile are buffered as the next request.
    pub fn poll_gone(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.buf.len() < AHEAD_BYTES_MAX {
            match poll_fill(self.io, self.buf, cx) {
                Poll::Ready(Ok(n)) if n > 0 => {}
                Poll::Ready(_) => return Poll::Ready(()),
                Poll::Pending => return Poll::Pending,
            }
        }
        let time = &self.node.time;
        let unseen = self
            .unseen
            .get_or_insert_with(|| Box::pin(time.sleep(UNWATCHED_MAX)));
        unseen.as_mut().poll(cx)
    }

    /// Runs `work`, and returns `None` if the client leaves while it waits.
    pub async fn while_present<R>(&mut self, work: impl Future<Output = R>) -> Option<R> {
        let mut work = pin!(work);
        poll_fn(|cx| match work.as_mut().poll(cx) {
            Poll::Ready(done) => Poll::Ready(Some(done)),
            Poll::Pending => self.poll_gone(cx).map(|()| None),
        })
        .await
    }
}

/// Converts a response to JSON in steps, as bulk work if it is large.
pub async fn translated(shape: &Shape, answer: Bytes) -> Result<Vec<u8>, Status> {
    turn::scope(Activity::of_read(answer.len()), async {
        let mut writing = shape.writing(answer);
        while writing.step(STEP_BYTES).map_err(status::internal)? {
            yield_now().await;
        }
        Ok(writing.finish())
    })
    .await
}

/// Converts a response of a stream to its line of JSON.
pub async fn result_line(shape: &Shape, answer: Bytes) -> Result<Vec<u8>, Status> {
    Ok([b"{\"result\":", &translated(shape, answer).await?[..], b"}"].concat())
}
