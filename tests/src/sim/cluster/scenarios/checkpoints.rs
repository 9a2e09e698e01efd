//! Copying, merging and installing another member's checkpoint.

use super::*;

impl Cluster {
    /// Adds entries without a revision to log 0 and makes `member` purge them.
    fn grant_and_purge(&self, member: &Member) {
        for id in 1..=4 {
            self.request(Request::Grant { id, ttl_s: 100_000 });
            self.checkpoint(member);
        }
    }

    /// Writes to shard 1 and makes `member` purge those entries.
    fn put_and_purge(&self, member: &Member) {
        for _ in 0..4 {
            assert!(self.put(1).is_some());
            self.checkpoint(member);
        }
    }

    /// Ends the faults of the network, and checks that a copied checkpoint restores the service.
    fn assert_recovers(&self) {
        self.net.drops.take();
        self.wait(10);
        assert!(self.put(0).is_some(), "{}", self.describe());
        assert!(self.summary.borrow().replaced > 0);
    }
}

/// A restarted member writes no checkpoint before a quorum serves, so it cannot offer a newer one.
#[test]
#[ignore = "tests/run system"]
fn catches_up_from_checkpoint_at_earlier_revision() {
    scenario(3, |cluster| {
        let [leader, behind, third] = cluster.started();
        cluster.withhold(&[(behind, 0)]);
        cluster.grant_and_purge(leader);
        assert!(cluster.put(1).is_some());
        cluster.checkpoint(behind);
        cluster.crash(third, true);
        cluster.crash(leader, true);
        cluster.start(leader);
        cluster.assert_recovers();
    });
}

#[test]
#[ignore = "tests/run system"]
fn installs_checkpoint_that_lags_in_one_log() {
    scenario(3, |cluster| {
        let [leader, behind, third] = cluster.started();
        cluster.withhold(&[(behind, 1)]);
        cluster.put_and_purge(leader);
        cluster.update_member(third.id);
        cluster.changed().unwrap();
        cluster.wait(1);
        cluster.checkpoint(behind);
        cluster.crash(third, true);
        cluster.crash(leader, true);
        cluster.start(leader);
        cluster.assert_recovers();
    });
}

#[test]
#[ignore = "tests/run system"]
fn mutual_checkpoint_copies_do_not_deadlock() {
    scenario(3, |cluster| {
        let [leader, one, other] = cluster.started();
        cluster.withhold(&[(one, 0), (other, 1)]);
        cluster.grant_and_purge(other);
        cluster.put_and_purge(one);
        cluster.crash(leader, true);
        cluster.assert_recovers();
    });
}

#[test]
#[ignore = "tests/run system"]
fn checkpoint_install_survives_full_disk() {
    scenario(3, |cluster| {
        let [leader, behind, _] = cluster.started();
        cluster.withhold(&[(behind, 0)]);
        cluster.grant_and_purge(leader);
        cluster.checkpoint(behind);
        let disk = behind.disk.borrow().clone();
        cluster.summary.borrow_mut().filled += 1;
        cluster.drop_if(move |_, it| {
            if let PeerMessage::CheckpointEnded { .. } = it {
                disk.set_free_bytes(0);
            }
            false
        });
        cluster.wait(10);
        assert_eq!(cluster.summary.borrow().replaced, 1);
        assert_ne!(behind.life.get(), 0, "it did not start");
    });
}

fn roomy(shape: &mut Shape) {
    (shape.segment_bytes, shape.checkpoint_bytes) = (4 << 20, 1 << 20);
}

/// Large enough for a message of its own.
fn large_put() -> Request {
    Request::Put(PutRequest {
        key: key_in(0).into(),
        value: vec![1; 150 << 10].into(),
        ..PutRequest::default()
    })
}

/// Otherwise it would copy one checkpoint after another for as long as the load lasts.
#[test]
#[ignore = "tests/run system"]
fn log_is_retained_while_receiver_catches_up() {
    run_script(3, 0, roomy, |cluster| {
        let [leader, slow, _] = cluster.started();
        cluster.purge_logs();
        // A put comes during the copy, so the member is behind from its restart on.
        cluster.drop_if(|_, it| matches!(it, PeerMessage::CheckpointPart { .. }));
        cluster.wipe(slow);
        cluster.wait(3);
        let allowed = Rc::new(Cell::new(group_0(leader).status().0));
        assert!(cluster.request(large_put()).is_some());
        let (id, limit) = (slow.id, allowed.clone());
        cluster.drop_if(move |to, it| {
            to == id && extends(it).is_some_and(|(shard, len)| shard == 0 && len > limit.get())
        });
        cluster.wait(5);
        assert_eq!(cluster.summary.borrow().replaced, 1);
        for _ in 0..15 {
            (0..3).for_each(|_| assert!(cluster.request(large_put()).is_some()));
            allowed.update(|len| len + 1);
        }
        assert_eq!(cluster.summary.borrow().replaced, 1);
    });
}

/// Until its next checkpoint, the sender deletes no log and no page file that it has rewritten.
#[test]
#[ignore = "tests/run system"]
fn sender_writes_checkpoints_again_once_the_receiver_has_caught_up() {
    run_script(3, 0, roomy, |cluster| {
        let [leader, wiped, _] = cluster.started();
        cluster.purge_logs();
        cluster.wipe(wiped);
        cluster.wait(8);
        assert_eq!(cluster.summary.borrow().replaced, 1);
        let cores = cluster.net.serving(leader.id).unwrap();
        let checkpoints = &cores[0].context().counts.checkpoints;
        let before = checkpoints.get();
        (0..10).for_each(|_| assert!(cluster.request(large_put()).is_some()));
        assert!(checkpoints.get() > before, "the log is still held");
    });
}

#[test]
fn copy_without_progress_gives_way_to_the_log_of_a_new_leader() {
    scenario(3, |cluster| {
        let [leader, behind, third] = cluster.started();
        cluster.withhold(&[(behind, 1)]);
        cluster.put_and_purge(leader);
        // The source still answers that each part is on its way.
        cluster.drop_if(|_, it| matches!(it, PeerMessage::CheckpointPart { .. }));
        let is_copying = || {
            cluster.net.serving(behind.id).unwrap()[0]
                .context()
                .counts
                .is_installing
                .get()
        };
        cluster.wait(5);
        assert!(is_copying());
        let moved = cluster.drive("the transfer", cluster.transfer(leader, third));
        moved.unwrap().unwrap();
        cluster.wait(10);
        assert!(!is_copying(), "it waits for the former leader");
        cluster.net.drops.take();
        cluster.crash(leader, true);
        assert!(cluster.put(1).is_some(), "{}", cluster.describe());
    });
}
