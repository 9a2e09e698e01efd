//! A member that was too far behind to import joins like one that has lost its data. Its flags are
//! still etcd's and may say `new` or be outdated, so a file stands in for them while it joins.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fs, io};

use engine::group::types::{Members, Peer};
use engine::ids::MemberId;
use engine::node::cluster::markers::JOINING;

use crate::config::{ClusterState, Config};
use crate::snapshot::etcd;
use crate::{store_dir, whole_file};

/// Writes this member's ID, and the peer URLs of the others by their IDs, as JSON.
pub fn mark(dir: &Path, members: &Members, own: u64) -> io::Result<()> {
    let others = members.peers.iter().filter(|(id, _)| id.0 != own);
    let urls = BTreeMap::from_iter(others.map(|(id, peer)| (id.0, &peer.peer_urls)));
    whole_file::write(
        dir,
        store_dir::BEHIND,
        &serde_json::to_string(&(own, urls))?,
    )
}

/// Changes `config` so that a marked member joins.
pub fn join_if_marked(config: &mut Config) -> io::Result<()> {
    let (dir, file) = (&config.data_dir, config.data_dir.join(store_dir::BEHIND));
    if !file.exists() {
        return Ok(());
    }
    if store_dir::State::of(dir, None)?.has_store()
        && !store_dir::of(dir).join(JOINING).try_exists()?
    {
        return fs::remove_file(file);
    }
    etcd::create_layout(dir, config.wal_dir.as_deref());
    let (own, urls): (u64, BTreeMap<u64, Vec<String>>) = serde_json::from_slice(&fs::read(file)?)?;
    let peer = |(id, peer_urls)| {
        (
            MemberId(id),
            Peer {
                peer_urls,
                ..Peer::default()
            },
        )
    };
    config.etcd_member_id = Some(MemberId(own));
    config.others = urls.into_iter().map(peer).collect();
    config.flags.initial_cluster_state = ClusterState::Existing;
    Ok(())
}
