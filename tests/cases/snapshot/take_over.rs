//! In-place migration: Stoa starts on etcd's own data directory, as after swapping the binary.

use std::fs;
use std::path::Path;
use std::process::Command;

use testkit::client::{Client, pair, pb, put_op, run, txn};
use testkit::peer;
use testkit::target::{Kind, Target};
use testkit::wait;
use tests::snapshots::{LEVEL, restore_command, said, save_command, tools};

use super::sight::{same, sight};
use super::writes::write;
use super::{check_it_lives, start};

/// A stopped server whose data directory is a copy of `of`'s.
pub fn heir(of: &Target, kind: Kind, extra: &[&str]) -> Target {
    let heir = Target::prepare(kind, extra).unwrap();
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(of.data_dir()).arg(heir.data_dir());
    assert!(copy.status().unwrap().success());
    heir
}

#[test]
#[ignore = "tests/run compat"]
fn imports_data_of_every_etcd_version() {
    for etcd in peer::etcds() {
        let mut old = start(Kind::EtcdAt(etcd.path));
        let seen = run(async {
            write(&Client::connect(old.addr()).await.unwrap()).await;
            sight(&old, &[100, 160, 300], &[0]).await
        });
        old.stop().unwrap();
        // After another restart, only etcd's internal entries follow the writes.
        old.restart().unwrap();
        old.stop().unwrap();
        let mut new = heir(&old, Kind::Stoa(2), &[]);
        new.restart().unwrap();
        run(async {
            same(&sight(&new, &[100, 160, 300], &[0]).await, &seen);
            check_it_lives(&new, seen.revision).await;
        });
        // The migration runs only once and keeps etcd's files.
        new.kill();
        new.restart().unwrap();
        run(check_it_lives(&new, seen.revision + 1));
        assert!(new.data_dir().join("member.etcd/snap/db").is_file());
    }
}

/// `restores` is the program that restores each member from a snapshot of an etcd of `kind`.
fn members_that_were_restored_begin_a_cluster(kind: Kind, etcdctl: &Path, restores: &Path) {
    let old = start(kind);
    let seen = run(async {
        write(&Client::connect(old.addr()).await.unwrap()).await;
        sight(&old, &[300], &[]).await
    });
    let file = old.home().join("saved.db");
    said(save_command(&old, etcdctl, &file)).unwrap();
    let token = ["--initial-cluster-token", "restored"];
    for count in [1, 3] {
        let mut new = Target::prepare_cluster(&Kind::Stoa(2), count).unwrap();
        for target in &new {
            said(restore_command(target, restores, &file, &token)).unwrap();
        }
        // The last member starts after the others have formed the cluster.
        let (first, late) = new.split_at_mut(count.div_ceil(2));
        Target::restart_all(first).unwrap();
        late.iter_mut().for_each(|target| target.restart().unwrap());
        run(async {
            for target in &new {
                same(&sight(target, &[300], &[]).await, &seen);
            }
            check_it_lives(&new[0], seen.revision).await;
        });
    }
}

#[test]
#[ignore = "tests/run compat"]
fn etcdutl_restored_members_form_cluster() {
    let [etcdctl, etcdutl, etcd] = tools(LEVEL);
    members_that_were_restored_begin_a_cluster(Kind::EtcdAt(etcd), &etcdctl, &etcdutl);
}

/// Operators move the old data away before a restore, and `etcdutl` requires an empty directory.
#[test]
#[ignore = "tests/run compat"]
fn restore_works_after_old_data_is_moved() {
    let [etcdctl, etcdutl, _] = tools(LEVEL);
    let mut server = start(Kind::Stoa(2));
    let file = server.home().join("saved.db");
    run(async {
        let client = Client::connect(server.addr()).await.unwrap();
        client.put_pair("k", "saved").await.unwrap();
        said(save_command(&server, &etcdctl, &file)).unwrap();
        client.put_pair("k", "later").await.unwrap();
    });
    server.kill();
    let old = server.home().join("old");
    fs::rename(server.data_dir().join("member"), &old).unwrap();
    said(restore_command(&server, &etcdutl, &file, &[])).unwrap();
    server.restart().unwrap();
    run(async {
        let client = Client::connect(server.addr()).await.unwrap();
        assert_eq!(client.get("k", "").await.unwrap().kvs[0].value, "saved");
    });
}

/// After a 3.4 restore, the snapshot lists no voters and the database still has the old members.
#[test]
#[ignore = "tests/run release, with its programs"]
fn etcdctl_3_4_restored_members_form_cluster() {
    let [etcd, etcdctl] = ["etcd", "etcdctl"].map(|name| peer::require(name, "3.4").path);
    members_that_were_restored_begin_a_cluster(Kind::EtcdAt(etcd), &etcdctl, &etcdctl);
}

#[test]
#[ignore = "tests/run release"]
fn imports_stopped_etcd_cluster() {
    for etcd in peer::etcds() {
        members_of_a_cluster_go_on(&Kind::EtcdAt(etcd.path));
    }
}

fn members_of_a_cluster_go_on(kind: &Kind) {
    let mut members = Target::cluster(kind, 3, &[]).unwrap();
    let revision = run(async {
        let client = Client::connect(members[0].addr()).await.unwrap();
        write(&client).await;
        // etcd 3.4 stores a different password hash on each member.
        let user = pb::AuthUserAddRequest {
            name: "u".to_owned(),
            password: "p".to_owned(),
            ..Default::default()
        };
        let path = "/etcdserverpb.Auth/UserAdd";
        let added: Result<pb::AuthUserAddResponse, _> = client.unary(path, &user).await;
        added.unwrap();
        client
            .put_pair("last", "x")
            .await
            .unwrap()
            .header
            .unwrap()
            .revision
    });
    // Wait for the followers, which learn the commit index later.
    let seen: Vec<_> = members
        .iter()
        .map(|member| run(sight(member, &[300], &[0])))
        .collect();
    assert!(seen.iter().all(|seen| seen.revision == revision));
    for (at, member) in members.iter_mut().enumerate() {
        member.stop().unwrap();
        member.become_kind(Kind::Stoa(2)).unwrap();
        // kubeadm uses `existing` for all but the first member.
        let state = ["new", "existing", "existing"][at];
        member.set_extra(&["--initial-cluster-state", state]);
    }
    let alone = heir(&members[0], Kind::Stoa(2), &["--force-new-cluster"]);
    Target::restart_all(&mut members).unwrap();
    run(async {
        for (member, seen) in members.iter().zip(&seen) {
            same(&sight(member, &[300], &[0]).await, seen);
        }
        check_it_lives(&members[1], revision).await;
    });
    let mut alone = [alone];
    Target::restart_all(&mut alone).unwrap();
    run(check_it_lives(&alone[0], revision));
}

/// Simulates a rolling replacement of the binary.
#[test]
#[ignore = "tests/run compat"]
fn import_is_rejected_while_etcd_cluster_runs() {
    let mut members = Target::cluster(&Kind::Etcd, 3, &[]).unwrap();
    members[0].stop().unwrap();
    members[0].become_kind(Kind::Stoa(1)).unwrap();
    let (status, text) = members[0].refused().unwrap();
    assert_eq!(status.code(), Some(13), "{text}");
    assert!(text.contains("stop all of them"), "{text}");
    // The directory is still usable by etcd.
    members[0].become_kind(Kind::Etcd).unwrap();
    members[0].restart().unwrap();
    run(async {
        let client = Client::connect(members[0].addr()).await.unwrap();
        wait::until_async(async || client.put_pair("k", "v").await).await;
    });
}

/// Covers the states that a crash or power loss during migration can leave.
#[test]
#[ignore = "tests/run compat"]
fn interrupted_import_restarts() {
    let mut old = Target::start(Kind::Etcd, &[]).unwrap();
    let seen = run(async {
        write(&Client::connect(old.addr()).await.unwrap()).await;
        sight(&old, &[], &[]).await
    });
    old.stop().unwrap();
    let mut whole = heir(&old, Kind::Stoa(2), &[]);
    whole.restart().unwrap();
    run(async { same(&sight(&whole, &[], &[]).await, &seen) });
    whole.stop().unwrap();
    let begun = |from: &Target, change: &dyn Fn(&Path)| {
        let mut cut = heir(from, Kind::Stoa(2), &[]);
        let dir = cut.data_dir();
        fs::write(dir.join("IMPORTING"), "member.etcd").unwrap();
        change(&dir);
        cut.restart().unwrap();
        run(async { same(&sight(&cut, &[], &[]).await, &seen) });
        assert!(!dir.join("IMPORTING").exists());
        assert!(dir.join("member.etcd/snap/db").exists());
        cut.restart().unwrap();
    };
    let put_back = |dir: &Path| {
        // The converted files are first created next to etcd's.
        for part in fs::read_dir(dir.join("member/stoa")).unwrap() {
            let part = part.unwrap();
            fs::rename(part.path(), dir.join(part.file_name())).unwrap();
        }
        fs::remove_dir_all(dir.join("member")).unwrap();
        fs::rename(dir.join("member.etcd"), dir.join("member")).unwrap();
    };
    begun(&old, &|_| ());
    begun(&whole, &|_| ());
    begun(&whole, &put_back);
    begun(&whole, &|dir| {
        put_back(dir);
        fs::remove_file(dir.join("SUPERBLOCK")).unwrap();
        fs::write(dir.join("RESTORING"), "").unwrap();
    });
}

/// etcd's `--wal-dir` may have the same name as Stoa's own log directory.
#[test]
#[ignore = "tests/run compat"]
fn import_handles_separate_wal_dir() {
    let mut member = Target::prepare(Kind::Etcd, &[]).unwrap();
    let wal = member.data_dir().join("wal");
    let wal_dir = ["--wal-dir", wal.to_str().unwrap()];
    member.set_extra(&wal_dir);
    member.restart().unwrap();
    let revision = run(async {
        let client = Client::connect(member.addr()).await.unwrap();
        let put = client.put_pair("k", "v").await.unwrap();
        put.header.unwrap().revision
    });
    member.stop().unwrap();
    member.become_kind(Kind::Stoa(2)).unwrap();
    member.set_extra(&[]);
    let mark = member.data_dir().join("IMPORTING");
    for is_marked in [false, true] {
        if is_marked {
            fs::write(&mark, "member.etcd").unwrap();
        }
        let (status, text) = member.refused().unwrap();
        assert_eq!(status.code(), Some(13), "{text}");
        assert!(text.contains("--wal-dir"), "{text}");
    }
    // A new store also refuses another store's log directory.
    let mut other = Target::prepare(Kind::Stoa(2), &wal_dir).unwrap();
    let (status, text) = other.refused().unwrap();
    assert_eq!(status.code(), Some(10), "{text}");
    member.set_extra(&wal_dir);
    member.restart().unwrap();
    run(check_it_lives(&member, revision));
    member.restart().unwrap();
}

/// Otherwise etcd would create an empty store there.
#[test]
#[ignore = "tests/run compat"]
fn etcd_refuses_stoa_data_dir() {
    let mut own = start(Kind::Stoa(1));
    run(check_it_lives(&own, 1));
    own.stop().unwrap();
    for etcd in peer::etcds() {
        let mut other = heir(&own, Kind::EtcdAt(etcd.path), &[]);
        let (status, text) = other.refused().unwrap();
        assert!(!status.success(), "{text}");
        // etcd created a database file before it failed.
        other.become_kind(Kind::Stoa(1)).unwrap();
        other.restart().unwrap();
        run(check_it_lives(&other, 2));
    }
}

/// Restore scripts either replace the member directory with etcd's or copy etcd's over it.
#[test]
#[ignore = "tests/run compat"]
fn reimport_includes_writes_after_rollback() {
    let mut member = Target::start(Kind::Etcd, &[]).unwrap();
    run(check_it_lives(&member, 1));
    member.stop().unwrap();
    let (dir, etcd) = (member.data_dir(), member.data_dir().join("member"));
    member.become_kind(Kind::Stoa(2)).unwrap();
    member.restart().unwrap();
    run(check_it_lives(&member, 2));
    member.stop().unwrap();
    fs::remove_dir_all(&etcd).unwrap();
    fs::rename(dir.join("member.etcd"), &etcd).unwrap();
    member.become_kind(Kind::Etcd).unwrap();
    member.restart().unwrap();
    run(check_it_lives(&member, 2));
    run(check_it_lives(&member, 3));
    member.stop().unwrap();
    let mut copied = heir(&member, Kind::Stoa(2), &[]);
    member.become_kind(Kind::Stoa(2)).unwrap();
    member.restart().unwrap();
    run(check_it_lives(&member, 4));
    member.stop().unwrap();
    // Copied over it: the operator has to choose between the two stores.
    let store = member.store_dir();
    fs::rename(&store, copied.store_dir()).unwrap();
    let (status, text) = copied.refused().unwrap();
    assert_eq!(status.code(), Some(13), "{text}");
    assert!(text.contains("the older of the two"), "{text}");
    fs::remove_dir_all(copied.store_dir()).unwrap();
    copied.restart().unwrap();
    run(check_it_lives(&copied, 4));
}

#[test]
#[ignore = "tests/run compat"]
fn import_takes_etcds_default_wal_dir_spelled_out() {
    // A store that was created with this flag has its log there.
    for (first, spelling) in [
        (Kind::Etcd, "member/wal"),
        (Kind::Etcd, "../data/member/wal/"),
        (Kind::Stoa(2), "member/wal"),
    ] {
        let mut member = Target::prepare(first, &[]).unwrap();
        let wal = member.data_dir().join(spelling);
        member.set_extra(&["--wal-dir", wal.to_str().unwrap()]);
        member.restart().unwrap();
        let revision = run(async {
            let client = Client::connect(member.addr()).await.unwrap();
            let put = client.put_pair("k", "v").await.unwrap();
            put.header.unwrap().revision
        });
        member.stop().unwrap();
        member.become_kind(Kind::Stoa(2)).unwrap();
        for restarts in 0..2 {
            member.restart().unwrap();
            run(check_it_lives(&member, revision + restarts));
        }
    }
}

/// The quota is the size that etcd reports, plus room for a put.
#[test]
#[ignore = "tests/run release"]
fn what_fits_etcds_quota_fits_after_the_import() {
    for (key_bytes, value_bytes, keys, versions) in [
        (4, 30, 100, 20_000),
        (4, 0, 100, 20_000),
        (300, 8, 5_000, 5_000),
        (5_000, 5_000, 300, 300),
    ] {
        let mut member = Target::start(Kind::Etcd, &[]).unwrap();
        run(async {
            let client = Client::connect(member.addr()).await.unwrap();
            let put = |n| {
                put_op(pair(
                    format!("{:0key_bytes$}", n % keys),
                    vec![0; value_bytes],
                ))
            };
            for first in (0..versions).step_by(100) {
                let puts = txn((first..first + 100).map(put).collect());
                client.txn(&puts).await.unwrap();
            }
            client.defragment(&pb::DefragmentRequest {}).await.unwrap();
        });
        let quota = run(member.status()).unwrap().db_size + 1000;
        member.stop().unwrap();
        member.become_kind(Kind::Stoa(4)).unwrap();
        member.set_extra(&["--quota-backend-bytes", &quota.to_string()]);
        member.restart().unwrap();
        let in_use = run(member.status()).unwrap().db_size_in_use;
        assert!((quota / 3..quota).contains(&in_use), "{in_use} of {quota}");
        run(check_it_lives(&member, 1 + versions / 100));
    }
}
