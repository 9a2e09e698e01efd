//! A member's advertised URLs can be updated at runtime, and the update persists.
#![allow(clippy::unwrap_used)]

use testkit::client::{Client, pb, run};
use testkit::target::{Kind, Target};

async fn peer_urls(client: &Client) -> (u64, Vec<String>) {
    let ask = pb::MemberListRequest::default();
    let path = "/etcdserverpb.Cluster/MemberList";
    let found: pb::MemberListResponse = client.unary(path, &ask).await.unwrap();
    let [member] = &found.members[..] else {
        panic!("{found:?}");
    };
    assert_eq!((member.name.as_str(), member.client_urls.len()), ("m1", 1));
    (member.id, member.peer_urls.clone())
}

fn changes(kind: Kind) {
    let mut target = Target::start(kind, &[]).unwrap();
    let wanted = vec!["http://b:1".to_owned(), "http://a:1".to_owned()];
    run(async {
        let client = Client::connect(target.addr()).await.unwrap();
        let (id, _) = peer_urls(&client).await;
        let ask = pb::MemberUpdateRequest {
            id,
            peer_urls: wanted.clone(),
        };
        let path = "/etcdserverpb.Cluster/MemberUpdate";
        let told: pb::MemberUpdateResponse = client.unary(path, &ask).await.unwrap();
        assert_eq!(told.members[0].peer_urls, wanted);
        assert_eq!(peer_urls(&client).await, (id, wanted.clone()));
        // Writes continue after the update.
        client.put_pair("k", "v").await.unwrap();
    });
    target.restart().unwrap();
    for _ in 0..2 {
        run(async {
            let client = Client::connect(target.addr()).await.unwrap();
            assert_eq!(peer_urls(&client).await.1, wanted);
            assert_eq!(client.get("k", "").await.unwrap().kvs.len(), 1);
        });
        // The second restart recovers from a checkpoint.
        target.stop().unwrap();
        target.restart().unwrap();
    }
}

#[test]
#[ignore = "tests/run release"]
fn peer_url_update_on_etcd() {
    changes(Kind::Etcd);
}

#[test]
#[ignore = "tests/run system"]
fn peer_url_update_on_stoa() {
    changes(Kind::Stoa(1));
    changes(Kind::Stoa(3));
}
