//! HTTP endpoints on the peer port, as in etcd: `/version`, and `/members`, which a joining member
//! queries before it has an ID.

use std::io;
use std::time::Duration;

use engine::group::types::Members;
use engine::ids::MemberId;
use runtime::seam::Duplex;
use serde_json::{Value, json};
use tokio::io::AsyncWriteExt;

use super::hello::NEWEST;
use super::offer::{self, Offer};
use super::stream::within;
use crate::Core;
use crate::config::version;

/// Carries the cluster ID, as in etcd.
pub const CLUSTER_HEADER: &str = "X-Etcd-Cluster-ID";

/// Carries the shard count, which a joining member needs.
pub const SHARDS_HEADER: &str = "X-Stoa-Shards";

/// Carries how firm that count is ([`super::founders`]).
pub const STANDING_HEADER: &str = "X-Stoa-Shards-Standing";

/// Carries the cluster's level ([`engine::level`]). Releases below it cannot join.
pub const LEVEL_HEADER: &str = "X-Stoa-Level";

/// Carries the newest peer protocol version that the member speaks.
pub const PROTOCOL_HEADER: &str = "X-Stoa-Protocol";

/// Present if no leader has confirmed the member list, which may then be out of date.
pub const STALE_HEADER: &str = "X-Stoa-Stale";

/// Timeout for confirming the membership with the leader.
const NEWEST_MAX: Duration = Duration::from_secs(1);

/// Serves one request and closes the connection.
pub async fn answer(
    io: &mut dyn Duplex,
    path: &str,
    core: &Core,
    standing: u8,
    origin: Option<Offer>,
) -> io::Result<()> {
    let mut is_stale = false;
    let found = match path {
        "/members" => {
            // A newly added member may query any peer, so the list has to include its addition.
            let newest = async {
                core.cluster
                    .linearizable_members()
                    .await
                    .map_err(io::Error::other)
            };
            let newest = within(NEWEST_MAX, newest).await;
            is_stale = newest.is_err();
            Some(listed(newest.as_ref().unwrap_or(&core.context().members())))
        }
        "/version" => Some(json!({
            "etcdserver": version::RELEASE.etcd,
            "etcdcluster": version::of_level(core.context().members().level()),
            "storage": version::of_level(core.context().data_level.get()),
        })),
        offer::PATH => origin.map(|it| json!(it)),
        _ => None,
    };
    let (cluster, context) = (core.about().cluster, core.context());
    let about = (cluster, context.shards, standing, context.members().level());
    let found = found.map(|it| format!("{it}\n").into());
    respond(io, found, about, is_stale).await
}

/// Like [`answer`], for a member without data: it is Stoa, and knows no members. `found` is the
/// page at any other path.
pub async fn answer_without_data(
    io: &mut dyn Duplex,
    path: &str,
    found: Option<Vec<u8>>,
) -> io::Result<()> {
    let found = (path == "/members").then(|| "[]\n".into()).or(found);
    respond(io, found, (0, 0, 0, 0), true).await
}

async fn respond(
    io: &mut dyn Duplex,
    found: Option<Vec<u8>>,
    (cluster, shards, standing, level): (u64, u16, u8, u16),
    is_stale: bool,
) -> io::Result<()> {
    let (status, text) = match found {
        Some(found) => ("200 OK", found),
        None => ("404 Not Found", "404 page not found\n".into()),
    };
    let headers = [
        ("Content-Type", "application/json"),
        (CLUSTER_HEADER, &format!("{cluster:x}")),
        (SHARDS_HEADER, &shards.to_string()),
        (STANDING_HEADER, &standing.to_string()),
        (LEVEL_HEADER, &level.to_string()),
        (PROTOCOL_HEADER, &NEWEST.to_string()),
    ];
    let stale = is_stale.then_some((STALE_HEADER, "true"));
    let answer = client::http1::response(status, &[&headers, stale.as_slice()].concat(), &text);
    io.write_all(&answer).await?;
    io.shutdown().await
}

/// The members in etcd's JSON format.
fn listed(members: &Members) -> Value {
    let member = |(id, peer): (&MemberId, &engine::group::types::Peer)| {
        let mut member = json!({ "id": id.0, "peerURLs": peer.peer_urls });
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
