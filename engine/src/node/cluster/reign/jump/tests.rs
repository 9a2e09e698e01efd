//! A restored cluster jumps once, whatever happens to its first leader.
#![allow(clippy::unwrap_used)]

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use crate::env::MemoryDisk;
use crate::env::tests::{BEGAN_UNIX_US, kill_tasks, pass_ms, run};
use crate::format::superblock::Superblock;
use crate::group::types::Members;
use crate::ids::MemberId;
use crate::node::cores::shared::alarms::JUMP_DUE;
use crate::node::startup::restore::{Restore, RestoreEnd};
use crate::node::tests::{CORES, Node, boot_all, options, restart, serve};
use crate::request::route::HASH_NAME;

fn restored(revision: i64) -> [Node; 3] {
    boot_all([1, 2, 3].map(MemberId).map(|id| {
        let (options, disk) = (options(id, 3), MemoryDisk::new(1));
        let superblock = Superblock {
            cluster: options.identity.cluster.0,
            member: id.0,
            shards: CORES,
            shard_hash: HASH_NAME.to_owned(),
            shard_hash_version: 1,
            created_by: String::new(),
            store: options.identity.store,
            has_witness: false,
        };
        let mut peers = options.others;
        peers.insert(id, options.peer);
        let end = RestoreEnd {
            revision,
            alarms: vec![JUMP_DUE],
            ..RestoreEnd::default()
        };
        let restored = disk.run(async {
            let restore = Restore::open(disk.shared(), superblock).await.unwrap();
            let restore = restore.with_members(Members::first(peers, &BTreeSet::new()));
            restore.finish(&end).await.unwrap();
        });
        restored.unwrap();
        (id, disk)
    }))
}

/// The revision at which all members serve, and are compacted.
fn revision(nodes: &[Node]) -> i64 {
    let orders = Vec::from_iter(nodes.iter().map(|it| &it.cores[0].context().order));
    let revision = orders[0].settled();
    for order in orders {
        assert_eq!((order.settled(), order.compacted()), (revision, revision));
    }
    revision
}

#[test]
fn jump_is_made_once_after_a_power_cut_at_any_message() {
    for messages in (0..).step_by(2) {
        let (nodes, left) = (restored(5), Rc::new(Cell::new(messages)));
        for node in &nodes {
            let left = left.clone();
            node.send_if(move |_, _| left.replace(left.get() - 1) > 0);
        }
        while left.get() > 0 {
            pass_ms(10);
        }
        let orders = nodes.iter().map(|it| &it.cores[0].context().order);
        let applied = orders.clone().map(|it| it.settled()).max().unwrap();
        let has_opened = orders.into_iter().any(|it| it.is_open());
        let nodes = restart(nodes);
        let jumped = revision(&nodes);
        assert!(jumped > BEGAN_UNIX_US, "after {messages} messages");
        assert!([5, jumped].contains(&applied), "after {messages} messages");
        kill_tasks();
        if has_opened {
            return;
        }
    }
}

#[test]
fn follower_gets_later_writes_before_the_jump() {
    let nodes = restored(5);
    let (late, is_cut_off) = (nodes[2].id, Rc::new(Cell::new(true)));
    for node in &nodes {
        let is_cut_off = is_cut_off.clone();
        node.send_if(move |to, _| to != late || !is_cut_off.get());
    }
    run(nodes[0].cores[0].cluster.catch_up()).unwrap();
    run(nodes[1].cores[0].cluster.catch_up()).unwrap();
    let jumped = revision(&nodes[..2]);
    let leader = nodes.iter().find(|it| it.shard(0).leads()).unwrap();
    run(leader.put(1, "later")).unwrap();
    is_cut_off.set(false);
    run(nodes[2].cores[0].cluster.catch_up()).unwrap();
    assert_eq!(nodes[2].get(1).unwrap(), "later");
    nodes[2].checkpoint();
    for node in restart(nodes) {
        assert_eq!(node.cores[0].context().order.settled(), jumped + 1);
    }
}

#[test]
fn revision_rises_if_the_clock_is_behind_it() {
    let ahead = 2 * BEGAN_UNIX_US;
    let first = revision(&serve(restored(ahead)));
    kill_tasks();
    let second = revision(&serve(restored(ahead)));
    assert!(ahead + 1_000_000_000 < first && first < second);
}
