//! Leadership transfers that fail, compete or go to a new member.

use super::*;

impl Cluster {
    /// Checks that `leader` keeps the order open throughout a transfer to `to`, which times out.
    fn assert_transfer_is_harmless(&self, leader: &Member, to: &Member) {
        let cores = self.net.serving(leader.id).unwrap();
        let transfer = self.transfer(leader, to);
        for _ in 0..30 {
            self.pass(Duration::from_millis(100)).unwrap();
            assert!(cores[0].context().order.is_open());
        }
        assert_eq!(transfer.take(), Some(Err(Error::Timeout)));
    }
}

#[test]
fn transfer_to_dead_member_blocks_no_writes() {
    scenario(3, |cluster| {
        let [leader, dead, _] = cluster.started();
        cluster.crash(dead, true);
        cluster.assert_transfer_is_harmless(leader, dead);
    });
}

/// It would win the election and then be unable to complete its logs in time.
#[test]
fn a_member_that_lags_is_not_made_leader() {
    scenario(3, |cluster| {
        let [leader, behind, _] = cluster.started();
        cluster.withhold(&[(behind, 1)]);
        assert!(cluster.put(1).is_some());
        cluster.assert_transfer_is_harmless(leader, behind);
    });
}

/// Renewals wait while the leader waits for its successor.
#[test]
fn failed_transfer_does_not_expire_leases() {
    scenario(3, |cluster| {
        let [leader, deaf, _] = cluster.started();
        cluster.drop_if(|_, it| matches!(it, PeerMessage::Log(_, LogMessage::TakeOver { .. })));
        cluster.request(Request::Grant { id: 1, ttl_s: 2 });
        cluster.pass(Duration::from_millis(500)).unwrap();
        let transfer = cluster.transfer(leader, deaf);
        cluster.pass(Duration::from_millis(100)).unwrap();
        let cores = cluster.net.serving(leader.id).unwrap();
        assert!(!cores[0].context().order.is_open());
        let renewal = async move { cores[0].leases.keep_alive(1).await };
        let renewed = cluster.drive("a renewal", spawn_in(leader.life.get(), renewal));
        assert_eq!(renewed.unwrap().unwrap().ttl_s, 2);
        assert_eq!(transfer.take(), Some(Err(Error::Timeout)));
    });
}

#[test]
fn only_one_concurrent_transfer_succeeds() {
    scenario(3, |cluster| {
        let [leader, one, other] = cluster.started();
        let transfers = [one, other].map(|to| cluster.transfer(leader, to));
        cluster.wait(3);
        let has_succeeded = transfers.map(|it| it.take() == Some(Ok(())));
        let [elected] = cluster.elected();
        assert_ne!(elected.id, leader.id);
        assert_eq!(has_succeeded, [one, other].map(|it| it.id == elected.id));
    });
}

/// It cannot apply the addition before its other log has reached the fence in front of it.
#[test]
fn follows_leader_whose_addition_is_unapplied() {
    scenario(3, |cluster| {
        // The new member needs the whole log, since `withhold` also stops checkpoints.
        cluster.kept_log_bytes.set(1 << 30);
        let [first, behind, second] = cluster.started();
        cluster.withhold(&[(behind, 1)]);
        drop(cluster.transfer(first, second));
        cluster.wait(10);
        let (added, members) = cluster.add();
        cluster.start_added(added, &members);
        cluster.wait(10);
        drop(cluster.transfer(second, added));
        assert_eq!(cluster.elected::<1>()[0].id, added.id);
        let revision = cluster.put(1).unwrap();
        cluster.net.drops.take();
        cluster.wait(10);
        let cores = cluster.net.serving(behind.id).unwrap();
        assert_eq!(cores[0].context().order.settled(), revision);
    });
}
