//! Steps at the start of an incoming peer connection, whether or not this member has a store yet.

use std::io;
use std::net::SocketAddr;

use runtime::tcp::CoalescedStream;
use tokio::io::AsyncWriteExt;

use super::frame::{self, Kind};
use super::refusal::refuse;
use super::stream::Stream;
use crate::grpc::Status;
use crate::net::rejected;
use crate::tls::Tls;

pub(super) async fn tls_handshake(
    io: CoalescedStream,
    peer: Option<SocketAddr>,
    tls: &Tls,
) -> io::Result<Stream> {
    let accepted = tls.accept(io, peer, false).await;
    let io = accepted.inspect_err(|error| rejected::note("peer", peer, error))?;
    Ok(Box::new(io))
}

/// Sends the reason for rejecting a connection, then closes its sending side.
pub(super) async fn reject_connection(io: &mut Stream, why: &Status) -> io::Error {
    for piece in frame::encode(Kind::Refusal, 0, refuse(why)) {
        // The peer may already have disconnected.
        let _ = io.write_all(&piece).await;
    }
    let _ = io.shutdown().await;
    io::Error::other(why.message.clone())
}
