//! The Raft term never falls under one cluster ID. Patroni rejects every response if it does.

use std::fs;

use testkit::client::run;
use testkit::node;
use testkit::target::{Kind, Target};
use tests::snapshots::{LEVEL, restore_command, said, tools};
use tests::users::connect;

use super::{save, start};

/// The cluster ID and the term of a linearizable read.
fn header(target: &Target) -> (u64, u64) {
    let found = run(async { connect(target).await.get("k", "").await });
    let header = found.unwrap().header.unwrap();
    (header.cluster_id, header.raft_term)
}

#[track_caller]
fn check_follows(after: (u64, u64), before: (u64, u64)) {
    assert_eq!(after.0, before.0, "the cluster ID");
    assert!(after.1 >= before.1, "term {} after {}", after.1, before.1);
}

fn raise_term(members: &[Target]) {
    for _ in 0..4 {
        run(Target::move_leader(members)).unwrap();
    }
}

#[test]
#[ignore = "tests/run compat"]
fn an_import_keeps_the_term() {
    let mut member = Target::start(Kind::Etcd, &[]).unwrap();
    member.stop().unwrap();
    member.restart().unwrap();
    let before = header(&member);
    member.stop().unwrap();
    member.become_kind(Kind::Stoa(2)).unwrap();
    member.restart().unwrap();
    check_follows(header(&member), before);
}

#[test]
#[ignore = "tests/run compat"]
fn members_that_stopped_at_different_terms_form_their_cluster() {
    let mut members = Target::cluster(&Kind::Etcd, 3, &[]).unwrap();
    header(&members[0]);
    members[0].stop().unwrap();
    raise_term(&members[1..]);
    let before = header(&members[run(Target::leader(&members))]);
    for member in &mut members {
        member.stop().unwrap();
        member.become_kind(Kind::Stoa(2)).unwrap();
    }
    Target::restart_all(&mut members[..2]).unwrap();
    members[2].restart().unwrap();
    for member in &members {
        assert!(header(member).1 >= before.1);
    }
}

#[test]
#[ignore = "tests/run compat"]
fn restore_keeps_term_monotonic() {
    let [etcdctl, etcdutl, _] = tools(LEVEL);
    let stoa = node::stoa().unwrap();
    let mut server = start(Kind::Stoa(2));
    let file = save(&server, &etcdctl, "saved.db");
    for (program, more) in [(&stoa, &["--shards=2"][..]), (&etcdutl, &[])] {
        server.restart().unwrap();
        server.restart().unwrap();
        let before = header(&server);
        server.kill();
        fs::remove_dir_all(server.data_dir()).unwrap();
        said(restore_command(&server, program, &file, more)).unwrap();
        server.restart().unwrap();
        check_follows(header(&server), before);
    }
    // The same snapshot gives a cluster the same ID every time.
    let mut members = Target::prepare_cluster(&Kind::Stoa(2), 2).unwrap();
    let restore = |members: &mut [Target]| {
        for member in &mut *members {
            member.kill();
            let _ = fs::remove_dir_all(member.data_dir());
            said(restore_command(member, &stoa, &file, &["--shards=2"])).unwrap();
        }
        Target::restart_all(members).unwrap();
    };
    restore(&mut members);
    raise_term(&members);
    let before = header(&members[0]);
    restore(&mut members);
    check_follows(header(&members[0]), before);
}

#[test]
#[ignore = "tests/run compat"]
fn force_new_cluster_keeps_term_monotonic() {
    for kind in [Kind::Stoa(2), Kind::Etcd] {
        let mut members = Target::cluster(&kind, 3, &[]).unwrap();
        members[0].stop().unwrap();
        raise_term(&members[1..]);
        let before = header(&members[run(Target::leader(&members))]);
        members.iter_mut().for_each(Target::kill);
        members[0].become_kind(Kind::Stoa(2)).unwrap();
        members[0].set_extra(&["--force-new-cluster"]);
        members[0].restart().unwrap();
        check_follows(header(&members[0]), before);
        members[0].set_extra(&[]);
        members[0].restart().unwrap();
        check_follows(header(&members[0]), before);
    }
}
