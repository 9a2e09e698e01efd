//! A lone member whose index is at its limit says so, and can be freed.

use testkit::client::{Client, pair, pb, put_op, range_op, run};

use super::cluster::{At, Cluster};
use super::keys::{Keys, WIDE};
use super::{SMALL_MIB, steps};

#[test]
#[ignore = "tests/run release"]
fn full_index_refuses_puts_until_keys_are_deleted() {
    let mut cluster = Cluster::start(&[SMALL_MIB]);
    let keys = run(steps::fill(&cluster, WIDE));
    assert!(keys > WIDE.count_in(48), "only {keys} keys fit\n{cluster}");
    cluster.restart(0);
    run(async {
        cluster.assert_refused(steps::range(&cluster, WIDE.all()).await, "read it in parts");
        for prev_kv in [true, false] {
            let request = pb::DeleteRangeRequest {
                prev_kv,
                ..WIDE.delete(0..keys - 100)
            };
            let delete = async |it: &Client| it.delete_range(&request).await;
            let result = cluster.call(At::Leader, "a large delete", delete).await;
            // Only a response with all the keys is certain not to fit.
            if prev_kv || result.is_err() {
                cluster.assert_refused(result, "fewer keys at a time");
            }
        }
        let left = steps::count(&cluster, At::Leader, WIDE).await;
        assert!(left == keys || left == 100, "{left} of {keys} are left");
        steps::free(&cluster, WIDE, 0..keys - 100).await;
        assert_eq!(steps::count(&cluster, At::Leader, WIDE).await, 100);
    });
}

#[test]
#[ignore = "tests/run release"]
fn full_member_reports_nospace_until_it_is_freed() {
    let cluster = Cluster::start(&[SMALL_MIB]);
    run(async {
        let keys = steps::fill(&cluster, WIDE).await;
        steps::until_full(&cluster, 0).await;
        steps::until_healthy(&cluster, 0, "?exclude=NOSPACE").await;
        let alarm = pb::AlarmMember {
            member_id: steps::status(&cluster, 0).await.header.unwrap().member_id,
            alarm: pb::AlarmType::Nospace.into(),
        };
        until_alarms(&cluster, &[alarm]).await;
        let request = pb::LeaseGrantRequest { ttl: 9000, id: 0 };
        let grant = async |it: &Client| it.lease_grant(&request).await;
        cluster.assert_refused(
            cluster.call(At::Leader, "a grant", grant).await,
            "memory limit",
        );
        let wait = cluster.wait_for("the early warning");
        while !cluster.members[0]
            .log()
            .contains("the index is near its memory limit")
        {
            wait.pause().await;
        }
        steps::until_metric(&cluster, 0, "stoa_memory_full", |it| it == 1).await;

        steps::free(&cluster, WIDE, 0..keys / 2).await;
        steps::until_healthy(&cluster, 0, "").await;
        until_alarms(&cluster, &[]).await;
        steps::until_metric(&cluster, 0, "stoa_memory_full", |it| it == 0).await;
    });
}

#[test]
#[ignore = "tests/run system"]
fn full_member_lets_kubernetes_compact_and_delete() {
    let cluster = Cluster::start(&[SMALL_MIB]);
    run(async {
        let keys = steps::fill(&cluster, WIDE).await;
        // The first creates the key, and the second changes it.
        for version in 0..2 {
            let request = compaction_claim(version, steps::revision(&cluster).await);
            let claim = async |it: &Client| {
                it.txn(&request).await?;
                it.get(COMPACT_KEY, "").await
            };
            let found = cluster
                .must(At::Leader, "kube-apiserver's transaction", claim)
                .await;
            assert_eq!(found.kvs[0].version, version + 1);
        }
        let request = pb::DeleteRangeRequest {
            key: WIDE.key(0),
            ..Default::default()
        };
        let delete = async |it: &Client| it.delete_range(&request).await;
        cluster
            .must(At::Leader, "the delete of one key", delete)
            .await;
        steps::compact(&cluster).await;
        assert_eq!(steps::count(&cluster, At::Leader, WIDE).await, keys - 1);
    });
}

#[test]
#[ignore = "tests/run system"]
fn raised_limit_ends_refusals_without_a_restart() {
    let cluster = Cluster::start(&[SMALL_MIB]);
    run(async {
        let keys = steps::fill(&cluster, WIDE).await;
        cluster.members[0].cgroup.set_limit(256).unwrap();
        steps::until_writable(&cluster).await;
        steps::until_metric(&cluster, 0, "stoa_memory_limit_bytes", |it| it == 256 << 20).await;
        steps::write(&cluster, WIDE, keys..keys + WIDE.count_in(16)).await;
        steps::until_healthy(&cluster, 0, "").await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn long_keys_in_any_order_still_fit_after_a_restart() {
    let (mut cluster, keys) = (Cluster::start(&[256]), Keys::new(b'k', 1000, 1));
    let write = async |cluster: &Cluster, numbers| {
        for batch in keys.batches(numbers) {
            let request = keys.puts(batch.map(|n| n.pow(3) % 99_999_989));
            let put = async |it: &Client| it.txn(&request).await;
            cluster.must(At::Leader, "puts of long keys", put).await;
        }
    };
    run(write(&cluster, 0..132_000));
    cluster.restart(0);
    run(write(&cluster, 132_000..133_000));
    assert_eq!(run(steps::count(&cluster, At::Leader, keys)), 133_000);
}

async fn until_alarms(cluster: &Cluster, expected: &[pb::AlarmMember]) {
    let what = format!("the alarms {expected:?}");
    let wait = cluster.wait_for(&what);
    loop {
        let list = async |it: &Client| it.alarm(&pb::AlarmRequest::default()).await;
        if cluster.must(At::Leader, &what, list).await.alarms == expected {
            return;
        }
        wait.pause().await;
    }
}

const COMPACT_KEY: &str = "compact_rev_key";

/// The transaction with which kube-apiserver begins a compaction.
fn compaction_claim(version: i64, revision: i64) -> pb::TxnRequest {
    let unchanged = pb::Compare {
        result: pb::compare::CompareResult::Equal.into(),
        target: pb::compare::CompareTarget::Version.into(),
        key: COMPACT_KEY.into(),
        target_union: Some(pb::compare::TargetUnion::Version(version)),
        ..Default::default()
    };
    let get = pb::RangeRequest {
        key: COMPACT_KEY.into(),
        ..Default::default()
    };
    pb::TxnRequest {
        compare: vec![unchanged],
        success: vec![put_op(pair(COMPACT_KEY, revision.to_string()))],
        failure: vec![range_op(get)],
    }
}
