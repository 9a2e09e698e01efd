//! Changes that commit late, after a leadership transfer has failed, take their full effect.

use engine::ids::ShardId;

use super::*;

impl Cluster {
    /// Cuts every link between the two sides.
    fn split(&self, one: &[&Member], other: &[&Member]) {
        let pairs = one.iter().flat_map(|a| other.iter().map(|b| (a.id, b.id)));
        let links = pairs.flat_map(|(a, b)| [(a, b), (b, a)]);
        self.net.cut.replace(links.collect());
    }
}

/// If the promotion of `d` is never activated, elections come to use {a, b, c, d, e} while commits
/// still use {a, b, c}. Then c, d and e overwrite a put that only a and b have.
#[test]
#[ignore = "tests/run release"]
fn a_promotion_that_commits_after_a_failed_transfer_loses_no_write() {
    scenario(3, |cluster| {
        let [a, b, c] = cluster.started();
        let e = cluster.add_learner();
        cluster.learners.set(false);
        let d = &cluster.net.members[4];
        let add = ChangeMembers::Add {
            member: d.id,
            peer_urls: vec![d.id.to_string()],
            is_learner: false,
        };
        cluster.begin_change(cluster.net.choose(true).unwrap(), add);
        let members = cluster.changed().unwrap();
        (0..20).for_each(|_| assert!(cluster.put(1).is_some()));
        // d is promoted when it reports that it has caught up.
        cluster.drop_if(|_, it| matches!(it, PeerMessage::Member(_)));
        cluster.start_added(d, &members);
        cluster.wait(10);
        a.disk_hangs.set(true);
        cluster.net.starved.replace([(c.id, ShardId(0))].into());
        cluster.net.drops.take();
        let cores = cluster.net.serving(a.id).unwrap();
        while logged_members(&cores).voters.len() < 2 {
            cluster.pass(Duration::from_millis(10)).unwrap();
        }
        cluster.pass(Duration::from_millis(6500)).unwrap();
        let transfer = cluster.transfer(a, b);
        cluster.drop_if(|_, it| matches!(it, PeerMessage::Log(_, LogMessage::TakeOver { .. })));
        cluster.wait(2);
        assert_eq!(transfer.take(), Some(Err(Error::Timeout)));
        a.disk_hangs.set(false);
        cluster.wait(1);
        cluster.net.starved.take();
        cluster.wait(60);

        let lagging = [c, d, e].map(|it| (it.id, ShardId(1)));
        cluster.net.starved.replace(lagging.into());
        assert_eq!(cluster.put(1), None, "two of four voters commit");
        cluster.change_members(e.id, true);
        cluster.wait(1);
        cluster.split(&[a, b], &[c, d, e]);
        cluster.net.starved.take();
        cluster.wait(5);
    });
}

#[test]
#[ignore = "tests/run system"]
fn a_removal_that_commits_after_a_failed_transfer_is_activated() {
    scenario(5, |cluster| {
        let [leader] = cluster.started();
        cluster.stall_change_of_voters().unwrap();
        cluster.wait(5);
        let cores = cluster.net.serving(leader.id).unwrap();
        let members = logged_members(&cores);
        assert_eq!(
            members.voters.iter().map(|it| it.len()).collect::<Vec<_>>(),
            [4]
        );
    });
}

#[test]
#[ignore = "tests/run system"]
fn lease_granted_across_failed_transfer_is_usable() {
    scenario(5, |cluster| {
        cluster.started::<5>();
        let (id, ttl_s) = (1, 100_000);
        let grant = || drop(cluster.begin_request(Request::Grant { id, ttl_s }));
        cluster.stall_across_transfer(grant).unwrap();
        cluster.wait(5);
        assert!(cluster.put_with_lease(1, id).is_some());
    });
}

#[test]
#[ignore = "tests/run system"]
fn compaction_across_failed_transfer_applies_everywhere() {
    scenario(5, |cluster| {
        cluster.started::<5>();
        let revision = [0, 1, 0].map(|shard| cluster.put(shard).unwrap())[2];
        let (share, physical) = (0, false);
        let compact = || drop(cluster.begin_request(Request::Compact { share, physical }));
        cluster.stall_across_transfer(compact).unwrap();
        cluster.wait(5);
        for member in cluster.members() {
            let cores = cluster.net.serving(member.id).unwrap();
            assert_eq!(cores[0].context().order.compacted(), revision);
        }
    });
}
