//! Tests one replica of a group without a node.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use engine::error::Error;
use engine::group::message::LogMessage;
use engine::group::outgoing::Outgoing;
use engine::group::recovered::GroupLog;
use engine::group::types::LogId;
use engine::group::{Group, Owner, Start, Timing};
use engine::ids::GroupId;
use tests::sim::clock::SimEnv;
use tests::sim::tasks;

use super::log_store::{new_lane, start};

/// A shard that only records why its node must stop.
#[derive(Default)]
struct Witness(RefCell<Option<Error>>);

impl Owner for Witness {
    fn apply(&self, _: LogId, _: Bytes) -> Result<bool, Error> {
        Ok(true)
    }
    fn passed(&self, _: LogId) {}
    fn is_whole(&self) -> bool {
        true
    }
    fn node_term(&self) -> u64 {
        0
    }
    fn needs_checkpoint(&self, _: u64) {}
    fn send(&self, _: u64, _: LogMessage) {}
    fn is_congested(&self, _: u64) -> bool {
        false
    }
    fn fail(&self, error: Error) {
        self.0.replace(Some(error));
    }
}

#[test]
fn node_stops_when_openraft_ends() {
    tasks::run(async {
        let (_disk, lane) = new_lane().await;
        start(&lane);
        let witness = Rc::new(Witness::default());
        let group = Group::open::<SimEnv>(Start {
            id: GroupId(1),
            member: 9,
            timing: Timing {
                heartbeat_ms: 100,
                election_ms: 1000,
            },
            lane: Rc::new(Outgoing::new(lane)),
            log: GroupLog::default(),
            covered: None,
            members: None,
            decreed: None,
            unapplied_bytes_max: 1 << 20,
            apply_step_bytes: 1 << 20,
            seed: 1,
            owner: witness.clone(),
        });
        let group = group.await.unwrap();
        tasks::sleep(Duration::from_secs(1)).await;
        assert_eq!(witness.0.take(), None);

        group.raft().shutdown().await.unwrap();
        tasks::sleep(Duration::from_secs(1)).await;
        let failure = witness.0.take().expect("the node is told").to_string();
        assert!(failure.contains("group 1: Raft has failed"), "{failure}");
    });
}
