//! A member that is added as a voter counts for quorums only once it has started and caught up.
//! Stoa only: etcd counts it immediately, and so loses its quorum in these tests.
#![allow(clippy::unwrap_used)]

use std::time::Duration;

use testkit::client::{pb, run};
use testkit::limit::WAIT_TIMEOUT;
use testkit::target::{Kind, Target};

use super::members::{add, change, of_one, start};
use super::{answered, connect, put};

/// Puts a key, and fails the test if the cluster never accepts it.
pub(super) fn write(target: &Target, key: &str) {
    run(async {
        let client = connect(target).await;
        let written = tokio::time::timeout(WAIT_TIMEOUT, put(&client, key, "v")).await;
        assert!(written.is_ok(), "the put of {key} was never acknowledged");
    });
}

pub(super) fn assert_has(target: &Target, key: &str) {
    run(async {
        let client = connect(target).await;
        let found = answered(async || client.get(key, "").await).await;
        assert_eq!(found.kvs.len(), 1, "{key} is lost");
    });
}

/// Returns the members, all of which must be listed as voters.
pub(super) fn voters(target: &Target) -> Vec<pb::Member> {
    let members = run(async {
        let client = connect(target).await;
        let request = pb::MemberListRequest { linearizable: true };
        let list = answered(async || client.member_list(&request).await).await;
        list.members
    });
    assert!(members.iter().all(|it| !it.is_learner), "{members:?}");
    members
}

/// Adds `newcomer` as a voter without starting it, and returns its id.
fn announce(first: &Target, newcomer: &Target) -> u64 {
    // The list decides: a retry is refused if an attempt that timed out took effect.
    let told = run(async { add(&connect(first).await, newcomer, false).await });
    let (members, url) = (voters(first), newcomer.peer_url());
    let added = members.iter().find(|it| it.peer_urls.contains(&url));
    added.unwrap_or_else(|| panic!("not added: {told:?}")).id
}

#[test]
#[ignore = "tests/run system"]
fn unstarted_member_blocks_no_writes_and_is_removable() {
    let mut targets = of_one(&Kind::Stoa(2), 1);
    let id = announce(&targets[0], &targets[1]);
    let first = &mut targets[0];
    write(first, "added");
    first.kill();
    first.restart().unwrap();
    assert_has(first, "added");
    write(first, "restarted");
    assert_eq!(voters(first).len(), 2);

    let told = run(async {
        let (client, request) = (connect(first).await, pb::MemberRemoveRequest { id });
        change::<pb::MemberRemoveResponse>(&client, "MemberRemove", &request).await
    });
    assert_eq!(voters(first).len(), 1, "{told:?}");
    write(first, "removed");
}

#[test]
#[ignore = "tests/run system"]
fn second_member_joins_quorum_once_serving() {
    let mut targets = of_one(&Kind::Stoa(2), 1);
    announce(&targets[0], &targets[1]);
    write(&targets[0], "added");
    // The first member must remember that the second is to become a voter.
    targets[0].kill();
    targets[0].restart().unwrap();
    start(&mut targets, 1);
    assert_has(&targets[1], "added");
    write(&targets[1], "started");

    targets[1].kill();
    run(async {
        // No timeout would be long enough, so a short one cannot fail the test.
        let client = connect(&targets[0]).await;
        let client = client.with_timeout(Duration::from_secs(1));
        let told = client.put_pair("alone", "v").await;
        assert!(told.is_err(), "one of two members accepted a write");
    });
    targets[1].restart().unwrap();
    write(&targets[0], "back");
}

#[test]
#[ignore = "tests/run system"]
fn non_strict_check_allows_several_unstarted_members() {
    let first = Target::start(Kind::Stoa(2), &["--strict-reconfig-check=false"]);
    let mut targets = vec![first.unwrap()];
    // More than the default of `--max-learners`, which must not apply to them.
    for _ in 0..2 {
        let newcomer = Target::newcomer(&targets[0]).unwrap();
        announce(&targets[0], &newcomer);
        targets.push(newcomer);
    }
    write(&targets[0], "added");
    let members: Vec<String> = targets.iter().map(Target::named_url).collect();
    // In reverse order: a member must not wait for one that was added before it.
    for target in targets[1..].iter_mut().rev() {
        target.set_members(&members);
        target.restart().unwrap();
        write(target, "started");
    }

    // The new members are a quorum only if both count.
    targets[0].kill();
    for target in &targets[1..] {
        write(target, "without the first");
        assert_has(target, "added");
        assert_eq!(voters(target).len(), 3);
    }
}
