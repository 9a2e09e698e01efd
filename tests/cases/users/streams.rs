//! Long calls end once their caller may no longer read, and only then. Stoa only: etcd checks a
//! caller at the start.

use engine::request::route::shard_of;
use futures::future::select_all;
use proto::{v3electionpb as election, v3lockpb};
use testkit::client::{Receiver, Sender, Status, Windows, create};

use super::*;

const QUICK: &str = "--bcrypt-cost=4";

type Watch = (Sender<pb::WatchRequest>, Receiver<pb::WatchResponse>);

async fn as_user(target: &Target, name: &str) -> Client {
    with_token(target, log_in(target, name).await.unwrap()).await
}

/// Returns root's client.
async fn secured(target: &Target) -> Client {
    secure(&connect(target).await).await;
    as_user(target, "root").await
}

async fn change(root: &Client, name: &str, request: impl prost::Message) {
    ask::<_, ()>(root, name, request).await.unwrap();
}

/// All requests that only name a user or a role have this encoding.
fn named(name: &str) -> pb::AuthUserGetRequest {
    pb::AuthUserGetRequest { name: name.into() }
}

fn role(user: &str, role: &str) -> pb::AuthUserGrantRoleRequest {
    let (user, role) = (user.into(), role.into());
    pb::AuthUserGrantRoleRequest { user, role }
}

/// Lets ann read and write the keys from `key` to `end`.
async fn permit(root: &Client, key: &str, end: &str) {
    let perm = proto::authpb::Permission {
        perm_type: 2,
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
    };
    let (name, perm) = ("ann".into(), Some(perm));
    let request = pb::AuthRoleGrantPermissionRequest { name, perm };
    change(root, "RoleGrantPermission", request).await;
}

async fn watch(client: &Client, keys: &[&str]) -> Watch {
    let (mut requests, mut responses) = client.watch().await.unwrap();
    for key in keys {
        let request = pb::WatchCreateRequest {
            key: key.to_string().into(),
            prev_kv: true,
            ..Default::default()
        };
        requests.send(&create(request)).unwrap();
        assert!(!responses.next().await.unwrap().unwrap().canceled);
    }
    (requests, responses)
}

/// The value of the next event, or the reason why a watcher was cancelled.
async fn next((_, responses): &mut Watch) -> String {
    let response = responses.next().await.unwrap().unwrap();
    match response.events.first().and_then(|it| it.kv.as_ref()) {
        Some(kv) => String::from_utf8_lossy(&kv.value).into_owned(),
        None => response.cancel_reason,
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_watch_ends_with_its_permission() {
    for way in [
        "RoleRevokePermission",
        "UserRevokeRole",
        "RoleDelete",
        "UserDelete",
        "UserAdd",
        "UserChangePassword",
    ] {
        let target = Target::start(Kind::Stoa(2), &[QUICK]).unwrap();
        run(async {
            let root = secured(&target).await;
            let mut watch = watch(&as_user(&target, "ann").await, &["a"]).await;
            match way {
                // A role and a key, a user and a role, or a user and a password.
                "RoleRevokePermission" | "UserChangePassword" => {
                    change(&root, way, role("ann", "a")).await
                }
                "UserRevokeRole" => change(&root, way, role("ann", "ann")).await,
                // Another person gets the name and the role.
                "UserAdd" => {
                    change(&root, "UserDelete", named("ann")).await;
                    change(&root, way, role("ann", "ann")).await;
                    change(&root, "UserGrantRole", role("ann", "ann")).await;
                }
                _ => change(&root, way, named("ann")).await,
            }
            root.put_pair("a", "secret").await.unwrap();
            let told = next(&mut watch).await;
            assert!(told.starts_with("rpc error"), "{way}: {told}");
        });
    }
}

#[test]
#[ignore = "tests/run system"]
fn a_watch_without_a_login_ends_when_authentication_begins() {
    let target = Target::start(Kind::Stoa(2), &[QUICK]).unwrap();
    run(async {
        let mut watch = watch(&connect(&target).await, &["a"]).await;
        secured(&target)
            .await
            .put_pair("a", "secret")
            .await
            .unwrap();
        let told = next(&mut watch).await;
        assert!(told.ends_with("user name is empty"), "{told}");
    });
}

/// Any change of users or roles outdates a JWT.
#[test]
#[ignore = "tests/run system"]
fn streams_outlive_their_token_and_the_loss_of_other_keys() {
    let dir = tempfile::tempdir().unwrap();
    let key = dir.path().join("key");
    std::fs::write(&key, "secret").unwrap();
    let jwt = format!(
        "--auth-token=jwt,sign-method=HS256,priv-key={}",
        key.display()
    );
    let target = Target::start(Kind::Stoa(2), &[QUICK, &jwt]).unwrap();
    run(async {
        let root = async || as_user(&target, "root").await;
        permit(&secured(&target).await, "k", "m").await;
        fill(&root().await).await;
        let ann = as_user(&target, "ann").await;
        let mut watch = watch(&ann, &["a", "k"]).await;
        let (_slow, list) = begin_list(&target, "ann").await;
        let lock = |lease| v3lockpb::LockRequest {
            name: "lock".into(),
            lease,
        };
        for id in [1, 2] {
            let lease = pb::LeaseGrantRequest { id, ttl: 3600 };
            ann.lease_grant(&lease).await.unwrap();
        }
        let lock = async |lease| {
            ann.unary::<_, ()>("/v3lockpb.Lock/Lock", &lock(lease))
                .await
        };
        lock(1).await.unwrap();
        let (won, ()) = futures::join!(lock(2), async {
            let (admin, deadline) = (root().await, Deadline::start());
            while admin.get("lock/2", "").await.unwrap().kvs.is_empty() {
                deadline.check();
            }
            change(&admin, "RoleRevokePermission", role("ann", "a")).await;
            let lease = pb::LeaseRevokeRequest { id: 1 };
            root().await.lease_revoke(&lease).await.unwrap();
        });
        won.unwrap();
        assert!(ann.get("k", "").await.is_err(), "the token is outdated");
        root().await.put_pair("a", "secret").await.unwrap();
        assert!(next(&mut watch).await.ends_with("permission denied"));
        root().await.put_pair("k", "hers").await.unwrap();
        assert_eq!(next(&mut watch).await, "hers");
        drain(list).await.unwrap();
    });
}

/// Puts far more than a member sends ahead of a client that does not read.
async fn fill(root: &Client) {
    for number in 0..400 {
        let put = root.put_pair(format!("k{number}"), vec![0; 100_000]);
        put.await.unwrap();
    }
}

/// Reads the first response of a call, over a connection with small windows.
async fn begin(
    target: &Target,
    user: &str,
    call: &str,
    request: impl prost::Message,
) -> (Client, Receiver<()>) {
    let token = log_in(target, user).await.unwrap();
    let (stream, connection) = (1 << 16, 1 << 16);
    let client = Client::connect_with(target.addr(), Windows { stream, connection }).await;
    let client = client.unwrap().with_metadata(&[("token", token)]);
    let mut responses = client.server_stream(call, &request).await.unwrap();
    responses.next().await.unwrap().unwrap();
    (client, responses)
}

async fn begin_list(target: &Target, user: &str) -> (Client, Receiver<()>) {
    let request = pb::RangeRequest {
        key: "k".into(),
        range_end: "l".into(),
        ..Default::default()
    };
    begin(target, user, "/etcdserverpb.KV/RangeStream", request).await
}

async fn drain(mut responses: Receiver<()>) -> Result<(), Status> {
    while responses.next().await?.is_some() {}
    Ok(())
}

#[test]
#[ignore = "tests/run system"]
fn a_snapshot_and_a_list_end_with_their_permission() {
    let target = Target::start(Kind::Stoa(2), &[QUICK]).unwrap();
    run(async {
        let root = secured(&target).await;
        fill(&root).await;
        change(&root, "UserGrantRole", role("ann", "root")).await;
        let snapshot = begin(&target, "ann", "/etcdserverpb.Maintenance/Snapshot", ()).await;
        let list = begin_list(&target, "ann").await;
        change(&root, "UserRevokeRole", role("ann", "root")).await;
        for (_client, responses) in [list, snapshot] {
            let refusal = drain(responses).await.unwrap_err();
            assert_eq!(refusal.message, "etcdserver: permission denied");
        }
    });
}

#[test]
#[ignore = "tests/run system"]
fn an_observer_ends_with_its_permission() {
    let target = Target::start(Kind::Stoa(2), &[QUICK]).unwrap();
    run(async {
        let root = secured(&target).await;
        permit(&root, "e/", "e0").await;
        root.put_pair("e/1", "public").await.unwrap();
        let request = election::LeaderRequest { name: "e".into() };
        let (_client, mut leaders) =
            begin(&target, "ann", "/v3electionpb.Election/Observe", request).await;
        change(&root, "RoleDelete", named("ann")).await;
        root.put_pair("e/1", "secret").await.unwrap();
        assert_eq!(leaders.next().await.unwrap(), None);
    });
}

/// The change is in log 0, which the follower's stopped core would apply. The put is in log 1.
#[test]
#[ignore = "tests/run system"]
fn a_follower_shows_no_later_write_before_it_has_the_change() {
    let targets = Target::cluster(&Kind::Stoa(2), 3, &[QUICK, "--cores=2"]).unwrap();
    let mut keys = (0..).map(|number| format!("k{number}"));
    let key = keys.find(|it| shard_of(it.as_bytes(), 2).0 == 1).unwrap();
    run(async {
        let at = Target::leader(&targets).await;
        let follower = &targets[(at + 1) % 3];
        let root = secured(&targets[at]).await;
        permit(&root, &key, "").await;
        // The kernel chooses the core of each connection.
        let (mut watches, token) = (Vec::new(), log_in(follower, "ann").await.unwrap());
        for _ in 0..32 {
            watches.push(watch(&with_token(follower, token).await, &[&key]).await);
        }
        root.put_pair(&*key, "public").await.unwrap();
        for watch in &mut watches {
            assert_eq!(next(watch).await, "public");
        }
        let _stopped = follower.process().stop_thread("stoa-core-0").unwrap();
        change(&root, "UserDelete", named("ann")).await;
        root.put_pair(&*key, "secret").await.unwrap();
        let (first, ..) = select_all(watches.iter_mut().map(|it| Box::pin(it.1.next()))).await;
        let refusal = first.unwrap_err();
        assert!(refusal.message.contains("fallen behind"), "{refusal}");
    });
}
