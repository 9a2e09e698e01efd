//! Known authorization bypasses, tried on etcd and Stoa: calls without the required permissions,
//! and listeners that ignore the CRL.
#![allow(clippy::unwrap_used)]

mod calls;

use std::process::Command;

use proto::authpb::Permission;
use testkit::call::{call, framed};
use testkit::client::{Client, delete_op, pair, pb, put_op, range_op, run, txn, txn_op};
use testkit::process::free_port;
use testkit::target::{Kind, Target};
use tests::authority::TestCa;
use tests::snapshots::{LEVEL, command, text, tools};
use tests::users::{ask, connect, log_in, secure, with_token};

use calls::{every_call, lasting};

fn both() -> [Target; 2] {
    let flags = ["--bcrypt-cost", "4"];
    [Kind::Etcd, Kind::Stoa(2)].map(|kind| Target::start(kind, &flags).unwrap())
}

fn put(key: &str) -> pb::PutRequest {
    pair(key, "v")
}

fn read(key: &str) -> pb::RangeRequest {
    pb::RangeRequest {
        key: key.to_owned().into(),
        ..Default::default()
    }
}

fn delete(key: &str) -> pb::DeleteRangeRequest {
    pb::DeleteRangeRequest {
        key: key.to_owned().into(),
        prev_kv: true,
        ..Default::default()
    }
}

/// CVE-2026-33413: methods that did not require a token.
#[test]
#[ignore = "tests/run compat"]
fn every_rpc_checks_permissions() {
    let servers = both();
    run(async {
        let mut said = Vec::new();
        for target in &servers {
            secure(&connect(target).await).await;
            let tcp = tokio::net::TcpStream::connect(target.addr()).await.unwrap();
            let (client, connection) = h2::client::handshake(tcp).await.unwrap();
            tokio::spawn(async move { drop(connection.await) });
            let mut of_one = Vec::new();
            for user in ["", "ann", "root"] {
                let token = match user {
                    "" => None,
                    user => Some(log_in(target, user).await.unwrap()),
                };
                let caller = match token {
                    None => connect(target).await,
                    Some(token) => with_token(target, token).await,
                };
                let said = lasting(&caller).await.into_iter();
                of_one.extend(said.map(|said| format!("{user:?} {said}")));
                let headers: Vec<_> = token.iter().map(|token| ("token", *token)).collect();
                for (method, request) in every_call() {
                    let path = format!("/{method}");
                    let answer = call(&client, &path, &headers, framed(&request)).await;
                    let answer = answer.unwrap();
                    let (code, text) = answer.status();
                    of_one.push(format!("{user:?} {method}: {code} {text}"));
                }
            }
            said.push(of_one);
        }
        let theirs = said.remove(0);
        let pairs = theirs.iter().zip(&said[0]);
        let different: Vec<_> = pairs.filter(|(theirs, ours)| theirs != ours).collect();
        assert!(different.is_empty(), "{different:#?}");
        // Sanity check: many of the calls were denied.
        let refused = theirs.iter().filter(|line| line.contains(": 7 ")).count();
        assert!(refused > 20, "{theirs:#?}");
    });
}

/// CVE-2026-33343: operations in nested transactions.
#[test]
#[ignore = "tests/run compat"]
fn nested_txns_check_permissions() {
    let servers = both();
    run(async {
        let mut said = Vec::new();
        for target in &servers {
            let open = connect(target).await;
            open.put_pair("b", "1").await.unwrap();
            secure(&open).await;
            let ann = with_token(target, log_in(target, "ann").await.unwrap()).await;
            let mut of_one = Vec::new();
            for forbidden in [
                put_op(put("b")),
                range_op(read("b")),
                delete_op(delete("b")),
            ] {
                for depth in 0..5 {
                    for is_success in [true, false] {
                        let mut inner = forbidden.clone();
                        for _ in 0..depth {
                            inner = txn_op(branch(inner, is_success));
                        }
                        let answer = ann.txn(&branch(inner, is_success)).await;
                        of_one.push(answer.map(drop).map_err(|e| (e.code, e.message)));
                    }
                }
            }
            let root = with_token(target, log_in(target, "root").await.unwrap()).await;
            assert_eq!(root.get("b", "").await.unwrap().kvs[0].version, 1);
            said.push(of_one);
        }
        assert!(said[1].iter().all(Result::is_err), "{:?}", said[1]);
        assert_eq!(said[0], said[1]);
    });
}

fn branch(op: pb::RequestOp, is_success: bool) -> pb::TxnRequest {
    let mut request = txn(Vec::new());
    match is_success {
        true => request.success.push(op),
        false => request.failure.push(op),
    }
    request
}

/// CVE-2026-44283: a write-only user requests `prev_kv`, or attaches a key to another user's lease.
#[test]
#[ignore = "tests/run compat"]
fn put_leaks_nothing_to_write_only_user() {
    let servers = both();
    run(async {
        let mut said = Vec::new();
        for target in &servers {
            let open = connect(target).await;
            let lease = pb::LeaseGrantRequest { id: 7, ttl: 600 };
            let granted = open.unary("/etcdserverpb.Lease/LeaseGrant", &lease).await;
            let _: pb::LeaseGrantResponse = granted.unwrap();
            for key in ["w", "secret"] {
                let tied = pb::PutRequest {
                    lease: 7,
                    ..put(key)
                };
                open.put(&tied).await.unwrap();
            }
            secure(&open).await;
            only_writes(target, "w").await;
            let ann = with_token(target, log_in(target, "ann").await.unwrap()).await;
            let mut of_one = Vec::new();
            for put in [
                put("w"),
                pb::PutRequest {
                    prev_kv: true,
                    ..put("w")
                },
                pb::PutRequest {
                    lease: 7,
                    ..put("w")
                },
                pb::PutRequest {
                    ignore_value: true,
                    value: Default::default(),
                    ..put("w")
                },
            ] {
                let alone = ann.put(&put).await;
                of_one.push(alone.map(drop).map_err(|e| (e.code, e.message)));
                let inside = ann.txn(&txn(vec![put_op(put)])).await;
                of_one.push(inside.map(drop).map_err(|e| (e.code, e.message)));
            }
            let gone = ann.txn(&txn(vec![delete_op(delete("w"))])).await;
            of_one.push(gone.map(drop).map_err(|e| (e.code, e.message)));
            said.push(of_one);
        }
        assert_eq!(said[0], said[1]);
    });
}

/// Grants ann write-only access to `key`.
async fn only_writes(target: &Target, key: &'static str) {
    let root = with_token(target, log_in(target, "root").await.unwrap()).await;
    let grant = pb::AuthRoleGrantPermissionRequest {
        name: "ann".into(),
        perm: Some(Permission {
            perm_type: 1,
            key: key.into(),
            range_end: Default::default(),
        }),
    };
    let granted = ask(&root, "RoleGrantPermission", grant).await;
    let _: pb::AuthRoleGrantPermissionResponse = granted.unwrap();
}

/// etcd PR 22386: the NOSPACE alarm must not give users admin rights.
#[test]
#[ignore = "tests/run compat"]
fn permissions_apply_under_nospace_alarm() {
    let servers = both();
    run(async {
        let mut said = Vec::new();
        for target in &servers {
            secure(&connect(target).await).await;
            let root = with_token(target, log_in(target, "root").await.unwrap()).await;
            let alarm = pb::AlarmRequest {
                action: pb::alarm_request::AlarmAction::Activate as i32,
                member_id: 0,
                alarm: pb::AlarmType::Nospace as i32,
            };
            let raised = root.unary("/etcdserverpb.Maintenance/Alarm", &alarm).await;
            let _: pb::AlarmResponse = raised.unwrap();
            let ann = with_token(target, log_in(target, "ann").await.unwrap()).await;
            said.push([tries(&ann, "ben").await, tries(&root, "ben").await]);
        }
        assert_eq!(said[0], said[1]);
        assert!(said[1][0].iter().all(|code| *code == 7), "{:?}", said[1]);
    });
}

/// Returns the status codes of UserAdd and AuthDisable.
async fn tries(client: &Client, name: &str) -> [i32; 2] {
    let add = pb::AuthUserAddRequest {
        name: name.into(),
        password: name.into(),
        ..Default::default()
    };
    let added = ask::<_, pb::AuthUserAddResponse>(client, "UserAdd", add).await;
    let off = pb::AuthDisableRequest {};
    let off = ask::<_, pb::AuthDisableResponse>(client, "AuthDisable", off).await;
    [
        added.map_or_else(|e| e.code as i32, |_| 0),
        off.map_or_else(|e| e.code as i32, |_| 0),
    ]
}

/// GHSA-3wh4-j44w-pg92: a separate listener that does not check the CRL.
#[test]
#[ignore = "tests/run compat"]
fn crl_applies_to_every_listener() {
    let [etcdctl, ..] = tools(LEVEL);
    let authority = TestCa::new();
    authority.make("server", 1, &["127.0.0.1"]);
    authority.make("client", 2, &[]);
    authority.make("revoked", 3, &[]);
    authority.revoke(&[3]);
    let file = |name: &str| authority.file(name).display().to_string();
    for kind in [Kind::Etcd, Kind::Stoa(2)] {
        let mut target = Target::prepare(kind.clone(), &[]).unwrap();
        let urls = [(); 3].map(|()| format!("https://127.0.0.1:{}", free_port().unwrap()));
        let clients = format!("{},{}", target.endpoint(), urls[0]);
        target.set_extra(&[
            "--listen-client-urls",
            &clients,
            "--advertise-client-urls",
            &clients,
            "--listen-client-http-urls",
            &urls[1],
            "--listen-metrics-urls",
            &urls[2],
            "--cert-file",
            &file("server.pem"),
            "--key-file",
            &file("server.key"),
            "--trusted-ca-file",
            &file("ca.pem"),
            "--client-cert-auth",
            "--client-crl-file",
            &file("crl.der"),
        ]);
        target.restart().unwrap();
        for (name, is_let_in) in [("client", true), ("revoked", false)] {
            let (cert, key) = (file(&format!("{name}.pem")), file(&format!("{name}.key")));
            let shown = ["--cacert", &file("ca.pem"), "--cert", &cert, "--key", &key];
            let mut get = command(
                &etcdctl,
                &["--endpoints", &urls[0], "--command-timeout", "5s"],
            );
            let got = get.args(shown).args(["get", "k"]).output().unwrap();
            assert_eq!(
                got.status.success(),
                is_let_in,
                "{kind:?} {name}: {}",
                text(&got)
            );
            for url in [
                format!("{}/version", urls[1]),
                format!("{}/metrics", urls[2]),
            ] {
                let mut curl = Command::new("curl");
                let out = curl.arg("-sS").args(shown).arg(&url).output().unwrap();
                assert_eq!(out.status.success(), is_let_in, "{kind:?} {url} {name}");
            }
        }
    }
}
