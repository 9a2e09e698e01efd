//! The history that is saved and restored.

use testkit::client::{Client, pb, put_op, txn};

/// Writes the common history: values of many sizes, deletes, recreated keys, leases, multi-key
/// transactions and a compaction.
pub async fn write(client: &Client) {
    // Avoid negative ids: etcd itself loses such leases on restart.
    for (id, ttl) in [(77, 5000), (78, 9000)] {
        client
            .lease_grant(&pb::LeaseGrantRequest { id, ttl })
            .await
            .unwrap();
    }
    for n in 0..300u32 {
        put(client, n % 90, n, if n % 5 == 0 { 77 } else { 0 }).await;
        if n % 7 == 0 {
            delete(client, &format!("k{:03}", (n + 3) % 90)).await;
        }
        if n == 200 {
            compact(client, 150).await;
        }
    }
    let ops = (0..20).map(|n| {
        put_op(pb::PutRequest {
            key: format!("txn{n}").into(),
            value: "many at once".into(),
            lease: 78,
            ..Default::default()
        })
    });
    let txn = txn(ops.collect());
    client.txn(&txn).await.unwrap();
    for (key, len) in [("page", 4096), ("large", 300_000), ("empty", 0)] {
        let value = vec![b'v'; len];
        client.put_pair(key.to_owned(), value).await.unwrap();
    }
    delete(client, "k007").await;
}

async fn put(client: &Client, key: u32, n: u32, lease: i64) {
    let put = pb::PutRequest {
        key: format!("k{key:03}").into(),
        value: "v".repeat(n as usize * 7 % 900).into(),
        lease,
        ..Default::default()
    };
    client.put(&put).await.unwrap();
}

async fn delete(client: &Client, key: &str) {
    let delete = pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    };
    client.delete_range(&delete).await.unwrap();
}

pub async fn compact(client: &Client, revision: i64) {
    client.compact_at(revision, true).await.unwrap();
}
