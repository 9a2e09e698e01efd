//! A burst of writes at a follower, of which the leader stages some at once and others in tasks.

use bytes::Bytes;
use futures::future::join_all;
use testkit::client::{Client, pair, pb, put_op, run};
use testkit::target::{Kind, Target};

use super::connect;

/// Puts `key` if it has been put so many times since it was created.
async fn swap(client: &Client, key: &str, version: i64) -> bool {
    let request = pb::TxnRequest {
        compare: vec![pb::Compare {
            key: Bytes::from(key.to_owned()),
            target_union: Some(pb::compare::TargetUnion::Version(version)),
            ..Default::default()
        }],
        success: vec![put_op(pair(key, "swapped"))],
        failure: Vec::new(),
    };
    client.txn(&request).await.unwrap().succeeded
}

#[test]
#[ignore = "tests/run system"]
fn each_write_of_a_mixed_burst_gets_its_own_response() {
    let targets = Target::cluster(&Kind::Stoa(4), 3, &["--cores=1"]).unwrap();
    run(async {
        let leads = Target::leader(&targets).await;
        let client = &connect(&targets[(leads + 1) % 3]).await;
        let story = async |number: usize| {
            let [new, kept, gone] = ["new", "kept", "gone"].map(|it| format!("{it}/{number}"));
            for key in [&kept, &gone] {
                client.put_pair(&**key, &**key).await.unwrap();
            }
            let leased = pb::PutRequest {
                lease: 7,
                ..pair(&*new, "leased")
            };
            let update = pb::PutRequest {
                prev_kv: true,
                ..pair(&*kept, "updated")
            };
            let delete = pb::DeleteRangeRequest {
                key: Bytes::from(gone),
                ..Default::default()
            };
            let (first, unleased, deleted, second, updated) = futures::join!(
                swap(client, &new, 0),
                client.put(&leased),
                client.delete_range(&delete),
                swap(client, &new, 0),
                client.put(&update),
            );
            assert_ne!(first, second, "one of them creates {new}");
            assert!(unleased.unwrap_err().message.ends_with("lease not found"));
            assert_eq!(deleted.unwrap().deleted, 1);
            let updated = updated.unwrap();
            assert_eq!(updated.prev_kv.unwrap().value, kept);
            let read = client.get(kept, "").await.unwrap();
            assert_eq!(read.kvs[0].mod_revision, updated.header.unwrap().revision);
            assert!(swap(client, &new, 1).await, "{new} was put once");
        };
        join_all((0..40).map(story)).await;
    });
}
