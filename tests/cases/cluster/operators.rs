//! Back-to-back cluster operations, as operators and scripts run them. etcd passes the same tests.
#![allow(clippy::unwrap_used)]

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use testkit::client::{pb, run};
use testkit::page::page;
use testkit::target::{Kind, Target};

use super::members::{add, change, start};
use super::{ask, connect, put};

/// Slow heartbeats expose a member that learns of a change only from the next heartbeat.
const SLOW: [&str; 4] = ["--heartbeat-interval", "500", "--election-timeout", "5000"];

/// Stoa only: with these timers etcd reports that a removal timed out, yet applies it.
#[test]
#[ignore = "tests/run system"]
fn wiped_member_is_replaced_at_same_url() {
    let mut targets = Target::cluster(&Kind::Stoa(2), 3, &SLOW).unwrap();
    let existing = ["--initial-cluster-state", "existing"];
    for _ in 0..2 {
        let leads = run(Target::leader(&targets));
        let gone = (leads + 1) % 3;
        targets[gone].kill();
        std::fs::remove_dir_all(targets[gone].data_dir()).unwrap();
        run(async {
            let leader = connect(&targets[leads]).await;
            let list = pb::MemberListRequest { linearizable: true };
            let list: pb::MemberListResponse = ask(&leader, "Cluster/MemberList", &list).await;
            let url = targets[gone].peer_url();
            let old = list.members.iter().find(|it| it.peer_urls[0] == url);
            let remove = pb::MemberRemoveRequest {
                id: old.unwrap().id,
            };
            let told = change::<pb::MemberRemoveResponse>(&leader, "MemberRemove", &remove);
            told.await.unwrap();
            add(&leader, &targets[gone], false).await.unwrap();
        });
        targets[gone].set_extra(&[&SLOW[..], &existing[..]].concat());
        start(&mut targets, gone);
        run(async { put(&connect(&targets[gone]).await, "k", "v").await });
    }
}

#[test]
#[ignore = "tests/run compat"]
fn leader_urls_can_be_updated_through_follower() {
    for kind in Kind::Stoa(2).and_etcd() {
        let targets = Target::cluster(&kind, 3, &[]).unwrap();
        run(async {
            let leads = Target::leader(&targets).await;
            let other = connect(&targets[(leads + 1) % 3]).await;
            let status = connect(&targets[leads]).await;
            let status = status.status(&pb::StatusRequest {}).await.unwrap();
            let url = targets[leads].peer_url();
            let both = vec![url.clone(), url.replace("127.0.0.1", "localhost")];
            for urls in [both, vec![url]].iter().cycle().take(10) {
                let update = pb::MemberUpdateRequest {
                    id: status.leader,
                    peer_urls: urls.clone(),
                };
                let path = "/etcdserverpb.Cluster/MemberUpdate";
                let told = other
                    .unary::<_, pb::MemberUpdateResponse>(path, &update)
                    .await;
                if let Err(refused) = told {
                    // On a busy machine the leader may have changed.
                    assert_ne!(Target::leader(&targets).await, leads, "{refused}");
                    return;
                }
            }
        });
    }
}

#[test]
#[ignore = "tests/run compat"]
fn a_learner_is_not_ready() {
    for kind in Kind::Stoa(2).and_etcd() {
        let first = Target::start(kind, &[]).unwrap();
        let learner = Target::newcomer(&first).unwrap();
        let mut targets = [first, learner];
        run(async { add(&connect(&targets[0]).await, &targets[1], true).await }).unwrap();
        start(&mut targets, 1);
        assert_eq!(page(targets[0].addr(), "/readyz").unwrap().0, 200);
        let (status, text) = page(targets[1].addr(), "/readyz/non_learner").unwrap();
        assert_eq!(status, 503);
        let why = "[-]non_learner failed: not supported for learner";
        assert!(text.contains(why), "{text}");
    }
}

#[test]
#[ignore = "tests/run system"]
fn member_waiting_for_quorum_stops_on_sigterm() {
    let targets = Target::prepare_cluster(&Kind::Stoa(2), 3).unwrap();
    let mut command = targets[0].command();
    let mut member = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut log = BufReader::new(member.stderr.take().unwrap()).lines();
    let waits = |line: &str| line.contains("no connection to a member");
    assert!(log.any(|line| waits(&line.unwrap())));
    kill_process(Pid::from_child(&member), Signal::TERM).unwrap();
    log.for_each(drop);
    assert_eq!(member.wait().unwrap().code(), Some(0));
}
