//! The start of an incoming peer connection, whether or not this member has a store yet: TLS, the
//! HTTP request and the hello.

use std::io;

use runtime::seam::Duplex;
use runtime::tcp::CoalescedStream;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::server::TlsStream;

use super::frame::{self, Kind};
use super::hello::{HELLO_BYTES, Hello};
use super::refusal::{refuse, should_log};
use super::upgrade::{self, Request};
use crate::grpc::{Code, Status};
use crate::net::{HANDSHAKE, rejected};
use crate::tls::Tls;

/// An incoming connection whose type is still known, so that it can move to another core.
pub(super) enum Wire {
    Plain(CoalescedStream),
    Tls(Box<TlsStream<CoalescedStream>>),
}

impl Wire {
    pub fn io(&mut self) -> &mut dyn Duplex {
        match self {
            Self::Plain(io) => io,
            Self::Tls(io) => &mut **io,
        }
    }
}

/// Who has connected.
pub(super) enum Greeting {
    /// A request for the page at this path, yet to be answered.
    Page(String),
    /// A member, yet to be answered, and the protocol version to speak with it.
    Member(Hello, u16),
    /// A member with no protocol version in common. It has been refused.
    Incompatible(Hello),
}

/// Reads a connection up to the end of its hello or its request for a page.
pub(super) async fn greet(io: CoalescedStream, tls: Option<&Tls>) -> io::Result<(Wire, Greeting)> {
    let mut wire = match tls {
        Some(tls) => secure(io, tls).await?,
        None => Wire::Plain(io),
    };
    let io = wire.io();
    let head = upgrade::read_head(&mut *io).await?;
    match upgrade::read_request(&head) {
        Some(Request::Page(path)) => return Ok((wire, Greeting::Page(path))),
        Some(Request::Upgrade(response)) => {
            io.write_all(response.as_bytes()).await?;
            io.flush().await?;
        }
        None => return Err(reject_request(io, "this is a Stoa peer port").await),
    }
    let mut bytes = [0; HELLO_BYTES];
    io.read_exact(&mut bytes).await?;
    let refusal = |why| Status::new(Code::FailedPrecondition, why);
    let hello = match Hello::decode(&bytes) {
        Ok(hello) => hello,
        Err(why) => return Err(reject_connection(io, &refusal(why)).await),
    };
    let greeting = match hello.agree() {
        Ok(version) => Greeting::Member(hello, version),
        Err(why) => {
            let error = reject_connection(io, &refusal(why)).await;
            if should_log(hello.from, &error) {
                let member = format!("{:x}", hello.from);
                tracing::warn!(member, %error, "refused a peer connection");
            }
            Greeting::Incompatible(hello)
        }
    };
    Ok((wire, greeting))
}

async fn secure(mut io: CoalescedStream, tls: &Tls) -> io::Result<Wire> {
    let first = io.read_u8().await?;
    if first != HANDSHAKE {
        let why = "this peer port requires TLS; use an https:// peer URL";
        return Err(reject_request(&mut io, why).await);
    }
    io.unread(&[first]);
    let peer = io.peer_addr().ok();
    let accepted = tls.accept(io, peer, false).await;
    let io = accepted.inspect_err(|error| rejected::note("peer", peer, error))?;
    Ok(Wire::Tls(Box::new(io)))
}

/// Puts `why` in the status line, which the calling member logs.
async fn reject_request(io: &mut dyn Duplex, why: &str) -> io::Error {
    let response = client::http1::response(&format!("400 {why}"), &[], "");
    // The peer may already have disconnected.
    let _ = io.write_all(&response).await;
    let _ = io.shutdown().await;
    io::Error::other(why)
}

/// Sends the reason for rejecting a hello. The connection stays open for an introduction, since a
/// proxy may end both directions when one is closed.
pub(super) async fn reject_connection(io: &mut dyn Duplex, why: &Status) -> io::Error {
    // The peer may already have disconnected.
    let _ = io
        .write_all(&frame::encode(Kind::Refusal, 0, &refuse(why)))
        .await;
    let _ = io.flush().await;
    io::Error::other(why.message.clone())
}
