//! A cluster that takes small writes one at a time: its log stays within bounds, and it comes to
//! rest.

use super::*;

const SEGMENT_BYTES: u64 = 64 << 10;
const CHECKPOINT_BYTES: u64 = 128 << 10;

#[test]
fn lone_small_puts_leave_a_short_log_and_a_cluster_at_rest() {
    const KEPT_BYTES: u64 = 128 << 10;
    keeping(KEPT_BYTES, |cluster, leader| {
        put_one_by_one(cluster, leader, 400);
        assert_rests(cluster);
        for member in cluster.members() {
            let mut files = member.disk.borrow().contents();
            files.retain(|(path, _)| path.starts_with("wal/lane-00000/"));
            let bytes = files.len() as u64 * SEGMENT_BYTES;
            assert!(
                bytes <= KEPT_BYTES + CHECKPOINT_BYTES + 3 * SEGMENT_BYTES,
                "{bytes} bytes"
            );
        }
    });
}

#[test]
fn member_that_keeps_entries_from_before_its_restart_comes_to_rest() {
    keeping(1 << 30, |cluster, leader| {
        let follower = cluster.members().find(|it| it.id != leader.id).unwrap();
        cluster.crash(follower, true);
        cluster.start(follower);
        (0..40).for_each(|_| assert!(cluster.put(0).is_some()));
        assert_rests(cluster);
    });
}

#[test]
fn kept_log_goes_before_a_put_is_refused() {
    keeping(1 << 30, |cluster, leader| {
        for member in cluster.members() {
            member.disk.borrow().set_free_bytes(1 << 20);
        }
        put_one_by_one(cluster, leader, 600);
        assert_rests(cluster);
    });
}

fn keeping(kept_bytes: u64, script: impl Fn(&Cluster, &Member)) {
    let shape = |shape: &mut Shape| {
        shape.segment_bytes = SEGMENT_BYTES;
        shape.checkpoint_bytes = CHECKPOINT_BYTES;
    };
    run_script(3, 0, shape, |cluster| {
        cluster.kept_log_bytes.set(kept_bytes);
        let [leader] = cluster.started();
        script(cluster, leader);
    });
}

fn put_one_by_one(cluster: &Cluster, leader: &Member, puts: usize) {
    for number in 0..puts {
        let put = Request::Put(PutRequest {
            key: key_in(0).into(),
            value: vec![1; 30].into(),
            ..PutRequest::default()
        });
        let asked = cluster.begin_request(put).unwrap();
        let revision = cluster.drive("a put", asked).unwrap();
        assert!(
            revision.is_some(),
            "member {} refused put {number}",
            leader.id
        );
        cluster.pass(Duration::from_millis(50)).unwrap();
    }
}

fn assert_rests(cluster: &Cluster) {
    let checkpoints_after_a_pause = || -> Vec<u64> {
        cluster.wait(5);
        let cores = cluster
            .members()
            .map(|it| cluster.net.serving(it.id).unwrap());
        cores
            .map(|cores| cores[0].context().counts.checkpoints.get())
            .collect()
    };
    assert_eq!(checkpoints_after_a_pause(), checkpoints_after_a_pause());
}
