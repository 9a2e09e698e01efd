//! etcd's members never stop at the same moment. Those that are behind catch up during the import.

use std::fs;
use std::process::Command;

use testkit::client::{pair, pb, run};
use testkit::process::{Process, READY, done, free_port};
use testkit::target::{Kind, Target};
use testkit::{peer, wait};
use tests::users::{ask, connect};

use super::sight::{StoreState, same, sight};
use super::{LIMIT, check_it_lives};

/// Stops a member, and returns once the others take writes.
fn stop(members: &mut [Target], at: usize) {
    members[at].stop().unwrap();
    put(&members[0], "later");
}

fn put(member: &Target, key: &str) {
    wait::until(|| run(async { connect(member).await.put_pair(key, "v").await }));
}

fn state(member: &Target) -> StoreState {
    run(sight(member, &[2], &[0]))
}

fn cluster(etcd: &Kind, count: usize) -> Vec<Target> {
    let members = Target::cluster(etcd, count, &[]).unwrap();
    run(async {
        let (client, lease) = (connect(&members[0]).await, 7);
        let grant = pb::LeaseGrantRequest {
            id: lease,
            ttl: 5000,
        };
        client.lease_grant(&grant).await.unwrap();
        client
            .put(&pb::PutRequest {
                lease,
                ..pair("leased", "v")
            })
            .await
            .unwrap();
    });
    members.iter().for_each(|it| drop(state(it)));
    members
}

fn end_lease(member: &Target) {
    let revoke = pb::LeaseRevokeRequest { id: 7 };
    run(async { connect(member).await.lease_revoke(&revoke).await }).unwrap();
}

fn add_role(member: &Target) {
    let role = pb::AuthRoleAddRequest { name: "r".into() };
    let added = run(async { ask(&connect(member).await, "RoleAdd", role).await });
    let _: pb::AuthRoleAddResponse = added.unwrap();
}

fn swap(members: &mut [Target], kind: &Kind) {
    for member in members.iter_mut().rev() {
        member.stop().unwrap();
        member.become_kind(kind.clone()).unwrap();
    }
}

fn run_until(member: &Target, line: &str) -> Process {
    let from = member.log_path().metadata().unwrap().len();
    let mut process = Process::spawn(&mut member.command(), &member.log_path()).unwrap();
    process.wait_for_line(line, from, LIMIT).unwrap();
    process
}

fn undo(members: &mut [Target]) {
    members.iter_mut().for_each(Target::kill);
    for dir in members.iter().map(Target::data_dir) {
        fs::remove_dir_all(dir.join("member")).unwrap();
        fs::rename(dir.join("member.etcd"), dir.join("member")).unwrap();
    }
}

fn all_go_on_from(members: &[Target], seen: &StoreState) {
    members.iter().for_each(|it| same(&state(it), seen));
    for (member, revision) in members.iter().zip(seen.revision..) {
        run(check_it_lives(member, revision));
    }
}

#[test]
#[ignore = "tests/run compat"]
fn member_that_missed_a_leases_end_may_start_first_or_last() {
    for etcd in peer::etcds() {
        let mut members = cluster(&Kind::EtcdAt(etcd.path), 3);
        stop(&mut members, 2);
        end_lease(&members[0]);
        let seen = state(&members[0]);
        swap(&mut members, &Kind::Stoa(2));
        Target::restart_all(&mut members[..2]).unwrap();
        // As on kubeadm's first node, the flags say `new` and name no other member.
        let own = members[2].named_url();
        members[2].set_members(&[own]);
        drop(run_until(&members[2], "moved etcd's files aside"));
        members[2].restart().unwrap();
        all_go_on_from(&members, &seen);

        undo(&mut members);
        drop(run_until(&members[2], "waiting for a majority"));
        assert!(!members[2].data_dir().join("member.etcd").exists());
        Target::restart_in(&mut members[1..], &[1, 0]).unwrap();
        members[0].restart().unwrap();
        all_go_on_from(&members, &seen);
    }
}

#[test]
#[ignore = "tests/run release"]
fn any_two_of_three_different_logs_keep_all_acknowledged_writes() {
    let mut members = cluster(&Kind::Etcd, 3);
    stop(&mut members, 2);
    end_lease(&members[0]);
    let leader = run(Target::leader(&members));
    members.swap(0, leader);
    put(&members[0], "acknowledged");
    members[1].kill();
    let limit = std::time::Duration::from_millis(300);
    run(async {
        connect(&members[0])
            .await
            .with_timeout(limit)
            .put_pair("uncommitted", "v")
            .await
    })
    .unwrap_err();
    members[0].kill();
    swap(&mut members, &Kind::Stoa(2));
    for _ in 0..3 {
        Target::restart_all(&mut members[..2]).unwrap();
        members[2].restart().unwrap();
        let seen = state(&members[0]);
        let keys = Vec::from_iter(
            seen.kvs
                .iter()
                .map(|it| &it.key)
                .filter(|it| **it != "uncommitted"),
        );
        assert_eq!(keys, ["acknowledged", "later"]);
        all_go_on_from(&members, &seen);
        undo(&mut members);
        members.rotate_left(1);
    }
}

#[test]
#[ignore = "tests/run compat"]
fn member_that_missed_a_new_role_waits_and_copies_the_data() {
    let mut members = cluster(&Kind::Etcd, 3);
    stop(&mut members, 2);
    add_role(&members[0]);
    let seen = state(&members[1]);
    swap(&mut members, &Kind::Stoa(2));
    let first = run_until(&members[0], "waiting for a");
    let mut behind = run_until(&members[2], "changes members, users or roles");
    let from = behind.log_len();
    members[1].restart().unwrap();
    behind.wait_for_line(READY, from, LIMIT).unwrap();
    all_go_on_from(&members, &seen);
    drop((first, behind));
}

#[test]
#[ignore = "tests/run compat"]
fn member_that_missed_a_removal_copies_the_data() {
    let mut members = cluster(&Kind::Etcd, 4);
    let leader = run(Target::leader(&members));
    members.swap(0, leader);
    stop(&mut members, 2);
    let id = run(members[3].status()).unwrap().header.unwrap().member_id;
    let remove = pb::MemberRemoveRequest { id };
    // etcd refuses until its members have been connected for 5 s.
    wait::until(|| run(async { connect(&members[0]).await.member_remove(&remove).await }));
    members.truncate(3);
    put(&members[0], "removed");
    let seen = state(&members[1]);
    swap(&mut members, &Kind::Stoa(2));
    Target::restart_all(&mut members[..2]).unwrap();
    members[2].restart().unwrap();
    all_go_on_from(&members, &seen);
}

#[test]
#[ignore = "tests/run compat"]
fn member_with_outdated_flags_joins_after_a_kill_while_it_moves_etcds_files() {
    let mut members = cluster(&Kind::Etcd, 3);
    stop(&mut members, 2);
    let seen = state(&members[1]);
    swap(&mut members, &Kind::Stoa(2));
    Target::restart_all(&mut members[..2]).unwrap();
    let (dir, wal) = (members[2].data_dir(), members[2].home().join("wal"));
    fs::rename(dir.join("member/wal"), &wal).unwrap();
    members[2].set_extra(&[
        &format!("--wal-dir={}", wal.display()),
        &format!(
            "--initial-advertise-peer-urls=http://127.0.0.1:{}",
            free_port().unwrap()
        ),
    ]);
    // The link is in the way of etcd's WAL, so the member ends when it has moved the database.
    std::os::unix::fs::symlink("nowhere", wal.join("member.etcd")).unwrap();
    let (_, text) = members[2].refused().unwrap();
    assert!(text.contains("moved etcd's files aside"), "{text}");
    fs::remove_file(wal.join("member.etcd")).unwrap();
    members[2].restart().unwrap();
    all_go_on_from(&members, &seen);
}

#[test]
#[ignore = "tests/run compat"]
fn without_a_majority_that_can_catch_up_the_remedy_works() {
    let mut members = cluster(&Kind::Etcd, 2);
    members[1].stop().unwrap();
    let database = members[1].data_dir().join("member/snap/db");
    let earlier = fs::read(&database).unwrap();
    members[1].restart().unwrap();
    add_role(&members[0]);
    swap(&mut members, &Kind::Stoa(2));
    fs::write(database, earlier).unwrap();
    let other = run_until(&members[0], "waiting for a");
    let (status, text) = members[1].refused().unwrap();
    assert_eq!(status.code(), Some(13), "{text}");
    assert!(
        text.contains("users or roles") && text.contains("start etcd again on all"),
        "{text}"
    );
    drop(other);
    swap(&mut members, &Kind::Etcd);
    Target::restart_all(&mut members).unwrap();
    put(&members[0], "any");
    let seen = state(&members[1]);
    swap(&mut members, &Kind::Stoa(2));
    Target::restart_all(&mut members).unwrap();
    all_go_on_from(&members, &seen);
}

#[test]
#[ignore = "tests/run compat"]
fn member_with_writes_that_the_others_lost_keeps_them() {
    let mut members = cluster(&Kind::Etcd, 3);
    swap(&mut members, &Kind::Etcd);
    for it in &members[..2] {
        done(
            Command::new("cp")
                .arg("-a")
                .arg(it.data_dir())
                .arg(it.home().join("old")),
        )
        .unwrap();
    }
    Target::restart_all(&mut members).unwrap();
    put(&members[2], "later");
    let seen = state(&members[2]);
    swap(&mut members, &Kind::Stoa(2));
    for it in &members[..2] {
        fs::remove_dir_all(it.data_dir()).unwrap();
        fs::rename(it.home().join("old"), it.data_dir()).unwrap();
    }
    Target::restart_all(&mut members[..2]).unwrap();
    let (status, text) = members[2].refused().unwrap();
    assert!(
        status.code() == Some(13) && text.contains("older copies"),
        "{text}"
    );
    members.iter_mut().for_each(Target::kill);
    members[2].set_extra(&["--force-new-cluster"]);
    members[2].restart().unwrap();
    all_go_on_from(&members[2..], &seen);
}
