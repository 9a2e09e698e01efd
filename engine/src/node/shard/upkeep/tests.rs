//! What a shard's checkpointer, reclaimer, dumps and repairer promise.

use std::sync::mpsc::channel;

use crate::env::tests::{pass_ms, run, waits_ms};
use crate::error::{Error, Limit};
use crate::ids::Revision;
use crate::limits::{DUMPS_MAX, PAGE_BYTES};
use crate::mvcc::pages;
use crate::node::cores::message::{PeerMessage, RepairMessage};
use crate::node::tests::{Node, cluster, key, restart};
use crate::request::connection::ConnectionId;

/// A cluster that has sealed `values` on shard 1, from revision 2 on, and caches none of them.
fn sealed<const N: usize>(values: &[&str]) -> [Node; N] {
    let nodes = cluster();
    for value in values {
        run(nodes[0].put(1, value)).unwrap();
    }
    pass_ms(500);
    nodes.iter().for_each(Node::checkpoint);
    restart(nodes)
}

fn versions(node: &Node) -> u64 {
    node.shard(1).store.borrow().index.stats().versions
}

/// The path and content of the only page file.
fn page_file(node: &Node) -> (String, Vec<u8>) {
    let mut files = node.disk.contents();
    files.retain(|(path, _)| path.starts_with(pages::DIR));
    assert_eq!(files.len(), 1);
    files.remove(0)
}

#[test]
fn checkpointer_releases_the_log_of_a_lone_member_and_loses_nothing() {
    let [node] = cluster();
    run(node.put(1, "before")).unwrap();
    node.checkpoint();
    assert_eq!(node.shard(1).group.kept(), 0);
    run(node.put(0, "after")).unwrap();
    let [node] = restart([node]);
    assert_eq!(node.get(1).unwrap(), "before");
    assert_eq!(node.get(0).unwrap(), "after");
}

#[test]
fn checkpointer_keeps_entries_for_a_lagging_member_and_covers_none_that_is_unsettled() {
    let [leader, follower, third] = cluster();
    leader.send_if(move |to, message| to != follower.id || message.shard().0 == 0);
    run(leader.put(1, "earlier")).unwrap();
    run(leader.put(0, "later")).unwrap();
    pass_ms(200);
    let nodes = [leader, follower, third];
    nodes.iter().for_each(Node::checkpoint);
    for node in restart(nodes) {
        assert_eq!(node.get(1).unwrap(), "earlier");
        assert_eq!(node.get(0).unwrap(), "later");
    }
}

#[test]
fn reclaimer_sweeps_below_the_compaction_but_not_while_the_index_is_saved() {
    let [node] = sealed(&["two", "three", "four"]);
    let reclaimer = &node.shard(1).reclaimer;
    reclaimer.set_saving(true);
    let swept = waits_ms(1000, reclaimer.compact(3, true));
    assert_eq!(versions(&node), 3);
    reclaimer.set_saving(false);
    run(swept).unwrap();
    assert_eq!(versions(&node), 2);
}

#[test]
fn reclaimer_rewrites_a_file_of_garbage_for_the_next_checkpoint_to_remove() {
    let [node] = sealed(&[&"x".repeat(PAGE_BYTES / 2), "live"]);
    let before = page_file(&node);
    run(node.cores[0].maintenance.compact(3, true, None)).unwrap();
    run(node.shard(1).reclaimer.defragment()).unwrap();
    assert!(node.disk.contents().contains(&before));
    node.checkpoint();
    assert!(page_file(&node).1.len() < before.1.len());
    assert_eq!(restart([node])[0].get(1).unwrap(), "live");
}

#[test]
fn dumps_keep_their_records_through_a_compaction_until_the_last_is_closed() {
    let [node] = sealed(&["two", "three", "four"]);
    let dumps = &node.shard(1).dumps;
    let [compacted, _] = [1, 2].map(|id| dumps.open(id, None).unwrap());
    run(dumps.gather(1, 3, compacted)).unwrap();
    dumps.close(2);
    let swept = waits_ms(1000, node.cores[0].maintenance.compact(4, true, None));
    for with_values in [false, true] {
        run(dumps.rewind(1)).unwrap();
        let batch = run(dumps.read(1, with_values)).unwrap();
        assert!(batch.heads.iter().map(|it| it.revision.main).eq([2, 3]));
        assert_eq!(batch.bytes.ends_with(b"three"), with_values);
    }
    dumps.close(1);
    run(swept).unwrap();
    assert_eq!(versions(&node), 1);
    assert_eq!(run(dumps.read(1, true)).err(), Some(Error::Stopped));
}

#[test]
fn dumps_of_one_connection_leave_as_many_for_the_others() {
    let [node] = cluster();
    let open = |id, connection| node.shard(1).dumps.open(id, Some(ConnectionId(connection)));
    let half = DUMPS_MAX as u64 / 2;
    assert!((0..half).all(|id| open(id, 1).is_ok()));
    assert_eq!(open(half, 1), Err(Limit::Snapshots.into()));
    open(half, 2).unwrap();
}

#[test]
fn repairer_takes_a_value_only_if_it_has_the_right_length_and_the_peers_agree() {
    let [node, peers @ ..] = sealed::<3>(&["sound"]);
    let (damaged, _) = page_file(&node);
    assert!(node.disk.make_unreadable(&damaged, 0));
    for copies in [["sound", "wrong"], ["too long", "too long"]] {
        for (peer, copy) in peers.iter().zip(copies) {
            peer.send_if(move |_, message| {
                if let PeerMessage::Repair(.., RepairMessage::Reply(values)) = message {
                    values.fill(Some(copy.into()));
                }
                true
            });
        }
        node.get(1).unwrap_err();
        pass_ms(1000);
        node.get(1).unwrap_err();
    }
    peers.iter().for_each(|peer| peer.send_if(|_, _| true));
    pass_ms(5000);
    assert_eq!(node.get(1).unwrap(), "sound");
    assert_ne!(page_file(&node).0, damaged);
}

#[test]
fn repairer_gives_a_peer_only_settled_versions() {
    let [leader, peer, _] = sealed(&["settled"]);
    let (sender, replies) = channel();
    leader.send_if(move |_, message| {
        if let PeerMessage::Repair(.., RepairMessage::Reply(values)) = message {
            sender.send(values.clone()).unwrap();
        }
        false
    });
    let _put = waits_ms(50, leader.put(1, "staged"));
    let names = [2, 3].map(|main| (key(1), Revision::new(main, 0)));
    let ask = RepairMessage::Ask(names.into());
    leader.shard(1).repairer.receive(peer.id, 0, ask);
    pass_ms(50);
    assert_eq!(replies.try_recv().unwrap(), [Some("settled".into()), None]);
}
