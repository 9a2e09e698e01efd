//! A survivor can be forced to form a new cluster although one of its logs is behind the other.

use super::*;

/// Forces a follower whose connection for `shard` was stalled during `writes`.
fn force_after(shard: usize, window: u64, writes: impl Fn(&Cluster)) {
    for seed in 0..2 {
        let cluster = scripted(3, seed, |shape| shape.checkpoint_bytes = 1 << 30);
        cluster.settings.update(|it| Settings { window, ..it });
        let [leader, survivor] = cluster.started();
        cluster.stall_connection(survivor, leader, shard, false);
        writes(&cluster);
        cluster.force(survivor).unwrap();
    }
}

#[test]
fn survivor_serves_although_one_log_is_a_whole_window_ahead() {
    const WINDOW: u64 = 16;
    for (behind, ahead) in [(1, 0), (0, 1)] {
        force_after(behind.into(), WINDOW, |cluster| {
            assert!(cluster.put(behind).is_some());
            (0..WINDOW).for_each(|_| assert!(cluster.put(ahead).is_some()));
        });
    }
}

#[test]
fn survivor_keeps_no_key_whose_grant_it_missed() {
    force_after(0, Settings::default().window, |cluster| {
        let (id, ttl_s) = (1, 100_000);
        cluster.request(Request::Grant { id, ttl_s });
        assert!(cluster.put_with_lease(1, id).is_some());
    });
}
