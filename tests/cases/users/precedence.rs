//! Which of two errors a write gets, beside etcd.

use testkit::client::{pair, pb, put_op, run, txn};
use testkit::target::{Kind, Target};
use tests::users::{connect, log_in, secure, with_token};

#[test]
#[ignore = "tests/run compat"]
fn alarm_precedes_permission_and_token_precedes_size() {
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let target = Target::start(kind, &["--bcrypt-cost=4", "--max-request-bytes=9000"]).unwrap();
        let refusals = async |token, put: pb::PutRequest| {
            let client = with_token(&target, token).await;
            let alone = client.put(&put).await.unwrap_err();
            let in_txn = client.txn(&txn(vec![put_op(put)])).await.unwrap_err();
            [alone.message, in_txn.message]
        };
        run(async {
            let client = connect(&target).await;
            let no_space = pb::AlarmRequest {
                action: 1,
                member_id: 1,
                alarm: 1,
            };
            client.alarm(&no_space).await.unwrap();
            secure(&client).await;
            let forbidden = refusals(log_in(&target, "ann").await.unwrap(), pair("b", "v")).await;
            assert_eq!(forbidden, ["etcdserver: mvcc: database space exceeded"; 2]);
            let oversized = refusals("wrong", pair("a", vec![0; 10_000])).await;
            assert_eq!(oversized, ["etcdserver: invalid auth token"; 2]);
        });
    }
}
