//! A cluster works with distant members and with slow disks.

use super::*;
use crate::sim::cluster::settings::delay_syncs;

/// Runs `script` with a follower of a cluster whose round trips have just become 400 ms.
fn with_distant_follower(script: impl Fn(&Cluster, &Member)) {
    scenario(3, |cluster| {
        let election_ms = 4000;
        cluster.settings.update(|it| Settings { election_ms, ..it });
        cluster.start_all();
        let leader = cluster.await_members().unwrap();
        cluster.net.round_trip.set(Duration::from_millis(400));
        script(cluster, cluster.any_other(leader).unwrap());
    });
}

#[test]
fn distant_follower_answers_linearizable_reads() {
    with_distant_follower(|cluster, follower| {
        for core in [0, 1] {
            let read = cluster.send_get(follower, core, false);
            cluster.wait(3);
            assert!(read.get(), "no answer on core {core} in 3 s");
        }
    });
}

#[test]
fn distant_follower_serves_after_a_restart() {
    with_distant_follower(|cluster, follower| {
        cluster.crash(follower, false);
        cluster.start(follower);
        cluster.wait(20);
        assert!(follower.serves.get(), "it does not serve after 20 s");
    });
}

#[test]
fn members_with_slow_syncs_replace_a_dead_leader() {
    for sync in [600, 800].map(Duration::from_millis) {
        scenario(3, |cluster| {
            let [leader, one, other] = cluster.started();
            for follower in [one, other] {
                follower.sync_time.set((sync, sync));
                delay_syncs(follower);
            }
            assert!(cluster.put(1).is_some());
            cluster.crash(leader, true);
            cluster.check_progress(Some(leader), 10).unwrap();
        });
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_transfer_takes_no_longer_with_long_logs() {
    const ROUND_TRIP: Duration = Duration::from_millis(100);
    let keeps_logs = |shape: &mut Shape| shape.checkpoint_bytes = 1 << 30;
    run_script(3, 0, keeps_logs, |cluster| {
        let [first, second, _] = cluster.started();
        let transfer_and_write = |from, to: &Member| {
            cluster.net.round_trip.set(ROUND_TRIP);
            let began_ns = cluster.executor.now_ns();
            drop(cluster.transfer(from, to));
            assert_eq!(
                cluster.pass_until(100 * ROUND_TRIP, || to.leads()),
                Ok(true)
            );
            let written = cluster.send(to, cluster.put_to(1, 0));
            assert_eq!(
                cluster.pass_until(100 * ROUND_TRIP, || written.get()),
                Ok(true)
            );
            cluster.net.round_trip.take();
            Duration::from_nanos(cluster.executor.now_ns() - began_ns)
        };
        let when_new = transfer_and_write(first, second);
        for _ in 0..500 {
            cluster.send(second, cluster.put_to(0, 0));
            cluster.send(second, cluster.put_to(1, 0));
            cluster.await_requests().unwrap();
        }
        cluster.wait(1);
        let when_long = transfer_and_write(second, first);
        assert!(
            when_long < when_new + 2 * ROUND_TRIP,
            "{when_new:?} with new logs, {when_long:?} with long ones"
        );
    });
}
