//! A transaction's refusal rests on one state, and its reads share their visits to the cores.

use std::pin::pin;

use engine::error::Error;
use engine::keys::KeyRange;
use engine::request::{RevokeLease, *};
use futures::future::join;
use tests::sim::node::SimCore;
use tests::sim::tasks::{sleep, timeout};

use super::costs::{SLOW, cool, directory, fill, key_on, on_node, put, shape, txn};

const LEASE: i64 = 7;

fn one(key: &str) -> KeyRange {
    KeyRange::One(key.to_owned().into())
}

fn compare(range: KeyRange, result: CompareResult, target: CompareTarget) -> Compare {
    Compare {
        range,
        result,
        target,
    }
}

fn exists(range: KeyRange) -> Compare {
    compare(range, CompareResult::Greater, CompareTarget::Version(0))
}

fn when(compares: impl IntoIterator<Item = Compare>, op: Op) -> TxnRequest {
    TxnRequest {
        compare: compares.into_iter().collect(),
        ..txn([op])
    }
}

#[test]
fn put_is_not_refused_in_a_branch_that_a_new_key_has_ruled_out() {
    for (lease, ignore_value) in [(0, true), (LEASE, false)] {
        on_node(shape(3, 16), async move |cores, disk| {
            let (core, key, cold) = (&cores[0], key_on(1, "k"), key_on(1, "cold"));
            core.leases.grant(LEASE, 100, None).await.unwrap();
            let mut request = put(&key, 0);
            request.lease = LEASE;
            core.writes.put(&request).await.unwrap();
            fill(core, [cold.clone()], 100).await;
            cool(core, &disk).await;
            let (absent, empty) = (CompareTarget::Version(0), CompareTarget::Value("".into()));
            let compares = [
                compare(directory("d"), CompareResult::Equal, absent),
                compare(one(&cold), CompareResult::NotEqual, empty),
            ];
            (request.lease, request.ignore_value) = (lease, ignore_value);
            let mut slow = pin!(core.writes.txn(when(compares, Op::Put(request))));
            assert!(timeout(SLOW / 4, slow.as_mut()).await.is_err());
            // The key and its lease go only after the directory has a key.
            fill(core, [key_on(2, "d")], 1).await;
            let revoke = RevokeLease::by_node(LEASE);
            core.leases.revoke(revoke).await.unwrap();
            assert_eq!(slow.await.map(|it| it.succeeded), Ok(false));
        });
    }
}

#[test]
fn lease_is_found_by_a_transaction_that_sees_a_key_put_after_its_grant() {
    on_node(shape(3, 16), async |cores, disk| {
        let (core, flag, cold) = (&cores[0], key_on(1, "flag"), key_on(0, "cold"));
        fill(core, [cold.clone()], 100).await;
        cool(core, &disk).await;
        let raise = txn([
            Op::Range(RangeRequest::all(one(&cold))),
            Op::Put(put(&flag, 1)),
        ]);
        let mut leased = put(&key_on(2, "k"), 1);
        leased.lease = LEASE;
        let follow = when([exists(one(&flag))], Op::Put(leased));
        let mut both = pin!(join(core.writes.txn(raise), core.writes.txn(follow)));
        assert!(timeout(SLOW / 4, both.as_mut()).await.is_err());
        core.leases.grant(LEASE, 100, None).await.unwrap();
        let flags = core.reads.range(&RangeRequest::all(one(&flag))).await;
        assert_eq!(flags.unwrap().count, 0);
        assert_eq!(both.await.1.map(|it| it.succeeded), Ok::<_, Error>(true));
    });
}

/// Gives the directories "0" and up five keys each.
async fn fill_directories(core: &SimCore, count: usize, value_bytes: usize) {
    let keys = (0..5 * count).map(|n| format!("{}/{}", n / 5, n % 5));
    fill(core, keys, value_bytes).await;
}

#[test]
fn reads_of_a_transaction_share_their_visits() {
    on_node(shape(3, 16), async |cores, _| {
        fill_directories(&cores[0], 120, 10).await;
        sleep(SLOW).await;
        let keys = || (0..120).map(|n| one(&format!("{n}/0")));
        let prefixes = || (0..120).map(|n| directory(&n.to_string()));
        let read = |range| Op::Range(RangeRequest::all(range));
        let first = |range| {
            Op::Range(RangeRequest {
                limit: 1,
                ..RangeRequest::all(range)
            })
        };
        let mut visits = Vec::new();
        for request in [
            txn(keys().map(read)),
            txn(prefixes().map(read)),
            txn([Op::Txn(txn(prefixes().map(read)).into())]),
            when(prefixes().map(exists), read(directory("none"))),
            txn(prefixes().map(first)),
        ] {
            let answers = &cores[1].context().counts.mail;
            let before = answers.get();
            assert!(cores[0].writes.txn(request).await.unwrap().succeeded);
            visits.push(answers.get() - before);
        }
        // Values are fetched once the limit has been applied.
        assert_eq!(visits, [1, 1, 1, 1, 2]);
    });
}

#[test]
fn reads_of_a_transaction_wait_for_their_pages_together() {
    on_node(shape(3, 16), async |cores, disk| {
        let keys = || (0..16).map(|shard| key_on(shard, "cold"));
        fill(&cores[0], keys(), 100).await;
        cool(&cores[0], &disk).await;
        let gets = txn(keys().map(|key| Op::Range(RangeRequest::all(one(&key)))));
        let reply = timeout(3 * SLOW, cores[0].writes.txn(gets)).await;
        assert_eq!(reply.expect("one round").unwrap().responses.len(), 16);
    });
}

/// The reads take several batches and a permit, and some are too large for any batch.
#[test]
fn read_in_a_transaction_returns_what_it_does_alone() {
    on_node(shape(2, 4), async |cores, _| {
        let core = &cores[0];
        fill_directories(core, 3, 40 << 10).await;
        let early = core.revision();
        core.maintenance.defragment().await.unwrap();
        fill(core, (0..4500).map(|n| format!("many/{n}")), 1).await;
        fill(core, ["1/3", "0/7", "1/1"].map(String::from), 9).await;
        let read = |n: usize| RangeRequest {
            limit: [0, 2, 0][n % 3],
            revision: [0, 0, 0, early][n % 4],
            order: [None, None, Some(Order::Descend)][n / 20 % 3],
            target: [SortTarget::Key, SortTarget::Mod, SortTarget::Value][n % 7 / 2 % 3],
            keys_only: n % 11 == 1,
            count_only: n % 13 == 1,
            min_mod_revision: if n % 17 == 1 { early + 1 } else { 0 },
            ..RangeRequest::all(match n % 5 {
                0 if n.is_multiple_of(7) => directory("many"),
                0 => one("1/2"),
                1 => KeyRange::Span("0".into(), "3".into()),
                other => directory(&(other - 1).to_string()),
            })
        };
        let all = core.writes.txn(txn((0..128).map(read).map(Op::Range)));
        let all = all.await.unwrap().responses;
        assert_eq!(all.len(), 128);
        let content = |it: &RangeReply| (it.len, it.more, it.count, it.joined_kvs());
        for (n, within) in all.iter().enumerate() {
            let alone = content(&core.reads.range(&read(n)).await.unwrap());
            let is_same = matches!(within, OpReply::Range(it) if content(it) == alone);
            assert!(is_same, "{:?}", read(n));
        }
    });
}

#[test]
fn canceled_transactions_hold_nobody_up() {
    on_node(shape(3, 16), async |cores, disk| {
        let core = &cores[0];
        fill_directories(core, 40, 100).await;
        cool(core, &disk).await;
        let reads = (0..40).map(|n| Op::Range(RangeRequest::all(directory(&n.to_string()))));
        let slow = txn(reads.chain([Op::Put(put("lost", 1))]));
        let both = join(core.writes.txn(slow.clone()), cores[1].writes.txn(slow));
        assert!(timeout(SLOW / 4, both).await.is_err());
        let puts = timeout(SLOW / 4, fill_directories(core, 2, 1)).await;
        puts.expect("no claim is left");
        sleep(4 * SLOW).await;
        let lost = core.reads.range(&RangeRequest::all(one("lost"))).await;
        assert_eq!(lost.unwrap().count, 0);
    });
}
