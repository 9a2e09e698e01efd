//! What a member answers by itself rests on one settled state, and waits for no later one.

use engine::node::frontend::dump::Dump;
use engine::request::{Op, TxnRequest};
use engine::watch::{CreateRequest, Kind};
use futures::future::{join, join_all};

use super::*;
use crate::sim::cancel;

/// Watches all keys from revision 1, and collects each event's revision and key.
fn watch(cluster: &Cluster, member: &Member) -> Rc<RefCell<Vec<(i64, String)>>> {
    let seen = Rc::new(RefCell::new(Vec::new()));
    let noted = seen.clone();
    cluster.begin_call::<()>(member, async move |core| {
        let stream = core.watches.open(0);
        let all = CreateRequest::new(KeyRange::From("\0".into()), 1);
        stream.create(&all).await.unwrap();
        loop {
            for response in stream.next().await {
                let Kind::Events { batch, .. } = response.kind else {
                    continue;
                };
                let events = batch.events().iter();
                let events =
                    events.map(|it| (it.revision.main, it.kv.key.escape_ascii().to_string()));
                noted.borrow_mut().extend(events);
            }
        }
    });
    cluster.wait(1);
    seen
}

fn puts(keys: impl Iterator<Item = String>) -> TxnRequest {
    let put = |key: String| {
        Op::Put(PutRequest {
            key: key.into(),
            ..PutRequest::default()
        })
    };
    TxnRequest {
        success: keys.map(put).collect(),
        ..TxnRequest::default()
    }
}

#[test]
fn a_member_without_a_quorum_serves_its_history() {
    for cores in [1, 2] {
        let cluster = unwatched(3, cores.into());
        // Catching up from a checkpoint would end the watch.
        cluster.kept_log_bytes.set(1 << 30);
        cluster
            .members()
            .for_each(|it| it.executors.set((cores, 1)));
        let [leader] = cluster.started();
        assert_eq!(cluster.put(0), Some(2));
        cluster.isolate(leader);
        assert_eq!(cluster.put(0), None);
        cluster.wait(10);
        cluster.call(leader, async |core| {
            let mut all = RangeRequest::all(KeyRange::From("\0".into()));
            all.serializable = true;
            assert_eq!(core.reads.range(&all).await.unwrap().revision, 2);
            assert_eq!(core.maintenance.status().await.unwrap().revision, 2);
            assert_eq!(core.maintenance.hash_kv(0).await.unwrap().revision, 2);
            assert_eq!(core.leases.list().await, Ok((2, Vec::new())));
            assert_eq!(cancel::dump(&core).await, Ok(1));
            core.cluster.members().await.unwrap();
            core.maintenance.defragment().await.unwrap();
        });
        let seen = watch(&cluster, leader);
        assert_eq!(seen.take(), [(2, key_in(0))]);
        // The others give the void write's revision to another key.
        assert_eq!(cluster.put(1), Some(3));
        cluster.heal();
        cluster.wait(5);
        assert_eq!(seen.take(), [(3, key_in(1))]);
    }
}

#[test]
fn a_watch_that_begins_between_the_parts_of_a_revision_gets_all_of_it() {
    for cores in [1, 2] {
        let cluster = unwatched(3, cores.into());
        cluster
            .members()
            .for_each(|it| it.executors.set((cores, 1)));
        let [_, follower] = cluster.started();
        assert_eq!(cluster.put(0), Some(2));
        cluster.withhold(&[(follower, 1)]);
        assert_eq!(
            cluster.request(Request::Txn(puts((0..2).map(key_in)))),
            Some(3)
        );
        let seen = watch(&cluster, follower);
        assert_eq!(seen.take(), [(2, key_in(0))]);
        cluster.heal();
        cluster.wait(5);
        assert_eq!(cluster.put(1), Some(4));
        assert_eq!(
            seen.take(),
            [(3, key_in(0)), (3, key_in(1)), (4, key_in(1))]
        );
    }
}

#[test]
fn a_dump_has_the_lease_of_a_key_that_an_unsettled_put_detaches() {
    let cluster = unwatched(3, 0);
    let [_, follower] = cluster.started();
    cluster.withhold(&[(follower, 0)]);
    cluster.request(Request::Grant { id: 7, ttl_s: 1000 });
    assert_eq!(cluster.put_with_lease(1, 7), Some(2));
    assert_eq!((cluster.put(0), cluster.put(1)), (Some(3), Some(4)));
    cluster.call(follower, async |core| {
        let dump = Dump::open(&core).await.unwrap();
        assert_eq!(dump.kept().revision, 2);
        assert_eq!(dump.kept().leases, [(7, 60)]);
    });
}

#[test]
fn a_hash_beside_a_compaction_is_that_before_or_after_it() {
    for seed in 0..4 {
        let cluster = unwatched(1, seed);
        let [member] = cluster.started();
        cluster.call(member, async |core| {
            for txn in 0..32 {
                let keys = (0..100).map(|key| format!("{}/{key}", txn % 16));
                core.writes.txn(puts(keys)).await.unwrap();
            }
            let before = core.maintenance.hash_kv(0).await;
            let hashes = async |_| loop {
                let hash = core.maintenance.hash_kv(0).await;
                if hash != before {
                    return hash;
                }
            };
            let compaction = core.maintenance.compact(30, true, None);
            let (changed, _) = join(join_all((0..4).map(hashes)), compaction).await;
            assert_eq!(changed, vec![core.maintenance.hash_kv(0).await; 4]);
        });
    }
}

#[test]
fn one_of_two_equal_compactions_is_refused() {
    let cluster = unwatched(3, 0);
    let [leader] = cluster.started();
    assert_eq!(cluster.put(0), Some(2));
    let both = cluster.call(leader, async |core| {
        join_all([2, 2].map(|at| core.maintenance.compact(at, false, None))).await
    });
    assert!(
        both.contains(&Ok(2)) && both.contains(&Err(Error::Compacted)),
        "{both:?}"
    );
}
