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
fn writes_of_one_connection_begin_in_their_order_whichever_way_they_take() {
    let targets = Target::cluster(&Kind::Stoa(1), 3, &[]).unwrap();
    run(async {
        let leads = Target::leader(&targets).await;
        let client = &connect(&targets[(leads + 1) % 3]).await;
        client.put_pair("linked", "").await.unwrap();
        let story = async |key: String| {
            let leased = pb::PutRequest {
                lease: 7,
                ..pair(&*key, "leased")
            };
            let delete = pb::DeleteRangeRequest {
                key: Bytes::from(key.clone()),
                ..Default::default()
            };
            let (created, stale, unleased, deleted, again, put, updated) = futures::join!(
                swap(client, &key, 0),
                swap(client, &key, 0),
                client.put(&leased),
                client.delete_range(&delete),
                swap(client, &key, 0),
                client.put_pair(&*key, "put"),
                swap(client, &key, 2),
            );
            assert_eq!([created, stale, again, updated], [true, false, true, true]);
            assert!(unleased.unwrap_err().message.ends_with("lease not found"));
            let (deleted, put) = (deleted.unwrap(), put.unwrap());
            assert_eq!(deleted.deleted, 1);
            assert!(deleted.header.unwrap().revision < put.header.unwrap().revision);
        };
        join_all((0..8).map(|number| story(format!("key/{number}")))).await;
    });
}
