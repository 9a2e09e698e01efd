//! HTTP endpoints on the peer port, as in etcd: `/version`, and `/members`, which a joining member
//! queries before it has an ID.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use engine::group::types::Members;
use runtime::tcp::READ_BYTES;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::stream::{Stream, within};
use crate::Core;
use crate::config::version;
use crate::http::parse::take_head;

/// The prefix that distinguishes an HTTP request from a peer hello.
pub const GET: [u8; 4] = *b"GET ";

/// Carries the cluster ID, as in etcd.
pub const CLUSTER_HEADER: &str = "X-Etcd-Cluster-ID";

/// Carries the shard count, which a joining member needs.
pub const SHARDS_HEADER: &str = "X-Stoa-Shards";

/// Carries the cluster's level ([`engine::level`]). Releases below it cannot join.
pub const LEVEL_HEADER: &str = "X-Stoa-Level";

/// Timeout for confirming the membership with the leader.
const NEWEST_MAX: Duration = Duration::from_secs(1);

/// Serves one request and closes the connection.
pub async fn answer(mut io: Stream, core: &Core) -> io::Result<()> {
    let mut received = BytesMut::with_capacity(READ_BYTES);
    let mut searched = 0;
    let path = loop {
        match take_head(&mut received, &mut searched) {
            Ok(Some(head)) => break head.path,
            Ok(None) => {}
            Err(_) => return Err(io::ErrorKind::InvalidData.into()),
        }
        if io.read_buf(&mut received).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    };
    let found = match &*path {
        "/members" => Some(listed(&newest(core).await)),
        "/version" => Some(json!({
            "etcdserver": version::RELEASE.etcd,
            "etcdcluster": version::of_level(core.context().members().level()),
            "storage": version::of_level(core.context().order.level()),
        })),
        _ => None,
    };
    let status = if found.is_some() {
        "200 OK"
    } else {
        "404 Not Found"
    };
    let text = found.map_or_else(
        || "404 page not found".to_owned(),
        |found| found.to_string(),
    );
    let answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: application/json\r\nConnection: close\r\n\
         Content-Length: {}\r\n{CLUSTER_HEADER}: {:x}\r\n{SHARDS_HEADER}: {}\r\n\
         {LEVEL_HEADER}: {}\r\n\r\n{text}\n",
        text.len() + 1,
        core.about().cluster,
        core.context().shards,
        core.context().members().level(),
    );
    io.write_all(answer.as_bytes()).await?;
    io.shutdown().await
}

/// The membership including all acknowledged changes, because a newly added member may query any
/// peer. Falls back to the local view if there is no leader.
async fn newest(core: &Core) -> Members {
    let newest = async { core.newest_members().await.map_err(io::Error::other) };
    let known = |_| Members::clone(&core.context().members());
    within(NEWEST_MAX, newest).await.unwrap_or_else(known)
}

/// The members in etcd's JSON format.
fn listed(members: &Members) -> Value {
    let member = |(id, peer): (&u64, &engine::group::types::Peer)| {
        let mut member = json!({ "id": id, "peerURLs": peer.peer_urls });
        if members.is_learner(*id) {
            member["isLearner"] = true.into();
        }
        if !peer.name.is_empty() {
            member["name"] = peer.name.clone().into();
        }
        if !peer.client_urls.is_empty() {
            member["clientURLs"] = peer.client_urls.clone().into();
        }
        member
    };
    members.peers.iter().map(member).collect()
}
