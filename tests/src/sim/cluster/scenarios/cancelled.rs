//! Calls that are given up at each of their awaits in turn.

use engine::request::{Op, TxnRequest};

use super::*;
use crate::sim::cancel;

#[test]
fn a_watch_that_is_given_up_keeps_no_events() {
    for steps in 1..6 {
        run_script(
            3,
            steps,
            |_| (),
            |cluster| {
                cluster.members().for_each(|it| it.executors.set((1, 1)));
                for member in cluster.started::<3>() {
                    cluster.call(member, async move |core| {
                        cancel::after(steps, cancel::watch(&core, true)).await
                    });
                }
                assert!(cluster.put(0).is_some());
            },
        );
    }
}

#[test]
fn reads_and_writes_of_cold_pages_can_be_given_up_at_any_await() {
    let cold = |it: &mut Shape| (it.page_cache_bytes, it.seal_bytes) = (0, 0);
    let cluster = scripted(1, 0, cold);
    let [member] = cluster.started();
    for steps in 1..30 {
        assert!(cluster.put(0).is_some() && cluster.put(1).is_some());
        cluster.checkpoint(member);
        cluster.call(member, async move |core| {
            let all = RangeRequest::all(KeyRange::From("\0".into()));
            cancel::after(steps, core.reads.range(&all)).await;
            cancel::after(steps, cancel::dump(&core)).await;
            cancel::after(steps, core.maintenance.hash_kv(0)).await;
            let swap = |shard| PutRequest {
                key: key_in(shard).into(),
                prev_kv: true,
                ..PutRequest::default()
            };
            let success = vec![Op::Put(swap(0)), Op::Put(swap(1))];
            let txn = TxnRequest {
                success,
                ..TxnRequest::default()
            };
            cancel::after(steps, core.writes.txn(txn)).await;
        });
        cluster.check_nothing_is_left().unwrap();
    }
}
