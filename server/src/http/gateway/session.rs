//! Bridges one websocket to one gRPC call.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use http::header::AUTHORIZATION;
use http::{HeaderValue, StatusCode};
use runtime::seam::Time;
use tokio::io::{AsyncRead, AsyncWrite};

use super::call::Call;
use super::exchange::{Exchange, result_line, translated};
use super::input::{Input, Next as Text};
use super::json::Shape;
use super::status;
use super::websocket::{self, End, Reader, Received};
use crate::grpc::service::Service;
use crate::grpc::{Kind, Method, Status};
use crate::http::wire::poll_fill;
use crate::http::{Request, parse};

struct Session<'a> {
    call: Call,
    method: Method,
    shape: &'a Shape,
    reader: Reader,
    /// Client input that has not been forwarded yet.
    input: Input,
    has_said: bool,
}

enum Next {
    /// A response message, or `None` after a successful end.
    Answer(Result<Option<Bytes>, Status>),
    Ping(Bytes),
    /// The first message is not a valid request.
    Malformed(Status),
    End(End),
    Gone,
}

pub(super) async fn run<S: Service, T: Time, IO: AsyncRead + AsyncWrite + Unpin>(
    link: &mut Exchange<'_, S, T, IO>,
    mut request: Request,
    method: Method,
    shape: &Shape,
) -> io::Result<()> {
    let Some(head) = websocket::accept(&request.head.headers) else {
        link.keep_alive = false;
        return link.refuse(StatusCode::BAD_REQUEST).await.map(drop);
    };
    link.send(head.as_bytes()).await?;
    let token = websocket::bearer(&request.head.headers).map(|token| format!("Bearer {token}"));
    if let Some(token) = token.and_then(|token| HeaderValue::try_from(token).ok()) {
        request.head.headers.insert(AUTHORIZATION, token);
    }
    let opened = Call::open(
        link.node,
        request.peer,
        link.drain,
        method,
        &request.head.headers,
    );
    let call = match opened {
        Ok(call) => call,
        Err(status) => return fail(link, &failure(method, &status)).await,
    };
    let message_max = parse::body_max(link.node.limits.message_bytes_max);
    let mut session = Session {
        call,
        method,
        shape,
        reader: Reader::new(message_max),
        input: Input::pushed(message_max),
        has_said: false,
    };
    loop {
        let next = poll_fn(|cx| session.poll(link, cx)).await;
        match next {
            Next::Answer(Ok(None)) => return link.send(&websocket::close(End::Normal)).await,
            Next::Answer(Ok(message)) => match session.line(message).await {
                Ok(line) => link.send(&websocket::text(&line)).await?,
                Err(status) => return fail(link, &failure(method, &status)).await,
            },
            Next::Answer(Err(status)) => return fail(link, &failure(method, &status)).await,
            Next::Ping(content) => link.send(&websocket::pong(&content)).await?,
            Next::Malformed(status) => return fail(link, &status::error(&status)).await,
            Next::End(end) => return link.send(&websocket::close(end)).await,
            Next::Gone => return Ok(()),
        }
    }
}

async fn fail<S: Service, T: Time, IO: AsyncRead + AsyncWrite + Unpin>(
    link: &mut Exchange<'_, S, T, IO>,
    line: &[u8],
) -> io::Result<()> {
    link.send(&websocket::text(line)).await?;
    link.send(&websocket::close(End::Normal)).await
}

fn failure(method: Method, status: &Status) -> Vec<u8> {
    match method.kind() {
        Kind::Unary => status::error(status),
        _ => status::stream_error(status),
    }
}

impl Session<'_> {
    async fn line(&self, message: Option<Bytes>) -> Result<Vec<u8>, Status> {
        let message = message.unwrap_or_default();
        match self.method.kind() {
            Kind::Unary => translated(self.shape, message).await,
            _ => result_line(self.shape, message).await,
        }
    }

    /// Responses take priority. The next client message is read once the previous one was
    /// forwarded.
    fn poll<S: Service, T: Time, IO: AsyncRead + AsyncWrite + Unpin>(
        &mut self,
        link: &mut Exchange<'_, S, T, IO>,
        cx: &mut Context<'_>,
    ) -> Poll<Next> {
        loop {
            if self.call.is_ready()
                && let Some(status) = self.forward_next()
            {
                return Poll::Ready(Next::Malformed(status));
            }
            if let Poll::Ready(answer) = self.call.poll_next(cx) {
                return Poll::Ready(Next::Answer(answer));
            }
            if !self.call.is_ready() && !self.call.is_finished() {
                return Poll::Pending;
            }
            match self.reader.take(link.buf) {
                Err(end) => return Poll::Ready(Next::End(end)),
                Ok(Some(Received::Close)) => return Poll::Ready(Next::End(End::Normal)),
                Ok(Some(Received::Ping(content))) => return Poll::Ready(Next::Ping(content)),
                // Ignore messages after the request stream has ended.
                Ok(Some(Received::Message(_))) if self.call.is_finished() => continue,
                Ok(Some(Received::Message(message))) => {
                    link.due = None;
                    self.input.push(&message);
                    continue;
                }
                Ok(None) => {}
            }
            let kept = link.buf.len() + self.reader.kept() + self.input.kept();
            if link.buf.len() >= self.reader.buffer_max() || link.exceeds_budget(kept) {
                return Poll::Ready(Next::End(End::TooLarge));
            }
            if link.is_overdue(kept, cx) {
                return Poll::Ready(Next::Gone);
            }
            match poll_fill(link.io, link.buf, cx) {
                Poll::Ready(Ok(n)) if n > 0 => {}
                Poll::Ready(_) => return Poll::Ready(Next::Gone),
                Poll::Pending => return Poll::Pending,
            }
        }
    }

    /// Forwards the next complete request, if any. An invalid one ends the input, or fails the call
    /// if it is the first.
    fn forward_next(&mut self) -> Option<Status> {
        let message = match self.input.next() {
            Text::NotYet | Text::End => return None,
            Text::Value(value) => self.shape.read(&value),
            Text::Malformed(error) => Err(error),
        };
        let said = message
            .map_err(|error| status::malformed(self.method.kind(), error))
            .and_then(|message| self.call.send_message(&message));
        let has_said = std::mem::replace(&mut self.has_said, true);
        match said {
            Err(status) if !has_said => return Some(status),
            Err(_) => self.call.finish(),
            Ok(()) if self.method.kind() != Kind::Bidi => self.call.finish(),
            Ok(()) => {}
        }
        None
    }
}
