//! Serves one HTTP/1 connection until either side closes it. Called by `listen::conn`.

use std::future::{Future, pending, poll_fn};
use std::io;
use std::pin::pin;
use std::task::Poll;

use bytes::{Bytes, BytesMut};
use http::header::LOCATION;
use http::{HeaderValue, Method, StatusCode};
use runtime::seam::Time;
use tokio::io::{AsyncRead, AsyncWrite};

use super::access::Access;
use super::body_reader::{BodyReader, Taken, Wait};
use super::gateway::{self, Exchange};
use super::parse::{self, Head, Refused};
use super::wire::{
    BODIES_BYTES_MAX, REQUEST_TIMEOUT, ResponseOptions, SMALL_BODY_BYTES, WRITE_TIMEOUT, encode,
    poll_fill, write,
};
use super::{Handler, Request, Response, STATUS_PAGE, path};
use crate::grpc::context::Client;
use crate::grpc::service::Service;
use crate::http::front::{Front, Traffic};
use crate::net::linger::{Rest, linger};

/// Per-core limit on incomplete request heads. Above it, only small heads are accepted.
const HEADS_BYTES_MAX: usize = 32 << 20;

/// Serves a connection until it closes. `begun` holds the bytes already read.
pub async fn serve<S: Service, T: Time, H: Handler, IO: AsyncRead + AsyncWrite + Unpin>(
    front: &Front<S, T, H>,
    begun: &[u8],
    mut io: IO,
    client: Client,
) -> io::Result<()> {
    let node = &front.node;
    let mut buf = BytesMut::from(begun);
    let wait = Wait {
        access: &front.access,
        body_max: parse::body_max(node.limits.message_bytes_max),
        drain: &front.drain,
        heads: &node.heads,
        bodies: &node.bodies,
    };
    let mut is_first = true;
    let mut rest = Rest::LITTLE;
    loop {
        if buf.is_empty() {
            // As in etcd, there is no idle timeout. An idle connection is evicted only if a new one
            // needs its slot.
            let more = poll_fn(|cx| poll_fill(&mut io, &mut buf, cx));
            let waiting = front.idle.enter();
            match waiting.hear(more, pending(), front.drain.begins()).await? {
                None | Some(0) => break,
                Some(_) => {}
            }
        }
        let timeout = node.time.sleep(REQUEST_TIMEOUT);
        let (head, taken) = match next_request(&mut io, &mut buf, &wait, timeout).await? {
            Next::End => break,
            // As in etcd, close silently: a client of another protocol could not parse the
            // response.
            Next::RefuseHead(_) if is_first && !parse::is_http_1(&buf) => break,
            Next::RefuseHead(refused) => {
                let wire = encode(&refusal(refused), ResponseOptions::LAST);
                write(&mut io, &wire, node.time.sleep(WRITE_TIMEOUT)).await?;
                break;
            }
            Next::RefuseBody(status, head) => {
                let wire = encode(
                    &body_refusal(wait.access, &client, status, head),
                    ResponseOptions::LAST,
                );
                write(&mut io, &wire, node.time.sleep(WRITE_TIMEOUT)).await?;
                rest = Rest::REQUEST;
                break;
            }
            Next::Request(head, taken) => (*head, taken),
        };
        is_first = false;
        if taken.has_unread_body() {
            rest = Rest::REQUEST;
        }
        if buf.is_empty() && buf.capacity() > parse::SMALL_HEAD_BYTES {
            buf = BytesMut::new();
        }
        let request = (head, taken, &client);
        if !answer(front, &mut io, &mut buf, request).await? {
            break;
        }
    }
    // Lingering close, so that a client that is still sending does not lose the response.
    linger(io, &node.time, rest, &front.drain).await;
    Ok(())
}

async fn answer<S: Service, T: Time, H: Handler, IO: AsyncRead + AsyncWrite + Unpin>(
    front: &Front<S, T, H>,
    io: &mut IO,
    buf: &mut BytesMut,
    (head, taken, client): (Head, Taken, &Client),
) -> io::Result<bool> {
    let (node, access, drain) = (&front.node, &front.access, &front.drain);
    let mut wire_options = ResponseOptions {
        head_only: head.method == Method::HEAD,
        keep_alive: head.keep_alive && !drain.begun() && !taken.has_unread_body(),
        is_1_1: head.is_1_1,
    };
    let (body, rest, too_large) = match taken {
        Taken::Whole(body, rest) => (body, Some(rest), None),
        Taken::TooLarge { size, .. } => (Bytes::new(), None, Some(size)),
    };
    let refusal = access.refusal(client, &head);
    // As in etcd, a refusal has no CORS headers. No other site may read the status page.
    let cors = match refusal {
        None if head.path != STATUS_PAGE => access.cors(&head.headers),
        _ => Vec::new(),
    };
    let own = refusal.or_else(|| general_answer(front, client, &head));
    let is_call = access.has_gateway && gateway::below(&head.path).is_some();
    let has_name = client
        .certified
        .as_ref()
        .is_some_and(|name| !name.is_empty());
    let is_ignored = is_call && has_name && node.service.is_auth_enabled();
    let own = own.or_else(|| is_ignored.then(certificate_ignored));
    let request = Request {
        head,
        body,
        peer: client.address,
        certified: client.certified.clone(),
    };
    if own.is_none() && is_call {
        let mut link = Exchange {
            node,
            io,
            buf,
            drain,
            cors,
            is_1_1: wire_options.is_1_1,
            keep_alive: wire_options.keep_alive,
            kept: node.bodies.reserve(0),
            unseen: None,
            due: None,
        };
        // Boxed to keep the future small for connections that do not use the gateway.
        let answered = match (rest, too_large) {
            (Some(rest), _) => Box::pin(link.answer(request, rest)).await?,
            (None, size) => link.too_large(size.unwrap_or_default()).await?,
        };
        return Ok(answered);
    }
    // Only the gateway reads the rest of a streaming body, which could be mistaken for a request.
    wire_options.keep_alive &= rest.is_none_or(|rest| rest.is_ended());
    let mut response = match own {
        Some(own) => own,
        None => front.handler.handle(request).await,
    };
    response.headers.extend(cors);
    let wire = encode(&response, wire_options);
    write(io, &wire, node.time.sleep(WRITE_TIMEOUT)).await?;
    Ok(wire_options.keep_alive)
}

/// The response that needs no handler: for a hidden path, OPTIONS or a redirect.
fn general_answer<S, T, H>(
    front: &Front<S, T, H>,
    client: &Client,
    head: &Head,
) -> Option<Response> {
    let access = &front.access;
    // The status page shows keys, so it is only for clients that could reach the API as well.
    let reaches_api = match front.traffic {
        Traffic::All | Traffic::Calls => true,
        Traffic::Pages => access.has_gateway || client.is_secured,
        Traffic::Metrics => false,
    };
    if head.path == STATUS_PAGE && !reaches_api {
        return Some(Response::not_found());
    }
    access
        .hidden(&head.path)
        .or_else(|| options(access, head))
        .or_else(|| redirect(head))
}

/// etcd's response to a gateway client that may expect its certificate's CN to authenticate it.
fn certificate_ignored() -> Response {
    let text = "CommonName of client sending a request against gateway will be ignored and not \
                used as expected\n";
    Response::text(StatusCode::BAD_REQUEST, text).nosniff()
}

/// The response to a malformed request, worded as in Go's server.
fn refusal(refused: Refused) -> Response {
    let status = refused.status;
    let reason = status.canonical_reason().unwrap_or("Refused");
    let why = match refused.why {
        "" => String::new(),
        why => format!(": {why}"),
    };
    Response::text(status, format!("{} {reason}{why}", status.as_u16()))
}

/// The response to a rejected body: JSON for gateway requests, plain text otherwise.
fn body_refusal(
    access: &Access,
    client: &Client,
    status: StatusCode,
    head: Option<Box<Head>>,
) -> Response {
    let call = head.filter(|head| access.has_gateway && gateway::below(&head.path).is_some());
    let Some(head) = call else {
        return refusal(status.into());
    };
    access.refusal(client, &head).unwrap_or_else(|| {
        let mut response = gateway::refusal(status);
        response.headers.extend(access.cors(&head.headers));
        response
    })
}

/// Redirects a request with a non-canonical path, as Go's server does.
fn redirect(head: &Head) -> Option<Response> {
    let path = match head.path.as_str() {
        path @ ("/v3" | "/stoa") => format!("{path}/"),
        path => path::redirect_target(path)?,
    };
    let to = match head.query.as_str() {
        "" => path,
        query => format!("{path}?{query}"),
    };
    let location = HeaderValue::try_from(&to).ok()?;
    let text = match head.method {
        Method::GET => format!("<a href=\"{}\">Temporary Redirect</a>.\n\n", escaped(&to)),
        _ => String::new(),
    };
    let status = StatusCode::TEMPORARY_REDIRECT;
    let mut response = Response::new(status, "text/html; charset=utf-8", text);
    response.headers.insert(LOCATION, location);
    Some(response)
}

fn escaped(text: &str) -> String {
    let text = text.replace('&', "&amp;").replace('"', "&#34;");
    text.replace('<', "&lt;").replace('>', "&gt;")
}

/// The answer to OPTIONS, which is the same for every path.
fn options(access: &Access, head: &Head) -> Option<Response> {
    let asks = access.answers_options && head.method == Method::OPTIONS;
    asks.then(|| {
        let mut response = Response::text(StatusCode::OK, "");
        response.headers.clear();
        response
    })
}

enum Next {
    Request(Box<Head>, Taken),
    /// The request head is malformed or too large.
    RefuseHead(Refused),
    /// The head is valid, but the body is malformed or exceeds the core's budget.
    RefuseBody(StatusCode, Option<Box<Head>>),
    /// The client closed.
    End,
}

/// Reads the request whose first bytes are in `buf`.
async fn next_request<IO: AsyncRead + AsyncWrite + Unpin>(
    io: &mut IO,
    buf: &mut BytesMut,
    wait: &Wait<'_>,
    timeout: impl Future<Output = ()>,
) -> io::Result<Next> {
    let mut timeout = pin!(timeout);
    let mut share = wait.heads.reserve(0);
    let mut bodies = wait.bodies.reserve(0);
    let mut begun: Option<BodyReader> = None;
    let mut searched = 0;
    loop {
        if begun.is_none() {
            match parse::take_any_head(buf, &mut searched) {
                Err(refused) => return Ok(Next::RefuseHead(refused)),
                Ok(None) => {}
                Ok(Some(head)) => {
                    let taking = BodyReader::new(head, wait);
                    if taking.needs_continue(buf) {
                        let go_on = b"HTTP/1.1 100 Continue\r\n\r\n";
                        write(io, go_on, timeout.as_mut()).await?;
                    }
                    begun = Some(taking);
                }
            }
        }
        if let Some(taking) = &mut begun {
            match taking.take(buf, wait) {
                Err(status) => return Ok(Next::RefuseBody(status, taking.give_up())),
                Ok(Some((head, taken))) => return Ok(Next::Request(head, taken)),
                Ok(None) => {}
            }
            if bodies.is_too_much(taking.kept(), SMALL_BODY_BYTES, BODIES_BYTES_MAX) {
                let status = StatusCode::SERVICE_UNAVAILABLE;
                return Ok(Next::RefuseBody(status, taking.give_up()));
            }
        }
        let more = poll_fn(|cx| {
            if let Poll::Ready(result) = poll_fill(io, buf, cx) {
                return Poll::Ready(result);
            }
            timeout
                .as_mut()
                .poll(cx)
                .map(|()| Err(io::ErrorKind::TimedOut.into()))
        });
        if more.await? == 0 {
            return Ok(Next::End);
        }
        let head = if begun.is_none() { buf.len() } else { 0 };
        if share.is_too_much(head, parse::SMALL_HEAD_BYTES, HEADS_BYTES_MAX) {
            return Ok(Next::RefuseHead(
                StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE.into(),
            ));
        }
    }
}

#[cfg(test)]
mod tests;
