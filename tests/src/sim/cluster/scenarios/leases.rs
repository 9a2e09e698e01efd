//! A lease and its keys end together or not at all, whenever the leader fails.

use engine::request::RevokeLease;

use super::*;

const LEASE: i64 = 1;

impl Cluster {
    /// Grants [`LEASE`] and attaches a key of shard 1. Returns the put's revision.
    fn lease_a_key(&self) -> i64 {
        let (id, ttl_s) = (LEASE, 100_000);
        self.request(Request::Grant { id, ttl_s });
        self.put_with_lease(1, LEASE).unwrap()
    }

    /// The lease's keys as the leader reports them, or `None` if it does not exist.
    fn leased_keys(&self) -> Option<usize> {
        let (life, cores) = self.net.choose(true).unwrap();
        let asked = async move { cores[0].leases.time_to_live(LEASE, true, None).await };
        let told = self.drive("the call", spawn_in(life, asked));
        let told = told.unwrap().unwrap();
        (told.ttl_s >= 0).then_some(told.keys.len())
    }
}

#[test]
fn revoke_is_atomic_across_leader_crash() {
    for nodes in [1, 3] {
        scenario(nodes, |cluster| {
            let [leader] = cluster.started();
            let before = cluster.lease_a_key();
            drop(cluster.begin_request(Request::Revoke(LEASE)));
            let cores = cluster.net.serving(leader.id).unwrap();
            while cores[0].revision() == before {
                cluster.pass(Duration::from_micros(5)).unwrap();
            }
            cluster.isolate(leader);
            cluster.crash(leader, true);
            cluster.net.cut.take();
            cluster.started::<1>();
            assert_eq!(cluster.leased_keys(), None);
        });
    }
}

#[test]
fn lease_survives_void_revoke() {
    scenario(3, |cluster| {
        let [leader, one, other] = cluster.started();
        cluster.lease_a_key();
        cluster.withhold(&[(one, 1), (other, 1)]);
        assert_eq!(cluster.request(Request::Revoke(LEASE)), None);
        // A later change without a revision does not depend on the revoke.
        cluster.request(Request::Grant { id: 2, ttl_s: 5000 });
        cluster.checkpoint(one);
        cluster.crash(leader, true);
        cluster.net.drops.take();
        cluster.elected::<1>();
        // This put takes the revision that the revoke had.
        assert!(cluster.put(0).is_some());
        cluster.checkpoint(other);
        assert_eq!(cluster.leased_keys(), Some(1));
        cluster.crash(one, true);
        cluster.crash(other, true);
        cluster.started::<3>();
        assert_eq!(cluster.leased_keys(), Some(1));
    });
}

#[test]
fn lease_being_revoked_is_not_renewed_or_reported() {
    scenario(3, |cluster| {
        let [leader, one, other] = cluster.started();
        cluster.lease_a_key();
        cluster.withhold(&[(one, 0), (other, 0)]);
        assert_eq!(cluster.request(Request::Revoke(LEASE)), None);
        let cores = cluster.net.serving(leader.id).unwrap();
        let asked = spawn_in(leader.life.get(), async move {
            let renewed = cores[0].leases.keep_alive(LEASE);
            let left = cores[0].leases.time_to_live(LEASE, true, None);
            let (renewed, left) = futures::join!(renewed, left);
            (renewed.unwrap().ttl_s, left.unwrap().ttl_s)
        });
        cluster.wait(1);
        cluster.net.drops.take();
        assert_eq!(cluster.drive("the calls", asked), Ok((0, -1)));
    });
}

/// On real threads a put can be refused after core 0 has ended the lease for puts, and before the
/// revoke has its revision. The simulator's turns never overlap, so the refusal is given here.
#[test]
fn refusal_waits_for_a_revoke_that_takes_its_revision_later() {
    scenario(3, |cluster| {
        cluster.members().for_each(|it| it.executors.set((2, 1)));
        let [leader, one, other] = cluster.started();
        let (cores, book) = (
            cluster.net.serving(leader.id).unwrap(),
            cluster.book.clone(),
        );
        let (core, life, put) = (cores[1].clone(), leader.life.get(), cluster.put_to(1, 0));
        let granted = spawn_in(life, async move {
            core.leases.grant(LEASE, 100_000, None).await
        });
        cluster.drive("the grant", granted).unwrap().unwrap();
        cluster.withhold(&[(one, 1), (other, 1)]);
        let is_refused = Rc::new(Cell::new(false));
        let noted = is_refused.clone();
        let calls = spawn_in(life, async move {
            let (leases, refuse) = (&cores[1].leases, async || {
                Err::<(), _>(Error::LeaseNotFound)
            });
            let (revoked, granted, (), _) = futures::join!(
                leases.revoke(RevokeLease::by_node(LEASE)),
                // This passes the revoke, which waits behind the put.
                leases.grant(2, 100_000, None),
                async { noted.set(cores[1].leader.decide(refuse(), |_| true).await.is_err()) },
                client::ask(&cores, 1, put, &book),
            );
            revoked.and(leases.revoke(RevokeLease::by_node(granted?.id)).await)
        });
        cluster.pass(cluster.election_timeout()).unwrap();
        assert!(!is_refused.get(), "the revoke may still be void");
        cluster.net.drops.take();
        cluster.drive("the calls", calls).unwrap().unwrap();
        assert!(is_refused.get());
    });
}

#[test]
fn renewed_lease_outlives_an_expiry_from_an_earlier_leadership() {
    let renewed = std::cell::Cell::new(0);
    let script = |cluster: &Cluster| {
        let [leader, next] = cluster.started();
        cluster.renew_during_expiry(leader, next).unwrap();
        renewed.update(|sum| sum + cluster.summary.borrow().renewed);
    };
    // In one run of twenty, the revoke is proposed before the transfer, and rightly ends the lease.
    (0..8).for_each(|seed| run_script(3, seed, |_| (), script));
    assert!(renewed.get() >= 6, "{renewed:?}");
}

#[test]
fn renewal_that_arrives_in_time_keeps_its_lease_while_the_quorum_pauses() {
    scenario(3, |cluster| {
        let [leader, one, other] = cluster.started();
        cluster.request(Request::Grant {
            id: LEASE,
            ttl_s: 2,
        });
        cluster.pass(Duration::from_millis(600)).unwrap();
        cluster.executor.pause(one.life.get());
        cluster.executor.pause(other.life.get());
        let renewal = cluster.begin_call(leader, async |core| core.leases.keep_alive(LEASE).await);
        cluster.pass(Duration::from_millis(600)).unwrap();
        assert!(renewal.take().is_none(), "it was answered without a quorum");
        cluster.executor.resume();
        assert_eq!(
            cluster
                .drive("the renewal", renewal)
                .unwrap()
                .unwrap()
                .ttl_s,
            2
        );
    });
}
