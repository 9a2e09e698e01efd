//! Many renewals on one stream, and refusals that depend on a lease.
#![allow(clippy::unwrap_used)]

use testkit::client::{Client, Status, pair, pb, run};
use testkit::target::{Kind, Target};
use tests::users::{log_in, secure, with_token};

use super::{answered, connect};

async fn put_leased(client: &Client, key: &str, lease: i64) -> Result<pb::PutResponse, Status> {
    let put = pb::PutRequest {
        lease,
        ..pair(key, "v")
    };
    client.put(&put).await
}

async fn lease_key(client: &Client, key: &str, ttl: i64) -> i64 {
    let grant = pb::LeaseGrantRequest { id: 0, ttl };
    let id = answered(async || client.lease_grant(&grant).await).await.id;
    answered(async || put_leased(client, key, id).await).await;
    id
}

#[test]
#[ignore = "tests/run system"]
fn renewals_are_answered_in_order_up_to_a_forbidden_one() {
    let targets = Target::cluster(&Kind::Stoa(3), 3, &["--bcrypt-cost=4"]).unwrap();
    run(async {
        let root = connect(&targets[0]).await;
        let own = lease_key(&root, "a", 5000).await;
        let forbidden = lease_key(&root, "b", 6000).await;
        secure(&root).await;
        let expected = (0..3000).map(|n| if n % 3 == 1 { (own, 5000) } else { (n, 0) });
        for target in &targets {
            let ann = with_token(target, log_in(target, "ann").await.unwrap()).await;
            let (mut requests, mut responses) = ann.keep_alive().await.unwrap();
            for id in expected.clone().map(|it| it.0).chain([forbidden, own]) {
                requests.send(&pb::LeaseKeepAliveRequest { id }).unwrap();
            }
            for expected in expected.clone() {
                let response = responses.next().await.unwrap().unwrap();
                assert_eq!((response.id, response.ttl), expected);
            }
            let refusal = responses.next().await.unwrap_err();
            assert_eq!(refusal.message, "etcdserver: permission denied");
        }
    });
}

#[test]
#[ignore = "tests/run system"]
fn sole_member_shows_no_key_of_a_lease_that_it_has_not_found() {
    let targets = Target::cluster(&Kind::Stoa(4), 1, &[]).unwrap();
    run(async {
        let client = connect(&targets[0]).await;
        for _ in 0..200 {
            let id = lease_key(&client, "k", 5000).await;
            let refused = async {
                // The revoke has then begun, and is probably not durable yet.
                client.range(&get("k")).await.unwrap();
                while put_leased(&client, "other", id).await.is_ok() {}
                assert_eq!(client.range(&get("k")).await.unwrap().count, 0);
            };
            let revoke = pb::LeaseRevokeRequest { id };
            tokio::join!(client.lease_revoke(&revoke), refused)
                .0
                .unwrap();
        }
    });
}

fn get(key: &'static str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.into(),
        ..Default::default()
    }
}
