//! Users and roles: `etcdctl` behaves the same on etcd and Stoa, and auth state survives a crash, a
//! snapshot and a switch to another member.
#![allow(clippy::unwrap_used)]

mod audit;
mod credentials;
mod floods;
mod forwarded;
mod keys;
mod precedence;
mod streams;

use std::path::Path;
use std::time::{Duration, Instant};

use testkit::client::{Client, pb, run};
use testkit::limit::Deadline;
use testkit::target::{Kind, Launch, Target};
use tests::authority::{TestCa, TlsServer};
use tests::snapshots::{LEVEL, command, restore_command, said, save_command, text, tools};
use tests::users::{ask, connect, log_in, secure, with_token};

/// One command per line, as `user:password | arguments`.
const STORY: &str = "
| auth status
| auth enable
| user add root:pw
| auth enable
| role get root
| user grant-role root root
| user add ann:a
| user add ann:a
| user add ben --no-password
| role add reader
| role add reader
| role grant-permission reader read a c
| role grant-permission reader readwrite --prefix x/
| role grant-permission reader read k --from-key
| role grant-permission reader write b a
| role get reader
| user grant-role ann reader
| user grant-role ann nobody
| user get ann
| user get ann --detail
| user list
| role list
| put b 1
| put x/1 2
| put y 3
| lease grant 600
| auth enable
| get b
ann:wrong | get b
nobody:a | get b
ben:a | get b
ann:a | get b
ann:a | get b c
ann:a | get a d
ann:a | get y
ann:a | get x --prefix
ann:a | put b 1
ann:a | put x/1 3 --prev-kv
ann:a | del x/1 --prev-kv
ann:a | del a z
ann:a | get a --from-key
ann:a | user list
ann:a | user get ann
ann:a | user get root
ann:a | role get reader
ann:a | role get other
ann:a | role add other
ann:a | compact 2
ann:a | defrag
ann:a | alarm list
ann:a | alarm disarm
ann:a | snapshot save /dev/null
ann:a | endpoint hashkv
ann:a | member remove 1
ann:a | lock x/lock echo held
ann:a | lock door echo held
ann:a | auth disable
root:pw | user delete root
root:pw | role delete root
root:pw | user revoke-role root root
root:pw | role revoke-permission reader k --from-key
root:pw | role revoke-permission reader k --from-key
root:pw | role get reader
root:pw | auth status
ann:a | get y
root:pw | user revoke-role ann reader
root:pw | user revoke-role ann reader
ann:a | get b
root:pw | user grant-role ann root
ann:a | get b
ann:a | user delete ben
root:pw | role delete reader
root:pw | user get ann
root:pw | user delete ann
ann:a | get b
root:pw | get b
root:pw | auth disable
| get b
| auth status
";

/// Returns a command's exit status and output, without nondeterministic parts.
fn answer(etcdctl: &Path, target: &Target, line: &str) -> String {
    let (user, args) = line.split_once('|').unwrap();
    let mut asked = command(etcdctl, &["--endpoints", &target.endpoint()]);
    if !user.trim().is_empty() {
        asked.args(["--user", user.trim()]);
    }
    asked.args(args.split_whitespace());
    let out = asked.output().unwrap();
    let said = text(&out).replace(&target.endpoint(), "HERE");
    // The client's own log has times and addresses.
    let said = said.lines().filter(|line| !line.starts_with('{'));
    // Lock keys contain lease ids.
    let said = said.map(
        |line| match line.starts_with("lease ") || line.contains("/lock/") {
            true => line.split([' ', '/']).next().unwrap(),
            false => line,
        },
    );
    format!(
        "{line}: {}\n{}\n",
        out.status,
        said.collect::<Vec<_>>().join("\n")
    )
}

#[test]
#[ignore = "tests/run compat"]
fn auth_commands_match_etcd() {
    let [etcdctl, ..] = tools(LEVEL);
    let cheap = ["--bcrypt-cost", "4"];
    let servers = [Kind::Etcd, Kind::Stoa(2)].map(|kind| Target::start(kind, &cheap).unwrap());
    let [theirs, ours] = servers;
    for line in STORY.lines().filter(|line| !line.is_empty()) {
        let wanted = answer(&etcdctl, &theirs, line);
        assert_eq!(answer(&etcdctl, &ours, line), wanted);
    }
}

/// Checks that every member enforces the same permissions.
async fn check(targets: &[Target]) {
    for target in targets {
        let token = log_in(target, "ann").await.unwrap();
        // A token is valid even on members that have not seen it yet.
        for other in targets {
            let ann = with_token(other, token).await;
            ann.put_pair("a", "1").await.unwrap();
            assert_eq!(ann.put_pair("b", "1").await.unwrap_err().code, 7);
            assert_eq!(ann.get("a", "").await.unwrap().kvs.len(), 1);
            let refused = connect(other).await.get("a", "").await.unwrap_err();
            assert_eq!(refused.message, "etcdserver: user name is empty");
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn auth_state_is_replicated_and_survives_crashes() {
    let cheap = ["--bcrypt-cost", "4"];
    let mut targets = Target::cluster(&Kind::Stoa(4), 3, &cheap).unwrap();
    run(async {
        secure(&connect(&targets[0]).await).await;
        check(&targets).await;
    });
    for target in &mut targets {
        target.kill();
    }
    Target::restart_all(&mut targets).unwrap();
    run(check(&targets));
    // A member that lost its data copies the auth state too.
    targets[2].kill();
    std::fs::remove_dir_all(targets[2].data_dir()).unwrap();
    targets[2].set_extra(&["--bcrypt-cost", "4", "--initial-cluster-state", "existing"]);
    targets[2].restart().unwrap();
    run(check(&targets));
}

/// Once a member has acknowledged a permission change, its local reads enforce it.
#[test]
#[ignore = "tests/run system"]
fn permission_change_applies_locally_once_acknowledged() {
    let cheap = ["--bcrypt-cost", "4"];
    // Add latency, so that the leader's response arrives before the replicated change.
    let launch = Launch {
        peer_delay: Some(Duration::from_millis(10)),
        ..Default::default()
    };
    let targets = Target::cluster_as(&Kind::Stoa(4), 3, &cheap, &launch).unwrap();
    run(async {
        secure(&connect(&targets[0]).await).await;
        for target in &targets {
            let root = with_token(target, log_in(target, "root").await.unwrap()).await;
            let ann = with_token(target, log_in(target, "ann").await.unwrap()).await;
            for number in 0..10 {
                let key = format!("{number} at {}", target.endpoint());
                let revoke = pb::AuthRoleRevokePermissionRequest {
                    role: "ann".into(),
                    key: key.clone().into(),
                    range_end: Default::default(),
                };
                let grant = pb::AuthRoleGrantPermissionRequest {
                    name: "ann".into(),
                    perm: Some(proto::authpb::Permission {
                        perm_type: 0,
                        key: key.clone().into(),
                        range_end: Default::default(),
                    }),
                };
                let granted = ask(&root, "RoleGrantPermission", grant).await;
                let _: pb::AuthRoleGrantPermissionResponse = granted.unwrap();
                let read = pb::RangeRequest {
                    key: key.into(),
                    serializable: true,
                    ..Default::default()
                };
                ann.range(&read).await.unwrap();
                let revoked = ask(&root, "RoleRevokePermission", revoke).await;
                let _: pb::AuthRoleRevokePermissionResponse = revoked.unwrap();
                assert_eq!(ann.range(&read).await.unwrap_err().code, 7);
            }
        }
    });
}

/// Returns a client that has used a new token on one member for longer than its idle TTL, or `None`
/// if a pause may have let the token expire.
async fn used_for_long(target: &Target, ttl: Duration) -> Option<Client> {
    let ann = with_token(target, log_in(target, "ann").await.unwrap()).await;
    let begun = Instant::now();
    let mut last = begun;
    while begun.elapsed() < 2 * ttl {
        let told = ann.get("a", "").await;
        if last.elapsed() > ttl / 2 {
            return None;
        }
        told.unwrap();
        last = Instant::now();
    }
    Some(ann)
}

/// Reads are served locally and writes by the leader. A token kept alive by reads must stay valid
/// for writes.
#[test]
#[ignore = "tests/run compat"]
fn token_renewed_on_follower_is_valid_on_leader() {
    let flags = ["--bcrypt-cost", "4", "--auth-token-ttl", "2"];
    for kind in [Kind::Etcd, Kind::StoaByDefault] {
        let targets = Target::cluster(&kind, 3, &flags).unwrap();
        run(async {
            // Find the leader first: with auth enabled, Status needs a login.
            let follows = (Target::leader(&targets).await + 1) % 3;
            secure(&connect(&targets[0]).await).await;
            let deadline = Deadline::start();
            let ann = loop {
                deadline.check();
                let ttl = Duration::from_secs(2);
                if let Some(ann) = used_for_long(&targets[follows], ttl).await {
                    break ann;
                }
            };
            ann.put_pair("a", "1").await.unwrap();
        });
    }
}

/// Changing a password or deleting a user invalidates its tokens immediately.
#[test]
#[ignore = "tests/run system"]
fn password_change_and_user_delete_revoke_tokens() {
    let target = Target::start(Kind::Stoa(2), &["--bcrypt-cost", "4"]).unwrap();
    run(async {
        secure(&connect(&target).await).await;
        let root = with_token(&target, log_in(&target, "root").await.unwrap()).await;
        let refused = async |client: &Client| client.get("a", "").await.unwrap_err().message;
        let change = pb::AuthUserChangePasswordRequest {
            name: "ann".into(),
            password: "ann".into(),
            ..Default::default()
        };
        let ann = with_token(&target, log_in(&target, "ann").await.unwrap()).await;
        ann.get("a", "").await.unwrap();
        let changed = ask(&root, "UserChangePassword", change).await;
        let _: pb::AuthUserChangePasswordResponse = changed.unwrap();
        assert_eq!(refused(&ann).await, "etcdserver: invalid auth token");
        let ann = with_token(&target, log_in(&target, "ann").await.unwrap()).await;
        ann.get("a", "").await.unwrap();
        let delete = pb::AuthUserDeleteRequest { name: "ann".into() };
        let deleted = ask(&root, "UserDelete", delete).await;
        let _: pb::AuthUserDeleteResponse = deleted.unwrap();
        assert_eq!(refused(&ann).await, "etcdserver: invalid auth token");
        assert_eq!(log_in(&target, "ann").await.unwrap_err().code, 3);
    });
}

/// Permissions survive snapshots in both directions between etcd and Stoa.
#[test]
#[ignore = "tests/run compat"]
fn snapshots_include_users_and_roles() {
    let [etcdctl, etcdutl, ..] = tools(LEVEL);
    let cheap = ["--bcrypt-cost", "4"];
    let stoa = testkit::node::stoa().unwrap();
    let story = [
        "root:root | user list",
        "root:root | role get ann",
        "root:root | auth status",
        "ann:ann | put a 1",
        "ann:ann | put b 1",
        "| get a",
    ];
    let shards = |count: &'static str| vec!["--shards", count];
    for (from, to, tool, more) in [
        (Kind::Etcd, Kind::Stoa(2), &stoa, shards("2")),
        (Kind::Stoa(2), Kind::Etcd, &etcdutl, Vec::new()),
        (Kind::Stoa(2), Kind::Stoa(1), &stoa, shards("1")),
    ] {
        let first = Target::start(from, &cheap).unwrap();
        run(async { secure(&connect(&first).await).await });
        let file = first.home().join("saved.db");
        let mut save = save_command(&first, &etcdctl, &file);
        said({
            save.env("ETCDCTL_USER", "root:root");
            save
        })
        .unwrap();
        let mut second = Target::prepare(to, &cheap).unwrap();
        said(restore_command(&second, tool, &file, &more)).unwrap();
        second.restart().unwrap();
        for line in story {
            let wanted = answer(&etcdctl, &first, line);
            assert_eq!(answer(&etcdctl, &second, line), wanted);
        }
    }
}

/// With `--client-cert-auth` a certificate's common name is the user, except in the JSON gateway.
#[test]
#[ignore = "tests/run compat"]
fn certificate_common_name_is_the_user() {
    let [etcdctl, ..] = tools(LEVEL);
    let authority = TestCa::new();
    authority.make("server", 1, &["localhost", "127.0.0.1"]);
    authority.make("ann", 2, &[]);
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let flags = "--bcrypt-cost 4 --cert-file DIR/server.pem --key-file DIR/server.key \
                     --trusted-ca-file DIR/ca.pem --client-cert-auth";
        let TlsServer { target, url } = TlsServer::start(&kind, &authority, flags);
        run(async { secure(&connect(&target).await).await });
        let ctl = |args: &[&str]| {
            let mut asked = command(&etcdctl, &["--endpoints", &url]);
            asked.arg("--cacert").arg(authority.file("ca.pem"));
            asked.arg("--cert").arg(authority.file("ann.pem"));
            asked.arg("--key").arg(authority.file("ann.key"));
            text(&asked.args(args).output().unwrap())
        };
        let puts = |args: &[&str]| ctl(args).starts_with("OK\n");
        assert!(puts(&["put", "a", "1"]));
        let denied = ctl(&["put", "b", "1"]);
        assert!(denied.contains("etcdserver: permission denied"), "{denied}");
        // A token takes precedence over the certificate.
        assert!(puts(&["--user", "root:root", "put", "b", "1"]));
        let mut curl = std::process::Command::new("curl");
        curl.args([
            "--silent",
            "--http1.1",
            "--write-out",
            " %{http_code}",
            "--cacert",
        ]);
        curl.arg(authority.file("ca.pem")).arg("--cert");
        curl.arg(authority.file("ann.pem")).arg("--key");
        curl.arg(authority.file("ann.key"));
        curl.args(["--data", r#"{"key":"YQ=="}"#, &format!("{url}/v3/kv/range")]);
        let answered = text(&curl.output().unwrap());
        assert!(answered.ends_with(" 400"), "{answered}");
        assert!(answered.starts_with("CommonName of client"), "{answered}");
    }
}

/// A JWT is valid on every server that has the key, until users or roles change.
#[test]
#[ignore = "tests/run compat"]
fn jwts_interoperate_with_etcd() {
    exchange_tokens("HS256", b"a secret of the cluster");
    let mut openssl = std::process::Command::new("openssl");
    openssl.args(["ecparam", "-name", "secp521r1", "-genkey", "-noout"]);
    exchange_tokens("ES512", &openssl.output().unwrap().stdout);
}

fn exchange_tokens(method: &str, private_key: &[u8]) {
    let [etcdctl, ..] = tools(LEVEL);
    let authority = TestCa::new();
    let key = authority.dir().join("secret");
    std::fs::write(&key, private_key).unwrap();
    let jwt = format!(
        "jwt,sign-method={method},priv-key={},ttl=10m",
        key.display()
    );
    let flags = ["--bcrypt-cost", "4", "--auth-token", &jwt];
    let servers = [Kind::Etcd, Kind::Stoa(2)].map(|kind| Target::start(kind, &flags).unwrap());
    let [theirs, ours] = servers;
    run(async {
        secure(&connect(&theirs).await).await;
        secure(&connect(&ours).await).await;
        for from in [&theirs, &ours] {
            let token = log_in(from, "ann").await.unwrap();
            for to in [&theirs, &ours] {
                let ann = with_token(to, token).await;
                ann.put_pair("a", "1").await.unwrap();
                assert_eq!(ann.put_pair("b", "1").await.unwrap_err().code, 7);
            }
        }
        for target in [&theirs, &ours] {
            let ann = with_token(target, log_in(target, "ann").await.unwrap()).await;
            let root = with_token(target, log_in(target, "root").await.unwrap()).await;
            let role = pb::AuthRoleAddRequest { name: "new".into() };
            let _: pb::AuthRoleAddResponse = ask(&root, "RoleAdd", role).await.unwrap();
            let old = "etcdserver: revision of auth store is old";
            assert_eq!(ann.get("a", "").await.unwrap_err().message, old);
            assert_eq!(ann.put_pair("a", "1").await.unwrap_err().message, old);
        }
    });
    // The client fetches a new token automatically.
    let line = "ann:ann | get a";
    assert_eq!(
        answer(&etcdctl, &ours, line),
        answer(&etcdctl, &theirs, line)
    );
}

/// Permissions are checked per watcher; a denial does not affect others on the stream.
#[test]
#[ignore = "tests/run compat"]
fn permissions_are_checked_per_watcher() {
    let cheap = ["--bcrypt-cost", "4"];
    let mut told = Vec::new();
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let target = Target::start(kind, &cheap).unwrap();
        told.push(run(async {
            secure(&connect(&target).await).await;
            let ann = with_token(&target, log_in(&target, "ann").await.unwrap()).await;
            let mut said = Vec::new();
            for client in [connect(&target).await, ann] {
                let (mut requests, mut responses) = client.watch().await.unwrap();
                for (key, range_end) in [("a", ""), ("b", ""), ("a", "\0"), ("a", "b"), ("", "\0")]
                {
                    let create = pb::WatchCreateRequest {
                        key: key.into(),
                        range_end: range_end.into(),
                        ..Default::default()
                    };
                    requests.send(&testkit::client::create(create)).unwrap();
                    let mut response = responses.next().await.unwrap().unwrap();
                    response.header = None;
                    said.push(response);
                }
            }
            said
        }));
    }
    assert_eq!(told[0], told[1]);
}

#[test]
#[ignore = "tests/run system"]
fn a_watch_is_denied_without_a_quorum_and_its_stream_goes_on() {
    let mut targets = Target::cluster(&Kind::Stoa(1), 2, &["--bcrypt-cost", "4"]).unwrap();
    run(async {
        secure(&connect(&targets[0]).await).await;
        let ann = with_token(&targets[0], log_in(&targets[0], "ann").await.unwrap()).await;
        ann.put_pair("a", "1").await.unwrap();
        ann.range(&pb::RangeRequest {
            key: "a".into(),
            ..Default::default()
        })
        .await
        .unwrap();
        targets[1].kill();
        let (mut requests, mut responses) = ann.watch().await.unwrap();
        for (key, is_denied) in [("b", true), ("a", false)] {
            let create = pb::WatchCreateRequest {
                key: key.into(),
                start_revision: 1,
                ..Default::default()
            };
            requests.send(&testkit::client::create(create)).unwrap();
            let response = responses.next().await.unwrap().unwrap();
            assert_eq!(response.cancel_reason.contains("denied"), is_denied);
        }
        assert_eq!(responses.next().await.unwrap().unwrap().events.len(), 1);
    });
}
