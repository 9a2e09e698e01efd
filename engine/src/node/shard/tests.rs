//! What a shard's writer, proposer and applier promise. A new store is at revision 1.

use std::rc::Rc;
use std::time::Duration;

use super::proposer::TakeLead;
use crate::env::task::sleep;
use crate::env::tests::{pass_ms, run, waits_ms};
use crate::error::Error;
use crate::ids::{Epoch, WriteId};
use crate::keys::KeyRange;
use crate::node::frontend::writes::Staged;
use crate::node::tests::{cluster, key};
use crate::request::origin::Origin;
use crate::request::{
    Compare, CompareResult, CompareTarget, Op, OpReply, PutRequest, RangeRequest, TxnRequest,
};

#[test]
fn writer_builds_on_uncommitted_puts_which_no_client_sees() {
    let [leader, _, _] = cluster();
    leader.send_if(|_, _| false);
    let [first, second] = ["one", "two"].map(|value| waits_ms(50, leader.put(1, value)));
    assert_eq!(leader.get(1).unwrap(), "");
    leader.send_if(|_, _| true);
    assert_eq!(run(first).unwrap().revision, 2);
    assert_eq!(run(second).unwrap().prev.unwrap().value, "one");
    let last = run(leader.put(1, "three")).unwrap().prev.unwrap();
    assert_eq!(last.version, 2);
    assert_eq!((last.create_revision, last.mod_revision), (2, 3));
}

#[test]
fn random_puts_end_alike_alone_as_swaps_and_in_transactions() {
    let ways = [
        (None, false),
        (None, true),
        (Some(1), false),
        (Some(0), false),
    ];
    let [alone, staged, swapped, planned] = ways.map(|(compares, is_staged)| {
        let [node] = cluster();
        let core = &node.cores[0];
        run(core.leases.grant(1, 600, None)).unwrap();
        let mut random = testkit::random::Random(1);
        let outcomes = (0..300).map(|number| {
            let ignore_value = random.one_in(3);
            let ignore_lease = random.one_in(3);
            let request = PutRequest {
                key: random.below(40).to_string().into(),
                value: vec![1; if ignore_value { 0 } else { number }].into(),
                lease: if ignore_lease {
                    0
                } else {
                    random.pick(&[0, 1, 2])
                },
                prev_kv: random.one_in(2),
                ignore_value,
                ignore_lease,
                ..PutRequest::default()
            };
            let range = KeyRange::One(request.key.clone());
            let holds = Compare {
                range: range.clone(),
                result: CompareResult::Greater,
                target: CompareTarget::Version(-1),
            };
            let reply = match compares {
                None if is_staged && let Some(staged) = core.writes.stage_put(&request) => {
                    match staged {
                        Ok(Staged::Awaited(put)) => run(put).map(OpReply::Put),
                        Ok(Staged::Unanswered(_)) => unreachable!("it has no origin"),
                        Err(error) => Err(error),
                    }
                }
                None => run(core.writes.put(&request)).map(OpReply::Put),
                Some(compares) => run(core.writes.txn(TxnRequest {
                    compare: vec![holds; compares],
                    success: vec![Op::Put(request)],
                    failure: Vec::new(),
                }))
                .map(|mut reply| reply.responses.remove(0)),
            };
            let stored = run(core.reads.range(&RangeRequest::all(range))).unwrap();
            (format!("{reply:?}"), stored.joined_kvs())
        });
        Vec::from_iter(outcomes)
    });
    assert_eq!(alone, staged);
    assert_eq!(alone, swapped);
    assert_eq!(alone, planned);
}

#[test]
fn forwarded_put_runs_only_in_its_epoch_and_until_it_is_closed() {
    let [leader, _, _] = cluster();
    let (core, context) = (&leader.cores[0], leader.cores[0].context());
    let id = |sender, number: u64| WriteId::new(sender, number.try_into().unwrap());
    let put = |id, epoch| {
        let mut request = PutRequest {
            key: key(1),
            ..PutRequest::default()
        };
        request.warrant.origin = Some(Origin { id, epoch });
        run(core.writes.put(&request)).map(|reply| reply.revision)
    };
    let epoch = context.order.epoch();
    for other in [epoch.0 - 1, epoch.0 + 1] {
        assert_eq!(put(id(1, 1), Epoch(other)), Err(Error::NoLeader));
    }
    context.origins.close(id(1, 3));
    assert_eq!(put(id(1, 2), epoch), Err(Error::NoLeader));
    assert_eq!(put(id(1, 3), epoch), Err(Error::NoLeader));
    assert_eq!(put(id(1, 4), epoch), Ok(2));
    assert_eq!(put(id(2, 1), epoch), Ok(3));
}

#[test]
fn writer_takes_no_revision_for_a_refused_put() {
    let [node] = cluster();
    for (lease, refusal) in [(7, Error::LeaseNotFound), (0, Error::KeyNotFound)] {
        let request = PutRequest {
            key: key(1),
            lease,
            ignore_value: true,
            ..PutRequest::default()
        };
        assert_eq!(run(node.cores[0].writes.put(&request)).err(), Some(refusal));
    }
    assert_eq!(run(node.put(1, "one")).unwrap().revision, 2);
}

#[test]
fn proposer_makes_one_entry_of_the_puts_that_arrive_during_a_sync() {
    let [node] = cluster();
    let slow = || sleep(Duration::from_millis(100));
    node.disk.delay_syncs(Some(Rc::new(slow)));
    let before = node.shard(1).group.committed_index();
    let puts = ["one", "two", "three", "four"].map(|value| waits_ms(20, node.put(1, value)));
    assert_eq!(puts.map(|put| run(put).unwrap().revision), [2, 3, 4, 5]);
    assert_eq!(node.shard(1).group.committed_index(), before + 2);
}

#[test]
fn proposer_does_nothing_for_a_reign_that_has_ended() {
    let [old, new, _] = cluster();
    let lead = TakeLead {
        reign: old.shard(1).lead.reign().unwrap(),
        members: old.cores[0].cluster.membership().unwrap().committed,
        patience: Duration::from_secs(1),
    };
    run(old.cores[0].cluster.hand_over(Some(new.id))).unwrap();
    pass_ms(500);
    let (old, new) = (&old.shard(1).proposer, &new.shard(1).proposer);
    assert_eq!(run(old.write_barrier()), Err(Error::NoLeader));
    assert_eq!(run(new.take_lead(lead)), Err(Error::NoLeader));
    run(new.write_barrier()).unwrap();
}

#[test]
fn applier_shows_a_revision_only_after_the_earlier_ones_of_other_shards() {
    let [leader, follower, _] = cluster();
    leader.send_if(move |to, message| to != follower.id || message.shard().0 == 0);
    run(leader.put(1, "earlier")).unwrap();
    run(leader.put(0, "later")).unwrap();
    pass_ms(200);
    assert_eq!(follower.get(0).unwrap(), "");
    leader.send_if(|_, _| true);
    pass_ms(1000);
    assert_eq!(follower.get(1).unwrap(), "earlier");
    assert_eq!(follower.get(0).unwrap(), "later");
}

#[test]
fn applier_drops_a_committed_revision_above_a_gap_at_a_failover() {
    let nodes @ [old, others @ ..] = &cluster::<3>();
    let before = old.shard(0).group.committed_index();
    old.send_if(|_, message| message.shard().0 == 0);
    let puts = [1, 0].map(|shard| waits_ms(200, old.put(shard, "void")));
    assert_eq!(old.shard(0).group.committed_index(), before + 1);
    old.send_if(|_, _| false);
    pass_ms(5000);
    assert!(puts.into_iter().all(|put| run(put).is_err()));
    old.send_if(|_, _| true);
    let new = others.iter().find(|it| it.shard(0).leads()).unwrap();
    for revision in [2, 3] {
        assert_eq!(run(new.put(1, "valid")).unwrap().revision, revision);
    }
    pass_ms(1000);
    for node in nodes {
        assert_eq!([0, 1].map(|shard| node.get(shard).unwrap()), ["", "valid"]);
    }
}
