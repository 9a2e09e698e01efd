//! The calls in which a follower and its leader work together, whatever their builds. The leader
//! stays meanwhile, so each must succeed at its first attempt.

use futures::future::join_all;
use testkit::client::{Client, pair, pb};
use testkit::target::Target;
use tests::linear::UNCHECKED;
use tests::users::{log_in, with_token};

use crate::cluster::{ask, connect};

/// Makes each call through `member`, and looks at its effect there and on `other`.
pub async fn through(member: &Target, other: &Target) {
    let (member, other) = (connect(member).await, connect(other).await);
    join_all((0..8).map(|key| read_what_was_put(&member, &other, key))).await;
    use_leases(&member, &other).await;
    join_all((0..4).map(|user| change_user(&member, &other, user))).await;
}

/// A read that shows what the member has applied.
fn local(key: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        serializable: true,
        ..Default::default()
    }
}

async fn read_what_was_put(member: &Client, other: &Client, key: u32) {
    let key = format!("{UNCHECKED}{key}");
    let put = other.put_pair(&*key, "").await.unwrap().header.unwrap();
    let found = member.get(key, "").await.unwrap();
    assert_eq!(found.kvs[0].mod_revision, put.revision);
}

async fn use_leases(member: &Client, other: &Client) {
    let is_listed = async |id| {
        let all = member.lease_leases(&pb::LeaseLeasesRequest {}).await;
        all.unwrap().leases.iter().any(|it| it.id == id)
    };
    let [kept, revoked] = [(8, 800), (9, 900)].map(|(id, ttl)| pb::LeaseGrantRequest { id, ttl });
    for grant in [&kept, &revoked] {
        member.lease_grant(grant).await.unwrap();
        assert!(is_listed(grant.id).await);
        let refused = member.lease_grant(grant).await.unwrap_err();
        assert_eq!(refused.message, "etcdserver: lease already exists");
    }
    let revoke = async |id| {
        member
            .lease_revoke(&pb::LeaseRevokeRequest { id })
            .await
            .unwrap();
        assert!(!is_listed(id).await);
    };
    let key = format!("{UNCHECKED}leased");
    let put = pb::PutRequest {
        lease: revoked.id,
        ..pair(&*key, "")
    };
    other.put(&put).await.unwrap();
    revoke(revoked.id).await;
    assert_eq!(member.range(&local(&key)).await.unwrap().count, 0);
    assert_eq!(other.get(key, "").await.unwrap().count, 0);
    let refused = member.put(&put).await.unwrap_err();
    assert_eq!(refused.message, "etcdserver: requested lease not found");

    // Renewals that arrive together are answered in their order.
    let renewals = [(kept.id, kept.ttl), (kept.id, kept.ttl), (revoked.id, 0)].repeat(10);
    let (mut requests, mut responses) = member.keep_alive().await.unwrap();
    for &(id, _) in &renewals {
        requests.send(&pb::LeaseKeepAliveRequest { id }).unwrap();
    }
    for expected in renewals {
        let renewed = responses.next().await.unwrap().unwrap();
        assert_eq!((renewed.id, renewed.ttl), expected);
    }
    revoke(kept.id).await;
}

async fn change_user(member: &Client, other: &Client, number: u32) {
    let name = || format!("user{number}");
    let add = pb::AuthUserAddRequest {
        name: name(),
        options: Some(proto::authpb::UserAddOptions { no_password: true }),
        ..Default::default()
    };
    let () = ask(member, "Auth/UserAdd", &add).await;
    let () = ask(
        member,
        "Auth/RoleAdd",
        &pb::AuthRoleAddRequest { name: name() },
    )
    .await;
    let grant = pb::AuthUserGrantRoleRequest {
        user: name(),
        role: name(),
    };
    let () = ask(member, "Auth/UserGrantRole", &grant).await;
    let get = pb::AuthUserGetRequest { name: name() };
    let user: pb::AuthUserGetResponse = ask(other, "Auth/UserGet", &get).await;
    assert_eq!(user.roles, [name()]);
    let () = ask(
        member,
        "Auth/UserDelete",
        &pb::AuthUserDeleteRequest { name: name() },
    )
    .await;
    let () = ask(
        member,
        "Auth/RoleDelete",
        &pb::AuthRoleDeleteRequest { role: name() },
    )
    .await;
}

pub async fn as_user(member: &Target, name: &str) -> Client {
    with_token(member, log_in(member, name).await.unwrap()).await
}

/// Takes ann's role and gives it back through each member, which must obey as soon as it answers.
pub async fn change_permissions(members: &[Target]) {
    let name = || "ann".to_owned();
    for member in members {
        let (root, ann) = (as_user(member, "root").await, as_user(member, "ann").await);
        let revoke = pb::AuthUserRevokeRoleRequest {
            name: name(),
            role: name(),
        };
        let () = ask(&root, "Auth/UserRevokeRole", &revoke).await;
        let refused = ann.range(&local("a")).await.unwrap_err();
        assert_eq!(refused.message, "etcdserver: permission denied");
        let grant = pb::AuthUserGrantRoleRequest {
            user: name(),
            role: name(),
        };
        let () = ask(&root, "Auth/UserGrantRole", &grant).await;
        ann.range(&local("a")).await.unwrap();
        ann.put_pair("a", "").await.unwrap();
    }
}
