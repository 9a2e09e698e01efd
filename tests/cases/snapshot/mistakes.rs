//! An operator's mistake in a migration or a restore ends in a refusal that changes nothing and
//! names a remedy that works.

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::path::{Path, PathBuf};

use testkit::client::{pb, run};
use testkit::node;
use testkit::peer;
use testkit::process::Process;
use testkit::target::{Kind, Target};
use tests::snapshots::{LEVEL, restore_command, said, tools};
use tests::users::connect;

use super::{LIMIT, check_it_lives, save, start};

/// The checksum of every file under `dir`.
fn files(dir: &Path) -> BTreeMap<PathBuf, u32> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten() {
        let path = entry.unwrap().path();
        match path.is_dir() {
            true => found.extend(files(&path)),
            false => drop(found.insert(path.clone(), crc32c::crc32c(&fs::read(path).unwrap()))),
        }
    }
    found
}

/// Starts the member and checks that it exits with `code`, says `why` and changes no file.
#[track_caller]
fn check_refuses(member: &Target, code: i32, why: &str) {
    let before = files(&member.data_dir());
    let log = tempfile::NamedTempFile::new_in(member.home()).unwrap();
    let mut process = Process::spawn(&mut member.command(), log.path()).unwrap();
    let (status, text) = (process.wait_exit(LIMIT).unwrap(), process.log_text());
    assert!(status.code() == Some(code) && text.contains(why), "{text}");
    assert_eq!(files(&member.data_dir()), before);
}

fn put(member: &Target, key: &str) -> i64 {
    let put = run(async { connect(member).await.put_pair(key, "v").await });
    put.unwrap().header.unwrap().revision
}

fn peer_port(member: &Target) -> TcpListener {
    TcpListener::bind(member.peer_url().strip_prefix("http://").unwrap()).unwrap()
}

#[test]
#[ignore = "tests/run compat"]
fn an_import_is_refused_while_a_peer_may_run_etcd() {
    let mut members = Target::cluster(&Kind::Etcd, 3, &[]).unwrap();
    for member in &mut members[..2] {
        member.stop().unwrap();
        member.become_kind(Kind::Stoa(2)).unwrap();
    }
    members[2].process().signal(libc::SIGSTOP).unwrap();
    check_refuses(&members[0], 13, "cannot tell whether etcd still runs");
    members[2].kill();

    // An etcd that answers and keeps the connection open is refused even with the flag.
    members[0].set_extra(&["--assume-etcd-stopped"]);
    let listener = peer_port(&members[2]);
    let answers = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let answer = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
        assert!(stream.read(&mut [0; 1024]).unwrap() > 0);
        stream.write_all(answer).unwrap();
        (listener, stream)
    });
    check_refuses(&members[0], 13, "still runs etcd");

    // From here on the peer is silent.
    let _silent = answers.join().unwrap();
    members[1].set_extra(&["--assume-etcd-stopped"]);
    Target::restart_all(&mut members[..2]).unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn rolling_swap_from_etcd_is_recoverable() {
    for etcd in peer::etcds() {
        let etcd = Kind::EtcdAt(etcd.path);
        let mut members = Target::cluster(&etcd, 3, &[]).unwrap();
        // The first member gets a database that is behind its log.
        put(&members[0], "first");
        members[0].stop().unwrap();
        let database = members[0].data_dir().join("member/snap/db");
        let behind = fs::read(&database).unwrap();
        members[0].restart().unwrap();
        let revision = put(&members[0], "k");
        members[0].stop().unwrap();
        fs::write(&database, behind).unwrap();
        members[0].become_kind(Kind::Stoa(2)).unwrap();
        check_refuses(&members[0], 13, "start etcd here again");

        members.iter_mut().for_each(Target::kill);
        let member = &mut members[0];
        member.set_extra(&["--force-new-cluster"]);
        member.restart().unwrap();
        member.stop().unwrap();
        // The flags still name three members.
        member.set_extra(&[]);
        let taken = peer_port(member);
        assert_eq!(member.refused().unwrap().0.code(), Some(15));
        drop(taken);
        member.restart().unwrap();
        run(check_it_lives(member, revision));
        let found = run(async { connect(member).await.get("k", "").await });
        assert_eq!(found.unwrap().kvs.len(), 1);
    }
}

#[test]
#[ignore = "tests/run compat"]
fn failed_start_leaves_directory_usable_by_etcd() {
    let first = start(Kind::Stoa(1));
    let mut member = Target::newcomer(&first).unwrap();
    member.set_members(&[first.named_url(), member.named_url()]);
    check_refuses(&member, 10, "etcdctl member add");
    assert!(!member.data_dir().join("member").exists());

    member.set_extra(&[]);
    let taken = peer_port(&member);
    for _ in 0..2 {
        assert_eq!(member.refused().unwrap().0.code(), Some(15));
    }
    drop(taken);
    member.set_members(&[member.named_url()]);
    member.become_kind(Kind::Etcd).unwrap();
    member.restart().unwrap();
}

/// Bitnami's start script deletes the data directory when it finds this level in the output.
#[test]
#[ignore = "tests/run system"]
fn startup_error_is_not_logged_as_fatal() {
    let existing = ["--initial-cluster-state=existing"];
    let mut member = Target::prepare(Kind::Stoa(1), &existing).unwrap();
    let (_, text) = member.refused().unwrap();
    assert!(!text.contains(r#""level":"fatal""#), "{text}");
    assert!(text.contains(r#""level":"error""#), "{text}");
}

#[test]
#[ignore = "tests/run compat"]
fn single_member_restore_rejects_multi_member_flags() {
    let [etcdctl, etcdutl, _] = tools(LEVEL);
    let first = start(Kind::Stoa(2));
    let revision = put(&first, "k");
    let file = save(&first, &etcdctl, "saved.db");
    let stoa = node::stoa().unwrap();
    for (program, more) in [(&stoa, &["--shards=2"][..]), (&etcdutl, &[])] {
        let mut member = Target::prepare(Kind::Stoa(2), &[]).unwrap();
        let other = Target::newcomer(&member).unwrap();
        let both = [member.named_url(), other.named_url()];
        for is_forced in [false, true] {
            member.kill();
            let _ = fs::remove_dir_all(member.data_dir());
            member.set_members(&both[..1]);
            member.set_extra(&[]);
            said(restore_command(&member, program, &file, more)).unwrap();
            member.set_members(&both);
            check_refuses(&member, 10, "Restore again on every member");
            match is_forced {
                true => member.set_extra(&["--force-new-cluster"]),
                false => member.set_members(&both[..1]),
            }
            member.restart().unwrap();
            if !is_forced {
                run(add_and_remove(&member, other.peer_url()));
            }
            member.set_members(&both);
            member.set_extra(&[]);
            member.restart().unwrap();
            run(check_it_lives(&member, revision));
        }
    }
}

async fn add_and_remove(member: &Target, url: String) {
    let client = connect(member).await;
    let add = pb::MemberAddRequest {
        peer_urls: vec![url],
        is_learner: true,
    };
    let added = client.unary("/etcdserverpb.Cluster/MemberAdd", &add).await;
    let added: pb::MemberAddResponse = added.unwrap();
    let id = added.member.unwrap().id;
    let remove = pb::MemberRemoveRequest { id };
    client.member_remove(&remove).await.unwrap();
}

/// Otherwise etcd would create an empty store there.
#[test]
#[ignore = "tests/run compat"]
fn etcd_refuses_directory_restored_by_stoa() {
    let [etcdctl, _, etcd] = tools(LEVEL);
    let file_of = start(Kind::Stoa(1));
    let file = save(&file_of, &etcdctl, "saved.db");
    let mut member = super::restored(Kind::EtcdAt(etcd), &node::stoa().unwrap(), &file, &[]);
    assert!(member.restart().is_err());
    member.become_kind(Kind::StoaByDefault).unwrap();
    member.restart().unwrap();
}
