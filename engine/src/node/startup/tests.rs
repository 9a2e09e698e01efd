//! What a start makes of a directory that a crash has left.
#![allow(clippy::unwrap_used)]

use super::{NodeOptions, read_node};
use crate::env::memory::MemoryDisk;
use crate::env::{Disk, OpenMode};
use crate::format::identity::Identity;
use crate::group::Timing;
use crate::group::types::Peer;
use crate::ids::ShardId;
use crate::mvcc::pages;
use crate::node::markers::{self, JOINING};
use crate::node::options::Limits;
use crate::wal::LaneOptions;

pub(super) fn options() -> NodeOptions {
    NodeOptions {
        identity: Identity::new(1, 2),
        peer: Peer::default(),
        others: Default::default(),
        learners: Default::default(),
        joins_existing: false,
        is_reduced: false,
        reduced_term: 0,
        shards: None,
        new_shards: 1,
        cores: 1,
        lanes: 1,
        created_by: "test".to_owned(),
        limits: Limits::default(),
        timing: Timing {
            heartbeat_ms: 100,
            election_ms: 1000,
        },
        ttl_min_s: 2,
        lane: LaneOptions::default(),
        watch: crate::watch::Settings::default(),
        page_cache_bytes: 0,
        batch_delay: std::time::Duration::ZERO,
    }
}

#[test]
fn only_a_joining_member_may_have_pages_before_its_first_entry() {
    let disk = MemoryDisk::new(1);
    let starts = async {
        read_node(&disk, &options()).await.unwrap();
        let path = pages::path(ShardId(0), 1);
        disk.open(&path, OpenMode::CREATE).await.unwrap();
        let refusal = read_node(&disk, &options()).await.err().unwrap();
        assert!(refusal.to_string().contains(&path), "{refusal}");
        markers::mark(&disk, JOINING).await.unwrap();
        read_node(&disk, &options()).await.unwrap();
    };
    disk.run(starts).unwrap();
}
