//! A cluster of the previous release, which `tests/peer/released` builds, is upgraded to this build
//! a member at a time while clients use it, taken back, and upgraded again.
#![allow(clippy::unwrap_used, clippy::expect_used)]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use engine::level;
use testkit::client::{Client, pair, pb, put_op, range_op, run, txn};
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::process::done;
use testkit::target::{Kind, Launch, Target};
use testkit::{node, peer, wait};
use tests::clients::Clients;
use tests::snapshots::{LEVEL, command, said, text, tools};
use tests::users;

use super::{TIMEOUT, WRITERS, answered, ask, connect, lead};

mod calls;

const KIND: Kind = Kind::Stoa(4);

/// A long timeout prevents spurious elections on a busy machine.
const PATIENT: &str = "--election-timeout=5000";

/// The exit codes of a release that meets files, or a cluster, of a newer format.
const NEWER_FORMAT: i32 = 13;
const OUTDATED: i32 = 25;

const LEASE: i64 = 7;
const TTL: i64 = 60;

/// Enough values of 100 kB that a response with all of them does not fit one message of a peer.
const LARGE_VALUES: usize = 8;

fn released() -> PathBuf {
    let given = std::env::var_os("STOA_RELEASED_BIN").map(PathBuf::from);
    let path = given.unwrap_or_else(|| peer::built().unwrap().join("released/0.5.0/stoa"));
    path.canonicalize().unwrap_or_else(|why| {
        let remedy = "run tests/peer/released, or set STOA_RELEASED_BIN to the path of one";
        panic!("no released Stoa at {}: {why}: {remedy}", path.display())
    })
}

fn released_launch() -> Launch {
    Launch {
        program: Some(released()),
        ..Launch::default()
    }
}

/// Grants the lease, and puts its key and the large values. The clients' check needs every value to
/// be unique.
async fn fill(client: &Client) {
    let grant = pb::LeaseGrantRequest {
        id: LEASE,
        ttl: TTL,
    };
    client.lease_grant(&grant).await.unwrap();
    let held = pb::PutRequest {
        lease: LEASE,
        ..pair("held", "by the lease")
    };
    client.put(&held).await.unwrap();
    for n in 0..LARGE_VALUES {
        let put = client.put_pair(format!("large/{n}"), n.to_string().repeat(100_000));
        put.await.unwrap();
    }
}

/// Renews the lease through one member. Returns whether it answered.
async fn renew(addr: SocketAddr) -> bool {
    let renewal = async {
        let client = Client::connect(addr).await.ok()?;
        let (mut requests, mut responses) = client.keep_alive().await.ok()?;
        let request = pb::LeaseKeepAliveRequest { id: LEASE };
        requests.send(&request).ok()?;
        responses.next().await.ok()?
    };
    let Ok(Some(renewed)) = tokio::time::timeout(TIMEOUT, renewal).await else {
        return false;
    };
    assert_eq!(renewed.ttl, TTL, "{addr} did not renew the lease");
    true
}

/// Renews the lease through each member in turn, until the sender of `until` is dropped.
fn keep_alive(addrs: &[SocketAddr], until: &Receiver<()>) {
    for addr in addrs.iter().cycle() {
        run(renew(*addr));
        if until.recv_timeout(Duration::from_millis(100)) != Err(RecvTimeoutError::Timeout) {
            return;
        }
    }
}

/// The background clients avoid a member that fails them, so this asks one member for what a
/// follower passes on to the leader: a renewal, a lease's keys and a write with a large response.
async fn serves(member: &Target) {
    let (addr, deadline) = (member.addr(), Deadline::start());
    while !renew(addr).await {
        deadline.check();
    }
    let client = connect(member).await;
    let question = pb::LeaseTimeToLiveRequest {
        id: LEASE,
        keys: true,
    };
    let lease = answered(async || client.lease_time_to_live(&question).await).await;
    assert_eq!(lease.keys, ["held"], "{addr}");
    let held = answered(async || client.get("held", "").await).await;
    assert_eq!(held.kvs.first().map(|kv| kv.lease), Some(LEASE), "{addr}");

    let large = pb::RangeRequest {
        key: "large/".into(),
        range_end: "large0".into(),
        ..Default::default()
    };
    let write = async || {
        let put = put_op(pair("asked", format!("{:x}", rand::random::<u128>())));
        client.txn(&txn(vec![put, range_op(large.clone())])).await
    };
    let found = answered(write).await.responses.pop().unwrap().response;
    let Some(pb::response_op::Response::ResponseRange(found)) = found else {
        panic!("{addr} answered a range with {found:?}");
    };
    let sizes: Vec<usize> = found.kvs.iter().map(|kv| kv.value.len()).collect();
    assert_eq!(sizes, [100_000; LARGE_VALUES], "{addr}");
}

fn etcdctl(target: &Target, args: &[&str]) -> Command {
    let [etcdctl, ..] = tools(LEVEL);
    let mut command = command(&etcdctl, &["--command-timeout=3m", "--endpoints"]);
    command.arg(target.endpoint()).args(args);
    command
}

/// Waits until each member names `level` as the cluster's, and then has it write a checkpoint.
fn checkpoint_at(targets: &[Target], level: u16) {
    for target in targets {
        wait::until(|| {
            let (mut io, mut page) = (
                TcpStream::connect(target.peer_addr()).unwrap(),
                String::new(),
            );
            io.write_all(b"GET /version HTTP/1.1\r\nHost: a\r\n\r\n")
                .unwrap();
            io.read_to_string(&mut page).unwrap();
            wait::check(page.contains(&format!("X-Stoa-Level: {level}\r\n")), page)
        });
        said(etcdctl(target, &["defrag"])).unwrap();
    }
}

fn stop(target: &mut Target) {
    let ended = target.stop().unwrap().unwrap();
    assert!(ended.success(), "{} ended with {ended}", target.addr());
}

fn start_as(target: &mut Target, program: &Path) {
    target.set_program(program.to_owned());
    target.restart().unwrap();
}

/// Requests the downgrade, and waits until every member allows the previous release.
fn downgrade(targets: &[Target]) {
    let log = |target: &Target| target.process().log_text();
    let lengths: Vec<usize> = targets.iter().map(|it| log(it).len()).collect();
    said(etcdctl(&targets[0], &["downgrade", "enable", "3.7"])).unwrap();
    for (target, length) in targets.iter().zip(lengths) {
        wait::until(|| {
            let new = log(target).split_off(length);
            wait::check(
                new.contains("the previous release can open the data directory"),
                new,
            )
        });
    }
}

/// Waits until every member reports that no downgrade is in progress.
fn wait_for_end_of_downgrade(targets: &[Target]) {
    for target in targets {
        wait::until(|| {
            let status: pb::StatusResponse =
                run(async { ask(&connect(target).await, "Maintenance/Status", &()).await });
            let is_over = status.downgrade_info.is_some_and(|it| !it.enabled);
            wait::check(is_over, "the downgrade goes on")
        });
    }
}

/// Takes `members` of the previous release to this build, back, and to this build again, each time
/// in their order. The last one leads at first, and `leader` after each step.
fn upgrade_twice(members: usize, leader: usize) {
    let (old, new) = (released(), node::stoa().unwrap());
    // A member that healed would hide that it cannot open its own files.
    let flags = [PATIENT, "--heal-damage=false"];
    let mut targets = Target::cluster_as(&KIND, members, &flags, &released_launch()).unwrap();
    run(async { fill(&connect(&targets[0]).await).await });
    let addrs: Vec<SocketAddr> = targets.iter().map(Target::addr).collect();
    let (keeps, until) = channel();
    let keeper = std::thread::spawn(move || keep_alive(&addrs, &until));
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    let all_serve_under = |targets: &[Target], leader| {
        run(lead(targets, leader));
        clients.more(100).unwrap();
        for (at, member) in targets.iter().enumerate() {
            run(serves(member));
            run(calls::through(member, &targets[(at + 1) % members]));
        }
    };
    let roll_out = |targets: &mut [Target], program: &Path, end: fn(&mut Target)| {
        for at in 0..members {
            end(&mut targets[at]);
            if members > 1 {
                // These writes need both other members, and the stopped one must catch up on them.
                clients.more(50).unwrap();
            }
            start_as(&mut targets[at], program);
            all_serve_under(targets, leader);
        }
    };

    all_serve_under(&targets, members - 1);
    roll_out(&mut targets, &new, stop);
    checkpoint_at(&targets, level::LEVEL);

    // The refusal harms nothing.
    stop(&mut targets[0]);
    targets[0].set_program(old.clone());
    let (status, output) = targets[0].refused().unwrap();
    assert!(
        matches!(status.code(), Some(NEWER_FORMAT | OUTDATED)),
        "{output}"
    );
    start_as(&mut targets[0], &new);
    all_serve_under(&targets, leader);

    downgrade(&targets);
    roll_out(&mut targets, &old, stop);
    wait_for_end_of_downgrade(&targets);
    // The previous release replaces files that this build has written, and logs more after that.
    checkpoint_at(&targets, level::OLDEST);
    clients.more(100).unwrap();

    roll_out(&mut targets, &new, Target::kill);
    checkpoint_at(&targets, level::LEVEL);
    // This build now starts from files of its own again.
    roll_out(&mut targets, &new, stop);

    drop(keeps);
    keeper.join().expect("the lease is kept");
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn members_are_upgraded_twice_under_an_old_leader() {
    upgrade_twice(3, 2);
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn members_are_upgraded_twice_under_a_new_leader() {
    upgrade_twice(3, 0);
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn single_member_is_upgraded_twice() {
    upgrade_twice(1, 0);
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn members_go_back_without_a_downgrade_until_the_last_is_upgraded() {
    let mut targets = Target::cluster_as(&KIND, 3, &[PATIENT], &released_launch()).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for program in [node::stoa().unwrap(), released()] {
        for target in &mut targets[..2] {
            stop(target);
            start_as(target, &program);
            clients.more(50).unwrap();
        }
        checkpoint_at(&targets, level::OLDEST);
        if program != released() {
            // The leader answers. The previous release would downgrade to its own predecessor.
            run(lead(&targets, 0));
            let asked = etcdctl(&targets[0], &["downgrade", "enable", "3.7"]).output();
            let told = text(&asked.unwrap());
            assert!(told.contains("invalid downgrade target version"), "{told}");
        }
    }
    run(clients.end().unwrap().check(&targets)).unwrap();
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn previous_release_cannot_join_an_upgraded_cluster() {
    let first = Target::start(KIND, &[]).unwrap();
    let mut newcomer = Target::newcomer(&first).unwrap();
    let urls = format!("--peer-urls={}", newcomer.peer_url());
    said(etcdctl(
        &first,
        &["member", "add", "old", "--learner", &urls],
    ))
    .unwrap();
    newcomer.set_program(released());
    let (status, output) = newcomer.refused().unwrap();
    assert_eq!(status.code(), Some(OUTDATED), "{output}");
    assert!(output.contains("etcdctl downgrade enable 3.7"), "{output}");
    start_as(&mut newcomer, &node::stoa().unwrap());
}

#[test]
#[ignore = "tests/run release, with its programs"]
fn hosts_that_are_rolled_back_to_before_the_upgrade_keep_their_own_history() {
    let new = node::stoa().unwrap();
    let mut targets = Target::prepare_cluster_as(&KIND, 3, &[], &released_launch()).unwrap();
    let put_through = |target: &Target, key: &str| {
        run(answered(async || {
            connect(target).await.put(&pair(key, "v")).await
        }));
    };
    Target::restart_all(&mut targets).unwrap();
    put_through(&targets[0], "before");
    targets.iter_mut().for_each(Target::kill);
    for target in &targets[1..] {
        let mut copy = Command::new("cp");
        copy.arg("-r").arg(target.data_dir());
        done(copy.arg(target.home().join("copy"))).unwrap();
    }
    targets
        .iter_mut()
        .for_each(|it| it.set_program(new.clone()));
    Target::restart_all(&mut targets).unwrap();
    run(lead(&targets, 0));
    wait::until(|| targets[0].store_dir().join("WITNESS").exists());
    put_through(&targets[0], "upgraded");
    for target in &mut targets {
        target.stop().unwrap();
    }
    for target in &mut targets[1..] {
        std::fs::remove_dir_all(target.data_dir()).unwrap();
        std::fs::rename(target.home().join("copy"), target.data_dir()).unwrap();
        target.set_program(released());
    }
    Target::restart_all(&mut targets[1..]).unwrap();
    (0..3).for_each(|number| put_through(&targets[1], &format!("rolled/{number}")));

    targets[0].begin_restart().unwrap();
    for target in &mut targets[1..] {
        let status = target.wait_exit(WAIT_TIMEOUT).unwrap().unwrap();
        assert_eq!(status.code(), Some(OUTDATED));
    }
    targets[0].kill();
    Target::restart_all(&mut targets[1..]).unwrap();
    for target in &targets[1..] {
        let get = async || connect(target).await.get("rolled/", "v").await;
        assert_eq!(run(answered(get)).count, 3);
    }
}

/// Apart from the upgrades under load, whose clients do not log in.
#[test]
#[ignore = "tests/run release, with its programs"]
fn permissions_change_at_once_in_a_mixed_cluster() {
    let flags = [PATIENT, "--bcrypt-cost=4"];
    let mut targets = Target::prepare_cluster_as(&KIND, 3, &flags, &released_launch()).unwrap();
    targets[0].become_kind(KIND).unwrap();
    Target::restart_all(&mut targets).unwrap();
    run(async {
        users::secure(&connect(&targets[0]).await).await;
        for leader in [0, 2] {
            // `lead` does not log in.
            let root = calls::as_user(&targets[0], "root").await;
            let () = ask(&root, "Auth/AuthDisable", &()).await;
            // It asks each member for its status, which does not wait for the leader.
            for target in &targets {
                connect(target).await.get("k", "l").await.unwrap();
            }
            lead(&targets, leader).await;
            let () = ask(&connect(&targets[0]).await, "Auth/AuthEnable", &()).await;
            calls::change_permissions(&targets).await;
        }
    });
}
