//! Serves non-gRPC HTTP/2 requests by proxying them through a pipe to the HTTP/1 server.

use std::future::{pending, poll_fn};
use std::io;
use std::pin::pin;
use std::rc::Rc;

use bytes::BytesMut;
use client::http1::Response;
use futures::FutureExt;
use futures::future::{Either, FusedFuture, select};
use runtime::seam::Time;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf, duplex, split};

use super::context::Context;
use super::http_request::{Page, Pages};
use super::metadata::Metadata;
use super::status::{Code, Status};
use super::stream::{Inbound, Outbound};
use super::transport::Transport;
use crate::admission::account::Class;
use crate::net::http_body::{Body, Framing};

const PIPE_BYTES: usize = 64 << 10;

/// Minimum buffer space for each read of the response.
const PIECE_BYTES: usize = 16 << 10;

/// Serves one non-gRPC request.
pub(super) async fn run<S, T: Time>(context: &Context<S, T>, pages: &Pages, id: u32, page: Page) {
    let link = &context.link;
    link.turn.begun();
    let (near, far) = duplex(PIPE_BYTES);
    let (from, to) = split(near);
    let is_call = page.head.starts_with(b"POST /v3");
    let mut served = pages(page.head, far).fuse();
    let inbound = Inbound::new(link.clone(), id);
    let asked = async {
        if page.has_body {
            ask(inbound, to).await?;
        }
        Err(poll_fn(|cx| link.poll_failed(id, cx)).await)
    };
    let told = tell(from, link, id, page.wants_head);
    let answered = async {
        // Completion is determined by the response, not by the handler returning.
        let served = (&mut served).then(|()| pending());
        match select(pin!(told), select(pin!(served), pin!(asked))).await {
            Either::Left((told, _)) => told,
            Either::Right((ended, _)) => ended.factor_first().0,
        }
    };
    let meta = Metadata::default();
    let told: Result<(), Status> = context.work(id, &meta, false, pin!(answered)).await;
    if told.is_ok() {
        return link.pass_over(id);
    }
    link.abandon(id);
    if is_call && !served.is_terminated() {
        // It finds the pipe closed, and ends once its write has, if it has one.
        served.await;
    }
}

fn broken(error: io::Error) -> Status {
    Status::new(Code::Internal, error.to_string())
}

/// Writes the request body to the pipe with chunked encoding.
async fn ask(mut inbound: Inbound, mut to: WriteHalf<DuplexStream>) -> Result<(), Status> {
    while let Some(piece) = inbound.next().await? {
        let size = format!("{:x}\r\n", piece.len());
        for part in [size.as_bytes(), &piece, b"\r\n"] {
            to.write_all(part).await.map_err(broken)?;
        }
    }
    to.write_all(b"0\r\n\r\n").await.map_err(broken)
}

/// Reads the HTTP/1 response from the pipe and relays it to the client.
async fn tell(
    mut from: ReadHalf<DuplexStream>,
    link: &Rc<Transport>,
    id: u32,
    wants_head: bool,
) -> Result<(), Status> {
    let outbound = Outbound::new(link.clone(), id, Class::Streamed);
    let mut buf = BytesMut::new();
    let framing = loop {
        let parsed = Response::parse(&buf).map_err(io::Error::other);
        if let Some(head) = parsed.map_err(broken)? {
            let length = head.header("content-length").and_then(|it| it.parse().ok());
            let framing = match wants_head {
                true => Framing::Length(0),
                false => length.map_or(Framing::Chunked, Framing::Length),
            };
            let is_whole = framing == Framing::Length(0);
            link.send_http_head(id, head.code, &head.headers, is_whole)?;
            if is_whole {
                return Ok(());
            }
            let _ = buf.split_to(buf.len() - head.body.len());
            break framing;
        }
        read(&mut from, &mut buf).await?;
    };
    let mut body = Body::new(framing);
    loop {
        let mut piece = BytesMut::new();
        let taken = body.take(&mut buf, &mut piece, usize::MAX);
        taken.map_err(|status| Status::new(Code::Internal, status.to_string()))?;
        let is_last = body.is_ended();
        if !piece.is_empty() || is_last {
            outbound.room().await;
            outbound.send_http_body(piece.freeze())?;
        }
        if is_last {
            link.end_http_body(id);
            return Ok(());
        }
        read(&mut from, &mut buf).await?;
    }
}

async fn read(from: &mut ReadHalf<DuplexStream>, buf: &mut BytesMut) -> Result<(), Status> {
    buf.reserve(PIECE_BYTES);
    match from.read_buf(buf).await.map_err(broken)? {
        0 => Err(broken(io::ErrorKind::UnexpectedEof.into())),
        _ => Ok(()),
    }
}
