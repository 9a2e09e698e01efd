//! Isolation bugs: rejected transactions, concurrent file replacement and paused processes.

use std::process::Command;

use bytes::Bytes;
use testkit::client::{self, Client, pb, run};
use testkit::node;

use super::{COMPACTED, LIMIT, compact, connect, defragment, put, put_op, revision, start, txn};

const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

fn range_op(key: &str, revision: i64) -> pb::RequestOp {
    let request = pb::RangeRequest {
        key: Bytes::copy_from_slice(key.as_bytes()),
        revision,
        ..Default::default()
    };
    client::range_op(request)
}

/// etcd 18667. A transaction that wrote and also read a compacted revision failed on the responding
/// member, while the others skipped the read and applied the write. Stoa rejects it as a whole: it
/// uses no revision and leaves no key, before or after a restart.
#[test]
#[ignore = "tests/run system"]
fn issue_18667_txn_with_compacted_read_writes_nothing() {
    let mut target = start(3, &[]);
    let last = run(async {
        let client = connect(&target).await;
        for n in 0..10 {
            put(&client, "read", &n.to_string()).await;
        }
        compact(&client, 8, true).await;
        let last = revision(&client).await;
        let refused = [
            (
                7,
                COMPACTED,
                txn(vec![put_op("a", "1"), range_op("read", 7)]),
            ),
            (
                7,
                COMPACTED,
                txn(vec![range_op("read", 7), put_op("a", "1")]),
            ),
            (
                99,
                FUTURE,
                txn(vec![put_op("a", "1"), range_op("read", 99)]),
            ),
            (
                7,
                COMPACTED,
                txn(vec![
                    put_op("a", "1"),
                    client::txn_op(txn(vec![put_op("b", "1"), range_op("read", 7)])),
                ]),
            ),
        ];
        for (at, why, request) in refused {
            let error = client.txn(&request).await.unwrap_err();
            assert_eq!((error.code, error.message.as_str()), (11, why), "at {at}");
        }
        assert_eq!(
            revision(&client).await,
            last,
            "a refusal spends no revision"
        );
        // In the branch that is not taken the same read does no harm.
        let request = pb::TxnRequest {
            success: vec![put_op("taken", "1")],
            failure: vec![range_op("read", 7)],
            ..Default::default()
        };
        let answer = client.txn(&request).await.unwrap();
        assert_eq!(answer.header.unwrap().revision, last + 1);
        last + 1
    });
    for _ in 0..2 {
        run(async {
            let client = connect(&target).await;
            assert_eq!(client.get("a", "c").await.unwrap().count, 0);
            assert_eq!(revision(&client).await, last);
        });
        target.restart().unwrap();
    }
}

/// The snapshot stream as a file's bytes.
async fn snapshot(client: &Client) -> Vec<u8> {
    let path = "/etcdserverpb.Maintenance/Snapshot";
    let request = pb::SnapshotRequest::default();
    let mut parts = client
        .server_stream::<_, pb::SnapshotResponse>(path, &request)
        .await
        .unwrap();
    let mut file = Vec::new();
    while let Some(part) = parts.next().await.unwrap() {
        file.extend_from_slice(&part.blob);
    }
    file
}

/// etcd 20271. A defragmentation and a snapshot from the leader replaced the database file
/// concurrently, corrupting it ("Page expected to be: 5"). This runs two defragmenting clients,
/// compactions, snapshots and writes concurrently: every snapshot is intact and a crash loses
/// nothing.
#[test]
#[ignore = "tests/run system"]
fn issue_20271_concurrent_defragment_and_snapshot() {
    let mut target = start(2, &[]);
    let last = run(async {
        let client = connect(&target).await;
        for n in 0..200 {
            put(&client, &format!("k{n}"), &"v".repeat(500)).await;
        }
        let (one, two) = (connect(&target).await, connect(&target).await);
        let defragmenting = async |client: &Client| {
            for _ in 0..12 {
                defragment(client).await;
            }
        };
        let snapshots = async {
            let client = connect(&target).await;
            for n in 0..6 {
                let file = target.home().join(format!("{n}.db"));
                std::fs::write(&file, snapshot(&client).await).unwrap();
                let mut stoa = Command::new(node::stoa().unwrap());
                let out = stoa.args(["snapshot", "status"]).arg(&file).output();
                let out = out.unwrap();
                let said = String::from_utf8_lossy(&out.stderr);
                assert!(out.status.success(), "snapshot {n}: {said}");
            }
        };
        let writes = async {
            let mut last = 0;
            for n in 0..300 {
                last = put(&client, &format!("k{}", n % 200), &n.to_string()).await;
                if n % 60 == 59 {
                    compact(&client, last - 30, n % 120 == 59).await;
                }
            }
            last
        };
        let (_, _, (), last) =
            tokio::join!(defragmenting(&one), defragmenting(&two), snapshots, writes);
        last
    });
    target.kill();
    target.restart().unwrap();
    run(async {
        let client = connect(&target).await;
        assert_eq!(revision(&client).await, last);
        let all = client.get("k", "l").await.unwrap();
        assert_eq!(all.count, 200);
        for kv in all.kvs {
            let n: u32 = std::str::from_utf8(&kv.key[1..]).unwrap().parse().unwrap();
            let value = if n < 100 { n + 200 } else { n };
            assert_eq!(kv.value, value.to_string());
        }
    });
}

/// etcd 20418. A member that resumed after a pause served stale reads, relying on a leadership
/// confirmation from before it. This pauses the process repeatedly under load: a read sent after a
/// write was acknowledged must include that write.
#[test]
#[ignore = "tests/run system"]
fn issue_20418_paused_process_serves_no_stale_reads() {
    let target = start(2, &[]);
    run(async {
        let client = connect(&target).await;
        let readers = [connect(&target).await, connect(&target).await];
        put(&client, "other", "0").await;
        for round in 1..=30 {
            let told = put(&client, "k", &round.to_string()).await;
            target.process().signal(libc::SIGSTOP).unwrap();
            // These requests are in flight while the process is stopped.
            let reads = futures::future::join_all(readers.iter().map(|r| r.get("k", "")));
            let write = client.put_pair("other", round.to_string());
            let wake = async {
                for _ in 0..20 {
                    tokio::task::yield_now().await;
                }
                target.process().signal(libc::SIGCONT).unwrap();
            };
            let both = async { tokio::join!(reads, write, wake) };
            let (reads, write, ()) = tokio::time::timeout(LIMIT, both).await.unwrap();
            for read in reads {
                let read = read.unwrap();
                assert_eq!(read.kvs[0].value, round.to_string());
                assert_eq!(read.kvs[0].mod_revision, told);
                assert!(read.header.unwrap().revision >= told);
            }
            assert_eq!(write.unwrap().header.unwrap().revision, told + 1);
            assert_eq!(revision(&client).await, told + 1);
        }
    });
}
