//! The JSON gateway: etcd's RPCs over HTTP/1, following grpc-gateway, and over websockets,
//! following etcd's websocket proxy. `serve` passes it every request under `/v3/`, and each becomes
//! a local gRPC call (`call`).

mod call;
mod exchange;
mod input;
pub mod json;
mod routes;
mod session;
mod status;
pub mod websocket;

use std::future::{Future, poll_fn};
use std::io::{self};
use std::pin::pin;
use std::task::Poll;

use call::Call;
use exchange::{GRPC, More, OVER_BUDGET, result_line, translated};
use http::header::UPGRADE;
use http::{HeaderMap, Method as HttpMethod, StatusCode};
use input::{Input, Next as Received};
use json::Shape;
use runtime::seam::Time;
use tokio::io::{AsyncRead, AsyncWrite};

use super::wire::REQUEST_TIMEOUT;
use super::{Request, Response, parse};
use crate::grpc::service::Service;
use crate::grpc::{Code, Kind, Status};
use crate::net::http_body::Body;

pub use exchange::Exchange;
pub use routes::{below, is_bidi_path};

const MALFORMED: &str = "malformed chunked encoding";

impl<S: Service, T: Time, IO: AsyncRead + AsyncWrite + Unpin> Exchange<'_, S, T, IO> {
    /// Serves a request under `/v3/`, whose remaining body is `body`. Returns whether to keep the
    /// connection open. Fails with `TimedOut` if the client does not read the response.
    pub async fn answer(&mut self, mut request: Request, body: Body) -> io::Result<bool> {
        // Unread body bytes could be mistaken for the next request.
        self.keep_alive &= body.is_ended();
        // HEAD always gets an error here, with a body that the client does not expect.
        self.keep_alive &= request.head.method != HttpMethod::HEAD;
        let method = below(&request.head.path).and_then(routes::find);
        let shape = method.and_then(Shape::of);
        let (Some(method), Some(shape)) = (method, shape) else {
            return self.fail(&Status::new(Code::NotFound, "Not Found")).await;
        };
        if asks_for_websocket(&request.head.headers) {
            session::run(self, request, method, &shape).await?;
            return Ok(false);
        }
        if request.head.method != HttpMethod::POST {
            let status = Status::new(Code::Unimplemented, "Method Not Allowed");
            return self.fail(&status).await;
        }
        let value_max = parse::body_max(self.node.limits.message_bytes_max);
        let mut input = Input::new(std::mem::take(&mut request.body), body, value_max);
        let Some(first) = self.first(&mut input).await? else {
            return Ok(false);
        };
        let first = match (first, method.kind()) {
            (Received::Malformed(error), _) => Err(error),
            (Received::Value(value), _) => shape.read(&value).map(Some),
            (_, Kind::Bidi) => Ok(None),
            // An empty body stands for an empty request.
            _ => Ok(Some(Vec::new())),
        };
        let first = match first {
            Ok(first) => first,
            Err(error) => {
                let status = status::malformed(method.kind(), error);
                return self.fail(&status).await;
            }
        };
        let call = Call::open(
            self.node,
            request.peer,
            self.drain,
            method,
            &request.head.headers,
        );
        let said = call.and_then(|mut call| {
            first.map_or(Ok(()), |first| call.send_message(&first))?;
            Ok(call)
        });
        let mut call = match said {
            Ok(call) => call,
            Err(status) => return self.fail(&status).await,
        };
        match method.kind() {
            Kind::Unary => {
                call.finish();
                self.unary(call, &shape).await
            }
            Kind::ServerStream => {
                call.finish();
                self.stream(call, &shape, None).await
            }
            Kind::Bidi => self.stream(call, &shape, Some(input)).await,
        }
    }

    /// Waits for the body's first message. Returns `None` if the client disconnects.
    async fn first(&mut self, input: &mut Input) -> io::Result<Option<Received>> {
        let mut timeout = pin!(self.node.time.sleep(REQUEST_TIMEOUT));
        poll_fn(|cx| {
            loop {
                let next = input.next();
                if !matches!(next, Received::NotYet) {
                    return Poll::Ready(Ok(Some(next)));
                }
                match self.poll_more(input, cx) {
                    Poll::Ready(More::Came) => {}
                    Poll::Ready(More::Gone) => return Poll::Ready(Ok(None)),
                    Poll::Ready(More::Malformed(error)) => {
                        return Poll::Ready(Ok(Some(Received::Malformed(error))));
                    }
                    Poll::Pending => {
                        let late = timeout.as_mut().poll(cx);
                        return late.map(|()| Err(io::ErrorKind::TimedOut.into()));
                    }
                }
            }
        })
        .await
    }

    async fn unary(&mut self, mut call: Call, shape: &Shape) -> io::Result<bool> {
        let mut answer = None;
        let result = poll_fn(|cx| {
            loop {
                match call.poll_next(cx) {
                    Poll::Ready(Ok(Some(message))) => answer = Some(message),
                    Poll::Ready(Ok(None)) => return Poll::Ready(Some(Ok(answer.take()))),
                    Poll::Ready(Err(status)) => return Poll::Ready(Some(Err(status))),
                    Poll::Pending => return self.poll_gone(cx).map(|()| None),
                }
            }
        });
        let written = match result.await {
            None => {
                call.cancel().await;
                return Ok(false);
            }
            Some(Err(status)) => Some(Err(status)),
            Some(Ok(message)) => {
                let writing = translated(shape, message.unwrap_or_default());
                self.while_present(writing).await
            }
        };
        match written {
            None => Ok(false),
            Some(Ok(body)) => {
                let mut response = Response::json(StatusCode::OK, body);
                response.headers.extend([GRPC]);
                self.respond(response).await
            }
            Some(Err(status)) => self.fail(&status).await,
        }
    }

    /// Forwards the messages in `input` in order and writes each response as one line.
    async fn stream(
        &mut self,
        mut call: Call,
        shape: &Shape,
        mut input: Option<Input>,
    ) -> io::Result<bool> {
        let mut has_begun = false;
        // Without chunked encoding, closing the connection marks the end of the response.
        self.keep_alive &= self.is_1_1;
        loop {
            let next = poll_fn(|cx| {
                loop {
                    let waits = feed(&mut call, shape, &mut input);
                    if let Poll::Ready(next) = call.poll_next(cx) {
                        return Poll::Ready(Some(next));
                    }
                    let more = match &mut input {
                        Some(open) if waits => self.poll_more(open, cx),
                        Some(_) if call.is_ready() => continue,
                        _ => return self.poll_gone(cx).map(|()| None),
                    };
                    match more {
                        Poll::Ready(More::Came) => {}
                        Poll::Ready(More::Gone) => return Poll::Ready(None),
                        Poll::Ready(More::Malformed(_)) => {
                            input = None;
                            call.finish();
                        }
                        Poll::Pending => return Poll::Pending,
                    }
                }
            });
            let Some(next) = next.await else {
                return Ok(false);
            };
            let line = match next {
                Ok(Some(message)) => result_line(shape, message).await.map(Some),
                other => other.map(|_| None),
            };
            let (line, is_last) = match line {
                Ok(Some(line)) => (line, false),
                Ok(None) => (Vec::new(), true),
                Err(status) if !has_begun => {
                    let body = status::stream_error(&status);
                    let response = Response::json(status::http(status.code), body);
                    return self.respond(response).await;
                }
                Err(status) => (status::stream_error(&status), true),
            };
            self.line(line, &mut has_begun, is_last).await?;
            if is_last {
                return Ok(self.keep_alive);
            }
        }
    }
}

/// Builds the JSON error for a body that was rejected with `status` before parsing.
pub fn refusal(status: StatusCode) -> Response {
    let (code, why) = match status {
        StatusCode::SERVICE_UNAVAILABLE => (Code::Unavailable, OVER_BUDGET),
        _ => (Code::InvalidArgument, MALFORMED),
    };
    Response::json(status, status::error(&Status::new(code, why)))
}

/// Sends the next message of `input` if the call is ready. Returns true if more bytes are needed
/// first. As in etcd, an invalid message ends the input.
fn feed(call: &mut Call, shape: &Shape, input: &mut Option<Input>) -> bool {
    let Some(open) = input else { return false };
    if !call.is_ready() {
        return false;
    }
    let said = match open.next() {
        Received::NotYet => return true,
        Received::Value(value) => shape
            .read(&value)
            .is_ok_and(|message| call.send_message(&message).is_ok()),
        Received::Malformed(_) | Received::End => false,
    };
    if !said {
        *input = None;
        call.finish();
    }
    false
}

fn asks_for_websocket(headers: &HeaderMap) -> bool {
    let value = headers.get(UPGRADE).map(http::HeaderValue::as_bytes);
    value.is_some_and(|value| value.eq_ignore_ascii_case(b"websocket"))
}

#[cfg(test)]
mod tests;
