//! A write that loses its leader, or its connection, takes effect once and is answered.

use engine::auth::Change;
use engine::keys::KeyRange;
use engine::request::DeleteRequest;
use engine::request::origin::Warrant;
use server::rpc::Method;
use testkit::client::pb;

use super::*;
use crate::sim::cluster::outages::Strike;
use crate::sim::session::Session;
use crate::sim::store::Store;

#[test]
fn no_call_at_a_member_that_stays_up_fails() {
    for (seed, strike) in (0..36).zip(Strike::ALL.into_iter().cycle()) {
        let nodes = if seed < 30 { 3 } else { 5 };
        let script = |cluster: &Cluster| {
            cluster.kept_log_bytes.set(1 << 30);
            cluster
                .outlast_strike(strike, cluster.started(), seed)
                .unwrap();
            assert!(cluster.members().all(|it| it.unfit_at.get().is_zero()));
        };
        run_script(nodes, seed, |_| (), script);
    }
}

/// The leader commits `call` while nothing reaches the follower that took it, and then dies.
fn recovered<T: 'static>(cluster: &Cluster, call: impl AsyncFnOnce(Session) -> T + 'static) -> T {
    let [leader, follower] = cluster.elected();
    let (before, session) = (counts(follower), cluster.connect(follower, 0).unwrap());
    for core in 0..follower.core_count() {
        // This has the core dial the leader.
        let session = cluster.connect(follower, core).unwrap();
        let refused = spawn_in(OUTSIDE, async move { session.revoke(1).await });
        assert_eq!(
            cluster.drive("a revoke", refused),
            Ok(Err(Error::LeaseNotFound))
        );
    }
    cluster
        .net
        .cut
        .borrow_mut()
        .insert((leader.id, follower.id));
    let answer = spawn_in(OUTSIDE, async move { call(session).await });
    cluster.pass(Duration::from_millis(300)).unwrap();
    cluster.crash(leader, true);
    let answer = cluster.drive("the call", answer).unwrap();
    assert_eq!(counts(follower), [before[0] + 1, before[1], before[2]]);
    cluster.net.cut.take();
    cluster.start(leader);
    answer
}

/// A member's writes that were recovered, sent again and left unknown.
fn counts(member: &Member) -> [u64; 3] {
    let cores = member.cores.borrow().clone().unwrap();
    let counts = &cores[0].context().counts;
    [
        &counts.writes_recovered,
        &counts.writes_resent,
        &counts.writes_unknown,
    ]
    .map(Cell::get)
}

/// A cluster whose history no model follows.
fn unaudited() -> Cluster {
    let cluster = unwatched(3, 0);
    cluster.kept_log_bytes.set(1 << 30);
    cluster.start_all();
    cluster
}

fn put(key: String, lease: i64) -> PutRequest {
    PutRequest {
        value: key.clone().into(),
        key: key.into(),
        lease,
        ..PutRequest::default()
    }
}

#[test]
fn changes_without_a_revision_are_answered_from_the_log() {
    let cluster = unaudited();
    let lease: pb::LeaseGrantResponse = recovered(&cluster, async |it| {
        let request = pb::LeaseGrantRequest { id: 0, ttl: 9000 };
        it.call(Method::LeaseGrant, &request).await.unwrap()
    });
    assert_eq!(lease.ttl, 9000);
    let leased = recovered(&cluster, async move |it| {
        it.put(&put("k".into(), lease.id)).await
    });
    let revision = leased.unwrap().revision;
    let revoked = recovered(&cluster, async move |it| it.revoke(lease.id).await);
    assert_eq!(revoked, Ok(revision + 1));
    let compacted = recovered(&cluster, async move |it| it.compact(revision, true).await);
    assert_eq!(compacted, Ok(()));
    let added = recovered(&cluster, async |it| {
        let request = pb::AuthRoleAddRequest { name: "r".into() };
        it.call::<pb::AuthRoleAddResponse>(Method::RoleAdd, &request)
            .await
    });
    assert!(added.unwrap().header.is_some());
    let [leader] = cluster.elected();
    let again = cluster.call(leader, async |core| {
        (core
            .accounts
            .change(Change::AddRole("r".into()), None, None))
        .await
    });
    assert_eq!(again, Err(engine::error::AuthError::RoleExists.into()));
}

/// A later revision would say that the lease was there then, although it may have ended.
#[test]
fn recovered_grant_has_the_revision_of_its_own_time() {
    let cluster = unaudited();
    let [leader] = cluster.elected();
    let at_leader = cluster.connect(leader, 0).unwrap();
    let lease = recovered(&cluster, async move |it| {
        let later = async {
            tasks::sleep(Duration::from_millis(150)).await;
            at_leader.put(&put("k".into(), 7)).await.unwrap()
        };
        let (lease, later) = futures::join!(it.grant(7, 9000), later);
        assert_eq!(later.revision, 2);
        lease.unwrap()
    });
    assert_eq!(lease.revision, 1);
}

#[test]
fn recovered_delete_tells_what_it_deleted_however_large() {
    for (keys, prev_kv) in [(3, true), (3, false), (3000, true), (3000, false)] {
        let cluster = unaudited();
        let [leader] = cluster.elected();
        cluster.call(leader, async move |core| {
            let puts = Vec::from_iter((0..keys).map(|at| put(format!("k{at:04}"), 0)));
            for some in puts.chunks(100) {
                let stored = some.iter().map(|it| core.writes.put(it));
                futures::future::try_join_all(stored).await.unwrap();
            }
        });
        let request = DeleteRequest {
            range: KeyRange::From("k0001".into()),
            prev_kv,
            warrant: Warrant::default(),
        };
        let reply = recovered(&cluster, async |it| it.delete(request).await).unwrap();
        assert_eq!((reply.revision, reply.deleted), (keys + 2, keys - 1));
        let values = Vec::from_iter(reply.prev.iter().map(|kv| kv.value.clone()));
        let expected = (1..keys).filter(|_| prev_kv).map(|at| format!("k{at:04}"));
        assert_eq!(values, Vec::from_iter(expected));
    }
}

#[test]
fn write_is_answered_at_a_member_that_gets_no_entries() {
    let cluster = unaudited();
    let [_, follower] = cluster.elected();
    let session = cluster.connect(follower, 0).unwrap();
    cluster.withhold(&[(follower, 0), (follower, 1)]);
    let puts = [0, 1].map(|shard| {
        let session = session.clone();
        spawn_in(
            OUTSIDE,
            async move { session.put(&put(key_in(shard), 0)).await },
        )
    });
    let mut revisions = puts.map(|it| cluster.drive("a put", it).unwrap().unwrap().revision);
    revisions.sort_unstable();
    assert_eq!(revisions, [2, 3]);
}

#[test]
fn write_is_not_sent_again_after_its_deadline() {
    for at_leader in [false, true] {
        let cluster = unaudited();
        let [leader, follower, other] = cluster.elected();
        let mut session = cluster
            .connect(if at_leader { leader } else { follower }, 0)
            .unwrap();
        let first = session.clone();
        let first = spawn_in(OUTSIDE, async move { first.put(&put(key_in(0), 0)).await });
        let revision = cluster.drive("a put", first).unwrap().unwrap().revision;
        cluster.isolate(leader);
        session.deadline = Duration::from_millis(300);
        let kept_open = session.clone();
        let late = spawn_in(
            OUTSIDE,
            async move { session.put(&put(key_in(0), 0)).await },
        );
        assert!(cluster.drive("a put", late).unwrap().is_err());
        let has_successor = || follower.leads() || other.leads();
        assert!(
            cluster
                .pass_until(Duration::from_secs(4), has_successor)
                .unwrap()
        );
        cluster.net.cut.take();
        cluster.wait(10);
        assert_eq!(cluster.call(other, async |core| core.revision()), revision);
        drop(kept_open);
    }
}

#[test]
fn write_fails_in_a_requests_time_if_no_quorum_is_left() {
    let cluster = unaudited();
    let [leader, follower, other] = cluster.elected();
    let sessions = [leader, follower].map(|it| cluster.connect(it, 0).unwrap());
    let puts = || {
        let put = |it: Session| spawn_in(OUTSIDE, async move { it.put(&put(key_in(0), 0)).await });
        let begun = sessions.clone().map(put);
        begun.map(|it| cluster.drive("a put", it).unwrap().map(drop))
    };
    assert_eq!(puts(), [Ok(()), Ok(())]);
    cluster.crash(other, true);
    cluster.isolate(leader);
    let began = tasks::now();
    assert_eq!(puts(), [Err(Error::Timeout), Err(Error::Timeout)]);
    assert!(tasks::now() - began < Duration::from_secs(9));
    assert_eq!([leader, follower].map(counts), [[0, 0, 1]; 2]);
}
