//! A member is killed during a membership change, under client load. Stoa only: etcd counts an
//! added member before it has started, and so would have no quorum.
#![allow(clippy::unwrap_used)]

use std::pin::pin;
use std::time::Instant;

use futures::future::{Either, select};
use prost::Message;
use testkit::client::{pb, run};
use testkit::limit::{Deadline, WAIT_TIMEOUT};
use testkit::target::{Kind, Target};
use tests::clients::Clients;

use super::members::{add, change, id, start};
use super::unstarted::voters;
use super::{TIMEOUT, WRITERS, answered, connect};

/// Index of the member that is added and removed.
const FOURTH: usize = 3;

/// When the leader is killed, unless it responds first.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Moment {
    /// One round trip after the request was sent.
    Sent,
    /// As soon as its own member list shows the change.
    Listed,
}

/// Kills the leader during `call`, then repeats the call until there are `count` members.
fn interrupt(
    targets: &mut [Target],
    clients: &Clients,
    moment: Moment,
    call: &str,
    request: &impl Message,
    count: usize,
) {
    clients.more(20).unwrap();
    let leader = run(Target::leader(targets));
    let is_acknowledged = run(async {
        let client = connect(&targets[leader]).await;
        let list = pb::MemberListRequest {
            linearizable: false,
        };
        let due = pin!(async {
            let deadline = Deadline::start();
            while let Ok(told) = client.member_list(&list).await {
                deadline.check();
                if moment == Moment::Sent || told.members.len() == count {
                    break;
                }
            }
        });
        let changed = pin!(change::<()>(&client, call, request));
        let first = select(changed, due).await;
        targets[leader].kill();
        matches!(first, Either::Left((Ok(()), _)))
    });
    // The survivors are a quorum of both the old and the new members.
    let went_on = clients.more(20);
    went_on.unwrap_or_else(|why| panic!("{call}, {moment:?}: {why}"));
    if leader != FOURTH {
        targets[leader].restart().unwrap();
    }
    let begun = Instant::now();
    while voters(&targets[0]).len() != count {
        assert!(!is_acknowledged, "an acknowledged {call} was lost");
        // The list decides: a retry is refused if an earlier attempt took effect.
        let told = run(async { change::<()>(&connect(&targets[0]).await, call, request).await });
        assert!(begun.elapsed() < WAIT_TIMEOUT, "{call}: {told:?}");
    }
    for target in &targets[..FOURTH] {
        assert_eq!(voters(target).len(), count, "{call}, {moment:?}");
    }
}

#[test]
#[ignore = "tests/run release"]
fn members_are_added_and_removed_while_the_leader_is_killed() {
    // The strict check would refuse changes for five seconds after each restart.
    let flags = ["--strict-reconfig-check=false"];
    let mut targets = Target::cluster(&Kind::Stoa(2), 3, &flags).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    for moment in [Moment::Sent, Moment::Listed] {
        let mut newcomer = Target::newcomer(&targets[0]).unwrap();
        newcomer.set_extra(&[flags[0], "--initial-cluster-state=existing"]);
        let add = pb::MemberAddRequest {
            peer_urls: vec![newcomer.peer_url()],
            is_learner: false,
        };
        targets.push(newcomer);
        interrupt(&mut targets, &clients, moment, "MemberAdd", &add, 4);
        start(&mut targets, FOURTH);
        let remove = pb::MemberRemoveRequest {
            id: run(id(&targets[FOURTH])),
        };
        interrupt(&mut targets, &clients, moment, "MemberRemove", &remove, 3);
        targets.truncate(FOURTH);
    }
    clients.more(20).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

/// The member that relays the call is killed, or the leader. Retries finish the change.
#[test]
#[ignore = "tests/run system"]
fn learner_update_and_promotion_survive_kills() {
    let flags = ["--strict-reconfig-check=false"];
    let mut targets = Target::cluster(&Kind::Stoa(2), 3, &flags).unwrap();
    let clients = Clients::start(&targets, WRITERS, TIMEOUT);
    let mut learner = Target::newcomer(&targets[0]).unwrap();
    learner.set_extra(&[flags[0], "--initial-cluster-state=existing"]);
    let id = run(async { add(&connect(&targets[0]).await, &learner, true).await }).unwrap();
    learner.move_peers().unwrap();
    let peer_urls = vec![learner.peer_url()];
    targets.push(learner);
    let update = pb::MemberUpdateRequest { id, peer_urls };
    finish_despite_kill(&mut targets, 1, "MemberUpdate", &update, |member| {
        member.id != id || member.peer_urls == update.peer_urls
    });
    start(&mut targets, FOURTH);
    clients.more(20).unwrap();
    let promote = pb::MemberPromoteRequest { id };
    finish_despite_kill(&mut targets, 0, "MemberPromote", &promote, |member| {
        !member.is_learner
    });
    clients.more(20).unwrap();
    let told = clients.end().unwrap();
    run(told.check(&targets)).unwrap();
}

/// Sends `call` to a follower and kills the founder `victim` places after the leader, then repeats
/// the call until every listed member `is_right`.
fn finish_despite_kill(
    targets: &mut [Target],
    victim: usize,
    call: &str,
    request: &impl Message,
    is_right: impl Fn(&pb::Member) -> bool,
) {
    let leader = run(Target::leader(&targets[..FOURTH]));
    let [relay, victim] = [1, victim].map(|after| (leader + after) % FOURTH);
    let list = pb::MemberListRequest { linearizable: true };
    let is_acknowledged = run(async {
        let client = connect(&targets[relay]).await;
        let changed = pin!(change::<()>(&client, call, request));
        let round_trip = pin!(client.member_list(&list));
        let first = select(changed, round_trip).await;
        targets[victim].kill();
        matches!(first, Either::Left((Ok(()), _)))
    });
    targets[victim].restart().unwrap();
    let begun = Instant::now();
    run(async {
        let client = connect(&targets[relay]).await;
        let members = async || answered(async || client.member_list(&list).await).await;
        while !members().await.members.iter().all(&is_right) {
            assert!(!is_acknowledged, "an acknowledged {call} was lost");
            let told = change::<()>(&client, call, request).await;
            assert!(begun.elapsed() < WAIT_TIMEOUT, "{call}: {told:?}");
        }
    });
}
