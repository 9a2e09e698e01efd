//! What a start makes of a directory that a crash has left.
#![allow(clippy::unwrap_used)]

use super::read_node;
use crate::env::OpenMode;
use crate::env::memory::MemoryDisk;
use crate::ids::ShardId;
use crate::mvcc::pages;
use crate::node::cluster::markers::{self, JOINING};
use crate::node::options;

#[test]
fn only_a_joining_member_may_have_pages_before_its_first_entry() {
    let disk = MemoryDisk::new(1);
    let starts = async {
        read_node(&disk, &options::for_tests()).await.unwrap();
        let path = pages::path(ShardId(0), 1);
        disk.open(&path, OpenMode::CREATE).await.unwrap();
        let refusal = read_node(&disk, &options::for_tests()).await.err().unwrap();
        assert!(refusal.to_string().contains(&path), "{refusal}");
        markers::mark(&disk, JOINING).await.unwrap();
        read_node(&disk, &options::for_tests()).await.unwrap();
    };
    disk.run(starts).unwrap();
}
