//! Membership changes under client load: adding, removing, moving and replacing members. etcd
//! passes the same tests.
#![allow(clippy::unwrap_used, clippy::print_stderr)]

use std::time::Duration;

use testkit::client::{Client, Status, pb, run};
use testkit::env::number;
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::page::{of_each_core, samples};
use testkit::target::{Kind, Launch, Target};
use testkit::wait;
use tests::clients::{ClientLog, Clients};

use super::{TIMEOUT, WRITERS, answered, connect, is_long_run, kinds, put, with_etcd_in_long_runs};

/// Transient errors that etcd returns for five seconds after a member starts, or during a change.
const LATER: [&str; 3] = ["unhealthy cluster", "request timed out", "leader changed"];

/// Calls a Cluster method, retrying on transient errors.
pub(super) async fn change<A: prost::Message + Default>(
    client: &Client,
    call: &str,
    request: &impl prost::Message,
) -> Result<A, Status> {
    let path = format!("/etcdserverpb.Cluster/{call}");
    let deadline = Deadline::start();
    loop {
        deadline.check();
        match client.unary(&path, request).await {
            Err(status) if LATER.iter().any(|text| status.message.contains(text)) => {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            told => return told,
        }
    }
}

pub(super) async fn add(
    client: &Client,
    newcomer: &Target,
    is_learner: bool,
) -> Result<u64, Status> {
    let request = pb::MemberAddRequest {
        peer_urls: vec![newcomer.peer_url()],
        is_learner,
    };
    let told: pb::MemberAddResponse = change(client, "MemberAdd", &request).await?;
    let added = told.member.unwrap();
    assert_eq!(added.is_learner, is_learner);
    let listed = told.members.iter().find(|member| member.id == added.id);
    assert_eq!(listed, Some(&added));
    Ok(added.id)
}

/// Adds the member at `at` to the running cluster and starts it.
pub(super) fn admit(targets: &mut [Target], at: usize) {
    run(async {
        let there = targets.iter().find(|target| target.is_running()).unwrap();
        add(&connect(there).await, &targets[at], false).await
    })
    .unwrap();
    start(targets, at);
}

pub(super) fn start(targets: &mut [Target], at: usize) {
    let named = |(n, target): &(usize, &Target)| *n == at || target.is_running();
    let members = targets.iter().enumerate().filter(named);
    let members: Vec<String> = members.map(|(_, target)| target.named_url()).collect();
    targets[at].set_members(&members);
    targets[at].restart().unwrap();
}

/// Changes the peer URL of the member at `at` with `change_url`, sends MemberUpdate to another
/// member, then restarts it.
pub(super) fn relocate(targets: &mut [Target], at: usize, change_url: impl FnOnce(&mut Target)) {
    run(async {
        let id = id(&targets[at]).await;
        change_url(&mut targets[at]);
        let update = pb::MemberUpdateRequest {
            id,
            peer_urls: vec![targets[at].peer_url()],
        };
        let other = connect(&targets[(at + 1) % targets.len()]).await;
        let told = change::<pb::MemberUpdateResponse>(&other, "MemberUpdate", &update);
        told.await.unwrap();
    });
    targets[at].stop().unwrap();
    targets[at].restart().unwrap();
}

pub(super) async fn id(target: &Target) -> u64 {
    let status = connect(target).await.status(&pb::StatusRequest {}).await;
    status.unwrap().header.unwrap().member_id
}

/// Removes a member through the first one and waits for it to exit.
fn remove(targets: &mut [Target], at: usize) {
    run(async {
        let id = id(&targets[at]).await;
        let request = pb::MemberRemoveRequest { id };
        let first = connect(&targets[0]).await;
        let told = change::<pb::MemberRemoveResponse>(&first, "MemberRemove", &request).await;
        let left = told.unwrap().members;
        assert!(left.iter().all(|member| member.id != id), "{left:?}");
    });
    let ended = targets[at].wait_exit(WAIT_TIMEOUT).unwrap().unwrap();
    if targets[at].is_stoa() {
        assert_eq!(ended.code(), Some(24));
        // It refuses to restart on its old data.
        let (status, output) = targets[at].refused().unwrap();
        assert_eq!(status.code(), Some(24), "{output}");
    }
    targets[at].kill();
}

pub(super) fn of_one(kind: &Kind, newcomers: usize) -> Vec<Target> {
    let mut targets = vec![Target::start(kind.clone(), &[]).unwrap()];
    for _ in 0..newcomers {
        let newcomer = Target::newcomer(&targets[0]).unwrap();
        targets.push(newcomer);
    }
    targets
}

/// Not asserted, because it depends on the machine.
fn print_pause(log: &ClientLog, targets: &[Target]) {
    let pause = log.longest_pause(..);
    let server = if targets[0].is_stoa() { "stoa" } else { "etcd" };
    eprintln!(
        "{server} to {} members: writes paused for {pause:.0?}",
        targets.len()
    );
}

/// Clients of all `targets`. In long runs they have no think time, which would count as a pause.
fn timed_clients(targets: &[Target]) -> Clients {
    let clients = Clients::start(targets, WRITERS, TIMEOUT);
    match is_long_run() {
        true => clients.at_full_speed(),
        false => clients,
    }
}

fn grow(targets: &mut Vec<Target>, size: usize) {
    let clients = timed_clients(targets);
    clients.more(50).unwrap();
    while targets.len() < size {
        let newcomer = Target::newcomer(&targets[0]).unwrap();
        targets.push(newcomer);
        let last = targets.len() - 1;
        admit(targets, last);
        clients.more(100).unwrap();
    }
    let told = clients.end().unwrap();
    print_pause(&told, targets);
    run(told.check(targets)).unwrap();
}

fn shrink(targets: &mut Vec<Target>, size: usize) {
    let clients = timed_clients(&targets[..1]);
    while targets.len() > size {
        clients.more(50).unwrap();
        // Remove the leader first, unless it is the member that stays.
        let leads = run(Target::leader(targets));
        let gone = if leads == 0 { targets.len() - 1 } else { leads };
        remove(targets, gone);
        targets.remove(gone);
    }
    clients.more(50).unwrap();
    let told = clients.end().unwrap();
    print_pause(&told, targets);
    run(told.check(targets)).unwrap();
    // The first member can also restart.
    targets[0].restart().unwrap();
    run(told.check(targets)).unwrap();
}

/// As in etcd, a member that has only just connected does not count as healthy.
#[test]
#[ignore = "tests/run compat"]
fn member_add_requires_five_seconds_of_health() {
    for kind in kinds() {
        let begun = std::time::Instant::now();
        let targets = Target::cluster(&kind, 3, &[]).unwrap();
        let newcomer = Target::newcomer(&targets[0]).unwrap();
        let request = pb::MemberAddRequest {
            peer_urls: vec![newcomer.peer_url()],
            is_learner: false,
        };
        let path = "/etcdserverpb.Cluster/MemberAdd";
        let told: Result<pb::MemberAddResponse, Status> =
            run(async { connect(&targets[0]).await.unary(path, &request).await });
        assert!(told.is_err() || begun.elapsed() >= Duration::from_secs(5));
    }
}

#[test]
#[ignore = "tests/run release"]
fn cluster_grows_and_shrinks_under_load() {
    for kind in super::kinds_for_faults() {
        let mut targets = of_one(&kind, 0);
        for _ in 0..number("STOA_CLUSTER_ROUNDS", 1) {
            // etcd needs five seconds per added member.
            let most = if kind == Kind::Etcd { 3 } else { 5 };
            grow(&mut targets, 3);
            grow(&mut targets, most);
            shrink(&mut targets, 3);
            shrink(&mut targets, 1);
        }
    }
}

/// The new member inherits the first one's shard count, which differs from its own default.
#[test]
#[ignore = "tests/run system"]
fn added_member_restarts_with_original_flags() {
    let flags = ["--cores", "1", "--shards", "17"];
    let first = Target::start(Kind::StoaByDefault, &flags).unwrap();
    let newcomer = Target::newcomer(&first).unwrap();
    let mut targets = [first, newcomer];
    admit(&mut targets, 1);
    run(async { put(&connect(&targets[1]).await, "k", "v").await });
    targets[1].restart().unwrap();
    run(async { put(&connect(&targets[1]).await, "k", "w").await });
}

/// Removes the oldest of three members through the next one, and adds a new one.
fn replace_oldest(targets: &mut Vec<Target>, is_lost: bool) {
    let gone = run(id(&targets[0]));
    let clients = Clients::start(&targets[1..], WRITERS, TIMEOUT);
    clients.more(50).unwrap();
    if is_lost {
        targets[0].kill();
    }
    run(answered(async || {
        let request = pb::MemberRemoveRequest { id: gone };
        // etcd has no timeout of its own for a change that is lost with the leader.
        let other = connect(&targets[1]).await.with_timeout(TIMEOUT);
        match change::<pb::MemberRemoveResponse>(&other, "MemberRemove", &request).await {
            // An attempt that timed out took effect.
            Err(refused) if refused.message == "etcdserver: member not found" => Ok(()),
            told => told.map(drop),
        }
    }));
    targets.remove(0);
    if !targets[0].is_stoa() {
        // Wait for a leader, or the addition could be lost in the same way.
        run(answered(async || {
            connect(&targets[0]).await.get("k", "").await
        }));
    }
    let newcomer = Target::newcomer(&targets[0]).unwrap();
    targets.push(newcomer);
    admit(targets, 2);
    clients.more(50).unwrap();
    let told = clients.end().unwrap();
    run(told.check(targets)).unwrap();
}

/// Replaces two members after they die, one at a time, and the third while it is running.
#[test]
#[ignore = "tests/run release"]
fn every_member_can_be_replaced() {
    for kind in with_etcd_in_long_runs(Kind::Stoa(4)) {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        for _ in 0..number("STOA_CLUSTER_ROUNDS", 1) {
            for is_lost in [true, true, false] {
                replace_oldest(&mut targets, is_lost);
            }
        }
    }
}

#[test]
#[ignore = "tests/run release"]
fn offline_member_finds_peers_at_new_urls() {
    for kind in super::kinds_for_faults() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        let clients = Clients::start(&targets[..2], WRITERS, TIMEOUT);
        targets[2].kill();
        for at in 0..2 {
            clients.more(20).unwrap();
            relocate(&mut targets[..2], at, |target| target.move_peers().unwrap());
        }
        clients.more(20).unwrap();
        if targets[2].is_stoa() {
            // Some of these cores get no inbound connection from the other members.
            targets[2].set_extra(&["--cores", "5"]);
        }
        targets[2].restart().unwrap();
        let told = clients.end().unwrap();
        run(told.check(&targets)).unwrap();
    }
}

/// Nobody is left who could tell it of the new members, and it is needed for their quorum.
#[test]
#[ignore = "tests/run system"]
fn offline_member_finds_replaced_peers() {
    finds_successors(&[], &Launch::default());
}

pub(super) fn finds_successors(flags: &[&str], launch: &Launch) {
    let flags = [flags, &["--strict-reconfig-check=false"]].concat();
    let mut targets = Target::cluster_as(&Kind::Stoa(2), 3, &flags, launch).unwrap();
    let mut away = targets.remove(2);
    away.kill();
    for at in [2, 3] {
        let mut newcomer = Target::newcomer(&targets[0]).unwrap();
        newcomer.set_extra(&[&flags[..], &["--initial-cluster-state=existing"]].concat());
        run(async { add(&connect(&targets[0]).await, &newcomer, false).await }).unwrap();
        targets.push(newcomer);
        let members = targets.iter().chain([&away]).map(Target::named_url);
        let members: Vec<String> = members.collect();
        targets[at].set_members(&members);
        targets[at].restart().unwrap();
    }
    targets.rotate_left(2);
    for at in [3, 2] {
        remove(&mut targets, at);
    }
    run(async { put(&connect(&targets[0]).await, "k", "v").await });
    targets[1].kill();
    away.restart().unwrap();
    run(async {
        let client = connect(&away).await;
        assert_eq!(answered(async || client.get("k", "").await).await.count, 1);
    });
}

/// Host decommissioning scripts do this.
#[test]
#[ignore = "tests/run compat"]
fn stopped_member_can_be_removed_immediately() {
    for kind in Kind::Stoa(1).and_etcd() {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        let leads = run(Target::leader(&targets));
        let goes = (leads + 1) % 3;
        let id = run(id(&targets[goes]));
        targets[goes].stop().unwrap();
        // Wait until the leader has noticed the disconnect.
        let leader = targets[leads].addr();
        wait::until(|| samples(leader)["etcd_network_active_peers"] <= 1.0);
        run(async {
            let client = connect(&targets[leads]).await;
            let request = pb::MemberRemoveRequest { id };
            let told = client.member_remove(&request).await.unwrap();
            assert_eq!(told.members.len(), 2, "{kind:?}");
        });
    }
}

/// A pod's stop hook does this.
#[test]
#[ignore = "tests/run system"]
fn a_member_answers_the_call_that_removes_it() {
    for kind in [Kind::Stoa(1), Kind::Stoa(4)] {
        let mut targets = Target::cluster(&kind, 3, &[]).unwrap();
        // A follower, then the leader.
        for after_leader in [1, 0] {
            let goes = (run(Target::leader(&targets)) + after_leader) % targets.len();
            let mut gone = targets.remove(goes);
            run(async {
                let id = id(&gone).await;
                let (own, request) = (connect(&gone).await, pb::MemberRemoveRequest { id });
                let told = change::<pb::MemberRemoveResponse>(&own, "MemberRemove", &request).await;
                let left = told.unwrap().members;
                assert_eq!(left.len(), targets.len(), "{left:?}");
                assert!(left.iter().all(|member| member.id != id), "{left:?}");
            });
            let ended = gone.wait_exit(WAIT_TIMEOUT).unwrap().unwrap();
            assert_eq!(ended.code(), Some(24));
        }
    }
}

#[test]
#[ignore = "tests/run system"]
fn cluster_grown_from_one_member_has_a_shard_for_two_of_its_cores() {
    let flags = ["--cores", "5", "--tuning-profile", "cloud-volume"];
    let first = Target::start(Kind::StoaByDefault, &flags).unwrap();
    let mut second = Target::newcomer(&first).unwrap();
    second.set_extra(&["--cores", "2", "--initial-cluster-state", "existing"]);
    let mut targets = [first, second];
    admit(&mut targets, 1);
    run(async { put(&connect(&targets[1]).await, "k", "v").await });
    let shards = targets.map(|it| of_each_core(it.addr(), "stoa_core_shards").unwrap());
    assert_eq!(shards, [vec![1, 1, 1, 0, 0], vec![2, 1]]);
}
