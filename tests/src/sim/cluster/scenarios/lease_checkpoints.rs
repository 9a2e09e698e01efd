//! What a lease of 900 s has left after a change of leader.

use super::*;

const LEASE: i64 = 1;

/// Runs `script` from the moment of the grant.
fn with_lease(nodes: u64, is_enabled: bool, script: impl Fn(&Cluster, &Member)) {
    let granted = |cluster: &Cluster| {
        cluster.checkpoints_leases.set(is_enabled);
        let [leader] = cluster.started();
        let (id, ttl_s) = (LEASE, 900);
        drop(cluster.begin_request(Request::Grant { id, ttl_s }));
        script(cluster, leader);
    };
    run_script(nodes, 0, |_| (), granted);
}

impl Cluster {
    /// Kills the leader, and returns the seconds left as soon as there is another.
    fn left_after_crash(&self, leader: &Member) -> i64 {
        self.crash(leader, true);
        self.net.drops.take();
        if self.members().count() == 1 {
            self.start(leader);
        }
        let next = self.drive_until("the election", || self.net.choose(true));
        let (life, cores) = next.unwrap();
        let asked = async move { cores[0].leases.time_to_live(LEASE, false, None).await };
        let told = self.drive("the call", spawn_in(life, asked));
        told.unwrap().unwrap().ttl_s
    }

    fn begin_renewal(&self) -> JoinHandle<i64> {
        let (life, cores) = self.net.choose(true).unwrap();
        spawn_in(life, async move {
            cores[1].leases.keep_alive(LEASE).await.unwrap().ttl_s
        })
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_new_leader_goes_on_from_the_time_left() {
    with_lease(3, true, |cluster, leader| {
        cluster.wait(315);
        let left = cluster.left_after_crash(leader);
        assert!((583..=588).contains(&left), "{left}");
    });
}

#[test]
fn the_time_left_survives_a_restart_only_with_the_gate() {
    for (is_enabled, expected) in [(true, 594..=600), (false, 899..=900)] {
        with_lease(1, is_enabled, |cluster, node| {
            cluster.wait(315);
            cluster.checkpoint(node);
            let left = cluster.left_after_crash(node);
            assert!(expected.contains(&left), "{left}");
        });
    }
}

#[test]
fn a_leader_without_the_gate_clears_a_checkpoint_when_it_renews() {
    with_lease(1, true, |cluster, node| {
        cluster.wait(315);
        cluster.checkpoints_leases.set(false);
        assert!(cluster.left_after_crash(node) <= 600);
        assert_eq!(cluster.drive("renewal", cluster.begin_renewal()), Ok(900));
        assert!(cluster.left_after_crash(node) >= 899);
    });
}

#[test]
#[ignore = "tests/run system"]
fn a_renewal_outlasts_a_checkpoint_that_is_still_in_flight() {
    with_lease(3, true, |cluster, leader| {
        cluster.wait(295);
        let before = group_0(leader).status().0;
        cluster.drop_if(|_, it| extends(it).is_some());
        let is_proposed = || (group_0(leader).status().0 > before).then_some(());
        cluster.drive_until("the checkpoint", is_proposed).unwrap();
        let renewal = cluster.begin_renewal();
        cluster.pass(Duration::from_millis(300)).unwrap();
        assert_eq!(renewal.take(), None, "a successor would not know of it");
        cluster.net.drops.take();
        assert_eq!(cluster.drive("the renewal", renewal), Ok(900));
        assert!(cluster.left_after_crash(leader) >= 899);
    });
}
