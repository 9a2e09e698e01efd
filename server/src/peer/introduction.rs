//! A member that was away while all the others were replaced knows nobody who could tell it of
//! their successors. So a member that is refused as a stranger sends its membership before it hangs
//! up, and the engine decides whether to believe it.

use std::io;

use bytes::BytesMut;
use engine::group::types::Members;
use engine::node::message::{PeerMessage, peer_wire};
use runtime::seam::Duplex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::frame::{self, Kind};
use super::stream::{GREETING_MAX, Stream, within};
use crate::Core;

/// Bytes that are read from a stranger at most.
const BYTES_MAX: u64 = 1 << 20;

/// Sends this node's membership on a connection that was refused.
///
/// # Errors
/// The connection has failed.
pub async fn send(core: &Core, io: &mut Stream) -> io::Result<()> {
    let mut members = Box::new(Members::clone(&core.context().members()));
    // After a restart the last change is not known to be committed. If it is a member's first
    // publication, it still shows that the member had data.
    for (id, logged) in core
        .cluster
        .membership()
        .iter()
        .flat_map(|it| &it.logged.peers)
    {
        if let Some(peer) = members.peers.get_mut(id).filter(|it| !it.has_served()) {
            peer.name.clone_from(&logged.name);
            peer.client_urls.clone_from(&logged.client_urls);
        }
    }
    let payload = peer_wire::encode(&PeerMessage::Members(members));
    for piece in frame::encode(Kind::Engine, 0, payload) {
        io.write_all(&piece).await?;
    }
    io.shutdown().await
}

/// Reads the membership of a stranger that has been refused.
///
/// # Errors
/// The connection has failed, or the frame is missing, malformed or late.
pub async fn receive(io: &mut dyn Duplex) -> io::Result<Members> {
    let mut bytes = Vec::new();
    within(GREETING_MAX, io.take(BYTES_MAX).read_to_end(&mut bytes)).await?;
    let frame = frame::take(&mut BytesMut::from(&bytes[..]), false)?;
    match frame.and_then(|it| peer_wire::decode(it.payload)) {
        Some(PeerMessage::Members(members)) => Ok(*members),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
