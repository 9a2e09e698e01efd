//! Logs and memory stay bounded when a member restarts again and again, or hangs.

use super::*;
use crate::sim::heap;

/// Each start opens a new segment, and a quiet cluster never logs enough to purge the old ones.
#[test]
#[ignore = "tests/run system"]
fn crash_loop_does_not_fill_disk() {
    scenario(3, |cluster| {
        cluster.kept_log_bytes.set(256 << 10);
        let [_, follower] = cluster.started();
        for _ in 0..24 {
            assert!(cluster.put(0).is_some());
            cluster.crash(follower, true);
            cluster.start(follower);
            cluster.wait(3);
        }
        let mut files = follower.disk.borrow().contents();
        files.retain(|(path, _)| path.starts_with("wal/lane-00000/"));
        assert!(files.len() <= 16, "{} segments", files.len());
    });
}

#[test]
#[ignore = "tests/run release"]
fn hung_checkpoint_receiver_does_not_block_purge() {
    const PUTS: u64 = 200;
    scenario(3, |cluster| {
        let [leader, wiped, other] = cluster.started();
        cluster.purge_logs();
        cluster.drop_if(|_, it| {
            matches!(it, PeerMessage::ReadCheckpoint { file, .. }
                if *file != CheckpointFile::Manifest)
        });
        cluster.wipe(wiped);
        cluster.wait(5);
        let cores = wiped.cores.borrow().clone().unwrap();
        assert!(cores[0].context().counts.is_installing.get());
        cluster.executor.pause(wiped.life.get());
        (0..PUTS).for_each(|_| assert!(cluster.put(0).is_some()));
        for member in [leader, other] {
            let kept = group_0(member).kept();
            assert!(kept < PUTS / 2, "member {} keeps {kept}", member.id);
        }
    });
}

#[test]
#[ignore = "tests/run release"]
fn entries_sent_to_hung_follower_are_bounded() {
    scenario(3, |cluster| {
        // Or the leader would soon have nothing left to send.
        cluster.kept_log_bytes.set(1 << 30);
        let [_, follower] = cluster.started();
        follower.disk_hangs.set(true);
        let bytes_after = |puts| {
            (0..puts).for_each(|_| assert!(cluster.put(0).is_some()));
            group_0(follower).log().cached_bytes()
        };
        assert_eq!(bytes_after(270), bytes_after(30));
    });
}

#[test]
#[ignore = "tests/run system"]
fn follower_with_a_hung_disk_does_not_grow_with_reads() {
    const READS: i64 = 1500;
    let keeps_logs = |shape: &mut Shape| shape.checkpoint_bytes = 1 << 30;
    run_script(3, 0, keeps_logs, |cluster| {
        let [leader, follower] = cluster.started();
        cluster.hang_disk(follower);
        // More than the leader sends without an acknowledgement, so that the follower is behind.
        for _ in 0..300 {
            cluster.send(leader, cluster.put_to(0, 0));
            cluster.await_requests().unwrap();
        }
        let live_after_reads = || {
            let cores = cluster.net.serving(leader.id).unwrap();
            let reads = spawn_in(leader.life.get(), async move {
                let request = RangeRequest::all(KeyRange::One(key_in(0).into()));
                for _ in 0..READS {
                    cores[0].reads.range(&request).await.unwrap();
                }
            });
            cluster.drive("the reads", reads).unwrap();
            cluster.wait(1);
            heap::live_blocks()
        };
        // The first reads may fill a bounded queue.
        let before = live_after_reads();
        let grown = live_after_reads() - before;
        assert!(grown < READS / 5, "{READS} reads left {grown} allocations");
    });
}
