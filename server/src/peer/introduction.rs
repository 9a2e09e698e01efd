//! A member that was away while all the others were replaced knows nobody who could tell it of
//! their successors. So a member that is refused as a stranger sends its membership before it hangs
//! up, and the engine decides whether to believe it. The frame's token is the sender's
//! [`token_digest`], or 0 from a build that sends none.

use std::io;

use bytes::BytesMut;
use engine::group::types::Members;
use engine::node::cores::message::{PeerMessage, peer_wire};
use runtime::seam::Duplex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::frame::{self, Kind};
use super::stream::{GREETING_MAX, Stream, within};
use crate::Core;
use crate::config::Config;

/// Bytes that are read from a stranger at most.
const BYTES_MAX: u64 = 1 << 20;

/// Stands for `--initial-cluster-token`. Never 0.
pub fn token_digest(config: &Config) -> u64 {
    u64::from(crc32c::crc32c(
        config.flags.initial_cluster_token.as_bytes(),
    )) + 1
}

/// Sends this node's membership on a connection that was refused.
///
/// # Errors
/// The connection has failed.
pub async fn send(core: &Core, token: u64, io: &mut Stream) -> io::Result<()> {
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
    io.write_all(&frame::encode(Kind::Engine, token, &payload))
        .await?;
    io.shutdown().await
}

/// Reads the membership and the token's digest of a stranger that has been refused.
///
/// # Errors
/// The connection has failed, or the frame is missing, malformed or late.
pub async fn receive(io: &mut dyn Duplex) -> io::Result<(Members, u64)> {
    let mut bytes = Vec::new();
    within(GREETING_MAX, io.take(BYTES_MAX).read_to_end(&mut bytes)).await?;
    let frame = frame::take(&mut BytesMut::from(&bytes[..]), false)?;
    match frame.and_then(|it| Some((peer_wire::decode(it.payload)?, it.token))) {
        Some((PeerMessage::Members(members), token)) => Ok((*members, token)),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}
