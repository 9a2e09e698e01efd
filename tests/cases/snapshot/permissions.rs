//! Permissions that only old versions of etcd store grant the same after an import, a restore and
//! an export.

use testkit::client::{pb, run};
use testkit::node;
use testkit::peer;
use testkit::target::{Kind, Target};
use tests::snapshots::{LEVEL, said, save_command, tools};
use tests::users::{ask, connect, log_in, secure, with_token};

use super::take_over::heir;
use super::{restored, start};

/// Start keys and range ends that etcd 3.4.23 accepts and later versions reject.
const INVALID: [(&str, &str); 5] = [("", "\0"), ("", "m"), ("", ""), ("y", "c"), ("k", "k")];

/// The reads that ann may make, the keys that she may write, and her role's permissions.
fn rights(target: &Target) -> (Vec<String>, Vec<proto::authpb::Permission>) {
    run(async {
        let ann = with_token(target, log_in(target, "ann").await.unwrap()).await;
        let mut allowed = Vec::new();
        for key in ["\0", "a", "b", "c", "k", "y", "z"] {
            for end in ["", "\0", "d"]
                .into_iter()
                .filter(|it| *it != "d" || key < "d")
            {
                if ann.get(key, end).await.is_ok() {
                    allowed.push(format!("get {key} {end}"));
                }
            }
            if ann.put_pair(key, "v").await.is_ok() {
                allowed.push(format!("put {key}"));
            }
        }
        let role = pb::AuthRoleGetRequest { role: "ann".into() };
        let role: pb::AuthRoleGetResponse = ask(&ann, "RoleGet", role).await.unwrap();
        (allowed, role.perm)
    })
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn ineffective_etcd_permissions_stay_ineffective() {
    let [etcdctl, etcdutl, newest] = tools(LEVEL);
    let etcd = peer::require("etcd", "3.4.23");
    let mut old = start(Kind::EtcdAt(etcd.path));
    run(async {
        secure(&connect(&old).await).await;
        let root = with_token(&old, log_in(&old, "root").await.unwrap()).await;
        for (key, range_end) in INVALID {
            let grant = pb::AuthRoleGrantPermissionRequest {
                name: "ann".into(),
                perm: Some(proto::authpb::Permission {
                    perm_type: 2,
                    key: key.into(),
                    range_end: range_end.into(),
                }),
            };
            let granted = ask(&root, "RoleGrantPermission", grant).await;
            let _: pb::AuthRoleGrantPermissionResponse = granted.unwrap();
        }
    });
    let in_etcd = rights(&old);
    assert_eq!(in_etcd.0, ["get a ", "put a"]);
    run(async {
        let root = with_token(&old, log_in(&old, "root").await.unwrap()).await;
        root.put_pair("last", "v").await.unwrap();
    });
    old.stop().unwrap();
    let mut imported = heir(&old, Kind::Stoa(1), &[]);
    imported.restart().unwrap();
    assert_eq!(rights(&imported), in_etcd);

    let database = old.data_dir().join("member/snap/db");
    let more = ["--skip-hash-check", "--shards=1"];
    let mut copy = restored(Kind::Stoa(1), &node::stoa().unwrap(), &database, &more);
    copy.restart().unwrap();
    assert_eq!(rights(&copy), in_etcd);

    let file = imported.home().join("saved.db");
    let mut save = save_command(&imported, &etcdctl, &file);
    save.arg("--user=root:root");
    said(save).unwrap();
    let mut exported = restored(Kind::EtcdAt(newest), &etcdutl, &file, &[]);
    exported.restart().unwrap();
    assert_eq!(rights(&exported), in_etcd);
}
