//! The quota and its alarm, auto-compaction, request size limits and lease expiry. Also run against
//! etcd, to validate the assertions.
#![allow(clippy::unwrap_used)]

use std::time::{Duration, Instant};

use bytes::Bytes;
use testkit::client::{Client, Status, create, pair, pb, put_op, run, txn};
use testkit::target::{Kind, Target};

const LIMIT: Duration = testkit::limit::WAIT_TIMEOUT;

fn refusal<T: std::fmt::Debug>(result: Result<T, Status>) -> (u32, String) {
    let status = result.expect_err("refused");
    (status.code, status.message)
}

/// Exhausts the quota, then recovers as etcd's maintenance guide describes.
fn quota(kind: Kind) {
    let target = Target::start(kind, &["--quota-backend-bytes", "16000000"]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let value = vec![b'x'; 900_000];
        let mut refused = None;
        for n in 0..400 {
            if let Err(status) = client.put_pair(format!("k/{n}"), value.clone()).await {
                refused = Some(status);
                break;
            }
        }
        let space = (8, "etcdserver: mvcc: database space exceeded".to_owned());
        assert_eq!(refusal::<()>(Err(refused.expect("a quota"))), space);
        // The alarm is raised after the first refusal.
        let ask = |action: i32, alarm: i32| pb::AlarmRequest {
            action,
            alarm,
            member_id: 0,
        };
        let up = client.alarm(&ask(0, 0)).await.unwrap().alarms;
        assert_eq!(up.len(), 1);
        assert_eq!(up[0].alarm, 1);
        let status = client.status(&pb::StatusRequest {}).await.unwrap();
        assert!(
            status.errors[0].contains("alarm:NOSPACE"),
            "{:?}",
            status.errors
        );
        // Small puts, transactions that might put, and leases are refused too; deletes are not.
        assert_eq!(refusal(client.put_pair("a", "1").await), space);
        let compare = pb::Compare {
            key: Bytes::from_static(b"none"),
            target_union: Some(pb::compare::TargetUnion::Version(1)),
            ..Default::default()
        };
        let maybe = pb::TxnRequest {
            compare: vec![compare],
            success: vec![put_op(pair("a", "1"))],
            ..Default::default()
        };
        assert_eq!(refusal(client.txn(&maybe).await), space);
        let lease = pb::LeaseGrantRequest { ttl: 60, id: 7 };
        assert_eq!(refusal(client.lease_grant(&lease).await), space);
        let all = pb::DeleteRangeRequest {
            key: Bytes::from_static(b"k/"),
            range_end: Bytes::from_static(b"k0"),
            ..Default::default()
        };
        let deleted = client.delete_range(&all).await.unwrap();
        let revision = deleted.header.unwrap().revision;
        client.compact_at(revision, true).await.unwrap();
        client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        let after = client.status(&pb::StatusRequest {}).await.unwrap();
        assert!(
            after.db_size < status.db_size / 2,
            "{} of {}",
            after.db_size,
            status.db_size
        );
        // Freeing space does not clear the alarm.
        assert_eq!(refusal(client.put_pair("a", "1").await), space);
        // Nor does a request that names another member.
        client.alarm(&ask(2, 1)).await.unwrap();
        assert_eq!(refusal(client.put_pair("a", "1").await), space);
        let disarm = pb::AlarmRequest {
            member_id: up[0].member_id,
            ..ask(2, 1)
        };
        client.alarm(&disarm).await.unwrap();
        client.put_pair("a", "1").await.unwrap();
        assert_eq!(client.alarm(&ask(0, 0)).await.unwrap().alarms, []);
    });
}

/// Revisions older than the retention are compacted; newer ones remain.
fn auto_compaction(kind: Kind) {
    let args = [
        "--auto-compaction-mode",
        "periodic",
        "--auto-compaction-retention",
        "1s",
    ];
    let target = Target::start(kind, &args).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let begun = Instant::now();
        let mut newest = 0;
        loop {
            let put = client.put_pair("k", "v").await.unwrap();
            newest = put.header.unwrap().revision.max(newest);
            let old = pb::RangeRequest {
                key: Bytes::from_static(b"k"),
                revision: 2,
                ..Default::default()
            };
            match client.range(&old).await {
                Ok(_) => assert!(begun.elapsed() < LIMIT, "never compacted"),
                Err(status) => {
                    let text = "etcdserver: mvcc: required revision has been compacted";
                    assert_eq!(status.message, text);
                    break;
                }
            }
        }
        assert!(
            begun.elapsed() >= Duration::from_secs(1),
            "within the retention"
        );
        let now = pb::RangeRequest {
            key: Bytes::from_static(b"k"),
            revision: newest,
            ..Default::default()
        };
        assert_eq!(client.range(&now).await.unwrap().count, 1);
    });
}

/// `--max-txn-ops` and `--max-request-bytes`.
fn bounds(kind: Kind) {
    let args = ["--max-txn-ops", "4", "--max-request-bytes", "100000"];
    let target = Target::start(kind, &args).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let txn = |count: usize, value: &[u8]| {
            txn((0..count)
                .map(|n| put_op(pair(format!("k{n}"), value)))
                .collect())
        };
        client.txn(&txn(4, b"v")).await.unwrap();
        let many = (
            3,
            "etcdserver: too many operations in txn request".to_owned(),
        );
        assert_eq!(refusal(client.txn(&txn(5, b"v")).await), many);
        let large = (3, "etcdserver: request is too large".to_owned());
        client.put_pair("k", vec![0; 99_900]).await.unwrap();
        assert_eq!(refusal(client.put_pair("k", vec![0; 100_001]).await), large);
        assert_eq!(refusal(client.txn(&txn(4, &[0; 30_000])).await), large);
        // Validation comes before the size check.
        assert_eq!(refusal(client.txn(&txn(5, &[0; 30_000])).await), many);
        let empty = (3, "etcdserver: key is not provided".to_owned());
        assert_eq!(refusal(client.put_pair("", vec![0; 100_001]).await), empty);
    });
}

/// An expiring lease deletes all its keys in one revision, across all shards.
fn expiry(kind: Kind) {
    let target = Target::start(kind, &[]).unwrap();
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let lease = pb::LeaseGrantRequest { ttl: 2, id: 9 };
        client.lease_grant(&lease).await.unwrap();
        for n in 0..20 {
            let put = pb::PutRequest {
                key: format!("k{n:02}").into(),
                lease: 9,
                ..Default::default()
            };
            client.put(&put).await.unwrap();
        }
        let (mut requests, mut responses) = client.watch().await.unwrap();
        let all = pb::WatchCreateRequest {
            key: Bytes::from_static(b"k"),
            range_end: Bytes::from_static(b"l"),
            ..Default::default()
        };
        requests.send(&create(all)).unwrap();
        let mut gone = Vec::new();
        while gone.is_empty() {
            let response = responses.next_within(LIMIT).await.unwrap();
            gone = response.expect("the lease ends").events;
        }
        let keys: Vec<String> = gone
            .iter()
            .map(|e| String::from_utf8(e.kv.as_ref().unwrap().key.to_vec()).unwrap())
            .collect();
        let wanted: Vec<String> = (0..20).map(|n| format!("k{n:02}")).collect();
        assert_eq!(keys, wanted);
        let revisions: std::collections::BTreeSet<i64> = gone
            .iter()
            .map(|e| e.kv.as_ref().unwrap().mod_revision)
            .collect();
        assert_eq!(revisions.len(), 1, "one revision: {revisions:?}");
        assert_eq!(client.get("k", "l").await.unwrap().count, 0);
    });
}

macro_rules! cases {
    ($($name:ident),* $(,)?) => {
        mod etcd {$(
            #[test]
            #[ignore = "tests/run release"]
            fn $name() { super::$name(super::Kind::Etcd); }
        )*}
        mod stoa {$(
            #[test]
            #[ignore = "tests/run system"]
            fn $name() { super::$name(super::Kind::Stoa(3)); }
        )*}
    };
}

cases!(quota, auto_compaction, bounds, expiry);
