//! Acknowledged writes persist exactly once and the revision never decreases, after kill -9 under
//! load, during a defragmentation or after a compaction.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use testkit::client::{Client, Status, pb, run};
use testkit::limit::Deadline;
use testkit::random::Random;
use testkit::target::Target;

use super::{COMPACTED, compact, connect, defragment, delete, put, revision, start};

/// Clients, each incrementing its own key.
const COUNTERS: usize = 8;
const ROUNDS: u64 = 4;

/// The last acknowledged value of each counter.
type Acknowledged = Rc<RefCell<[u64; COUNTERS]>>;

fn counter(n: usize) -> String {
    format!("counter/{n}")
}

/// Increments counter `n` if its value is `from`.
fn count_up(n: usize, from: u64) -> pb::TxnRequest {
    let key = bytes::Bytes::from(counter(n));
    let target = if from == 0 {
        pb::compare::TargetUnion::Version(0)
    } else {
        pb::compare::TargetUnion::Value(from.to_string().into())
    };
    let compare = pb::Compare {
        result: pb::compare::CompareResult::Equal as i32,
        target: if from == 0 {
            pb::compare::CompareTarget::Version as i32
        } else {
            pb::compare::CompareTarget::Value as i32
        },
        key,
        target_union: Some(target),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![compare],
        success: vec![super::put_op(&counter(n), &(from + 1).to_string())],
        ..Default::default()
    }
}

async fn count(client: Client, told: Acknowledged, n: usize) -> Result<(), Status> {
    loop {
        let from = told.borrow()[n];
        let answer = client.txn(&count_up(n, from)).await?;
        assert!(answer.succeeded, "counter {n} is not at {from}");
        told.borrow_mut()[n] = from + 1;
    }
}

async fn defragment_always(client: Client) -> Result<(), Status> {
    loop {
        let request = pb::DefragmentRequest::default();
        client.defragment(&request).await?;
    }
}

/// Counts until the server is killed in the middle of it.
async fn load(target: &mut Target, told: &Acknowledged, defragmenting: bool, random: &mut Random) {
    let before = told.borrow().iter().sum::<u64>();
    let mut tasks = tokio::task::JoinSet::new();
    for n in 0..COUNTERS {
        let client = connect(target).await;
        tasks.spawn_local(count(client, told.clone(), n));
    }
    if defragmenting {
        tasks.spawn_local(defragment_always(connect(target).await));
    }
    // This sleep picks the crash time; it does not wait for a condition.
    tokio::time::sleep(Duration::from_millis(200 + random.below(500))).await;
    // On a busy host the load may not have begun, which would prove nothing.
    let begins = async {
        let deadline = Deadline::start();
        while told.borrow().iter().sum::<u64>() == before {
            deadline.check();
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let begun = tokio::time::timeout(testkit::limit::WAIT_TIMEOUT, begins).await;
    begun.expect("something is acknowledged in the end");
    target.kill();
    while let Some(ended) = tasks.join_next().await {
        let error = ended.unwrap().unwrap_err();
        assert_eq!(error.code, 14, "before the crash: {error}");
    }
}

/// Each counter equals its acknowledged value, or one more for an unacknowledged request, and the
/// revision matches their sum: nothing was lost or applied twice.
async fn check(target: &Target, told: &Acknowledged) {
    let client = connect(target).await;
    let all = client.get("counter/", "counter0").await.unwrap();
    let mut sum = 0;
    for n in 0..COUNTERS {
        let acknowledged = told.borrow()[n];
        let kv = all.kvs.iter().find(|kv| kv.key == counter(n).as_bytes());
        let value: u64 = kv.map_or(0, |kv| {
            let value = std::str::from_utf8(&kv.value).unwrap().parse().unwrap();
            assert_eq!(kv.version, i64::try_from(value).unwrap(), "applied twice");
            value
        });
        let possible = acknowledged..=acknowledged + 1;
        assert!(
            possible.contains(&value),
            "counter {n} was acknowledged at {acknowledged} and is {value}"
        );
        told.borrow_mut()[n] = value;
        sum += value;
    }
    let now = all.header.unwrap().revision;
    assert_eq!(now - 1, i64::try_from(sum).unwrap(), "one revision each");
}

fn counted_once(shards: u16, defragmenting: bool) {
    let mut target = start(shards, &[]);
    let told = Acknowledged::default();
    let mut random = Random(u64::from(shards));
    for _ in 0..ROUNDS {
        let load = load(&mut target, &told, defragmenting, &mut random);
        run(tokio::task::LocalSet::new().run_until(load));
        target.restart().unwrap();
        run(check(&target, &told));
    }
}

/// etcd 13766. 3.5.0 to 3.5.2 saved the applied index separately from the data. A crash in between
/// skipped or repeated entries, and members diverged unnoticed. In Stoa a conditionally incremented
/// counter keeps its acknowledged value, with one revision per step.
#[test]
#[ignore = "tests/run system"]
fn issue_13766_a_crash_under_load_neither_loses_nor_repeats() {
    counted_once(3, false);
}

/// etcd 14685. Defragmentation committed the data without its applied index, so a crash during it
/// applied the last entries twice and the revision ran ahead of the other members'. Stoa repeats
/// nothing, wherever the crash occurs.
#[test]
#[ignore = "tests/run system"]
fn issue_14685_crash_during_defragment_repeats_nothing() {
    counted_once(2, true);
}

/// etcd 14370. A single-member cluster acknowledged a write before logging it, so a crash lost it.
/// This kills the server as soon as the response arrives. (`sim.rs` covers power loss at every disk
/// operation.)
#[test]
#[ignore = "tests/run system"]
fn issue_14370_single_member_acks_only_durable_writes() {
    let mut target = start(2, &[]);
    for round in 0..12 {
        let (key, value) = (format!("k{round}"), format!("{round}"));
        let told = run(async {
            let client = connect(&target).await;
            put(&client, &key, &value).await
        });
        target.kill();
        target.restart().unwrap();
        run(async {
            let client = connect(&target).await;
            let found = client.get(key, "").await.unwrap();
            assert_eq!(found.kvs.len(), 1, "the write that was acknowledged");
            assert_eq!(found.kvs[0].value, value);
            assert_eq!(found.kvs[0].mod_revision, told);
            assert_eq!(found.header.unwrap().revision, told);
        });
    }
}

/// etcd 17780. Compacting at a delete that was the newest revision removed the newest record. After
/// a crash before the compaction was marked done, the revision fell back and revisions were reused.
/// In Stoa the next write gets the next revision and the compaction persists.
#[test]
#[ignore = "tests/run system"]
fn issue_17780_crash_after_compaction_keeps_revision() {
    for shards in [1, 3] {
        let mut target = start(shards, &[]);
        let mut last = 1;
        for round in 0..6 {
            let deleted = run(async {
                let client = connect(&target).await;
                let key = format!("k{round}");
                assert_eq!(put(&client, &key, "v").await, last + 1);
                let deleted = delete(&client, &key).await;
                // Waiting for the sweep, not waiting, and with the pages rewritten.
                compact(&client, deleted, round % 3 != 0).await;
                if round % 3 == 2 {
                    defragment(&client).await;
                }
                deleted
            });
            target.kill();
            target.restart().unwrap();
            last = run(async {
                let client = connect(&target).await;
                assert_eq!(revision(&client).await, deleted, "after round {round}");
                let old = pb::RangeRequest {
                    key: "k".into(),
                    revision: deleted - 1,
                    ..Default::default()
                };
                let refused = client.range(&old).await.unwrap_err();
                assert_eq!((refused.code, refused.message.as_str()), (11, COMPACTED));
                put(&client, "next", "v").await
            });
            assert_eq!(last, deleted + 1, "no revision is given out twice");
        }
    }
}
