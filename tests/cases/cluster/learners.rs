//! Learners, and the errors for invalid membership changes. etcd passes the same tests.
#![allow(clippy::unwrap_used)]

use testkit::client::{Status, pb, run};
use testkit::page::{page, samples};
use testkit::target::{Kind, Target};
use testkit::wait;

use super::members::{add, change, id, of_one, start};
use super::{ask, connect, put};

/// Collects the errors for invalid membership changes.
async fn refusals(targets: &[Target]) -> Vec<(u32, String)> {
    let client = connect(&targets[0]).await;
    let own = id(&targets[0]).await;
    let mut all = Vec::new();
    let mut note = |status: Option<Status>| {
        let status = status.unwrap();
        all.push((status.code, status.message));
    };
    note(add(&client, &targets[0], false).await.err());
    for id in [own, 7] {
        let promote = pb::MemberPromoteRequest { id };
        let told = change::<pb::MemberPromoteResponse>(&client, "MemberPromote", &promote);
        note(told.await.err());
        let remove = pb::MemberRemoveRequest { id };
        let told = change::<pb::MemberRemoveResponse>(&client, "MemberRemove", &remove);
        note(told.await.err());
    }
    let nowhere = pb::MemberAddRequest {
        peer_urls: vec!["h".to_owned()],
        is_learner: false,
    };
    note(
        change::<pb::MemberAddResponse>(&client, "MemberAdd", &nowhere)
            .await
            .err(),
    );
    all
}

/// Collects a learner's errors, and checks that it can be promoted only after catching up.
fn learns(targets: &mut [Target]) -> Vec<(u32, String)> {
    let mut all = Vec::new();
    let learner = run(async {
        let client = connect(&targets[0]).await;
        put(&client, "k", "v").await;
        let learner = add(&client, &targets[1], true).await.unwrap();
        let second = add(&client, &targets[2], true).await.unwrap_err();
        all.push((second.code, second.message));
        let promote = pb::MemberPromoteRequest { id: learner };
        let told = change::<pb::MemberPromoteResponse>(&client, "MemberPromote", &promote).await;
        let early = told.unwrap_err();
        all.push((early.code, early.message));
        learner
    });
    start(targets, 1);
    run(async {
        let (client, near) = (connect(&targets[0]).await, connect(&targets[1]).await);
        let status = near.status(&pb::StatusRequest {}).await.unwrap();
        assert!(status.is_learner);
        let refused = near.put_pair("k", "w").await.unwrap_err();
        all.push((refused.code, refused.message));
        let refused = near.get("k", "").await.unwrap_err();
        all.push((refused.code, refused.message));
        // etcd issue 21610: a learner must not be able to remove itself.
        let refused = near
            .member_remove(&pb::MemberRemoveRequest { id: learner })
            .await
            .unwrap_err();
        all.push((refused.code, refused.message));
        assert_eq!(samples(targets[1].addr())["etcd_server_is_learner"], 1.0);
        let old = pb::RangeRequest {
            key: "k".into(),
            serializable: true,
            ..Default::default()
        };
        wait::until_async(async || !near.range(&old).await.unwrap().kvs.is_empty()).await;
        let promote = pb::MemberPromoteRequest { id: learner };
        let path = "/etcdserverpb.Cluster/MemberPromote";
        // Retry until the learner is in sync.
        wait::until_async(async || {
            client
                .unary::<_, pb::MemberPromoteResponse>(path, &promote)
                .await
        })
        .await;
        wait::until_async(async || near.put_pair("k", "w").await).await;
        let list = pb::MemberListRequest { linearizable: true };
        let told: pb::MemberListResponse = ask(&near, "Cluster/MemberList", &list).await;
        assert!(told.members.iter().all(|member| !member.is_learner));
    });
    promotions_are_counted(&targets[0]);
    all
}

fn promotions_are_counted(leader: &Target) {
    let name = "etcd_server_learner_promote_successes";
    wait::until(|| samples(leader.addr()).get(name) == Some(&1.0));
    let (_, text) = page(leader.addr(), "/metrics").unwrap();
    let reason = "can only promote a learner member which is in sync with leader";
    let failed = "etcd_server_learner_promote_failures{Reason=";
    let is_early = |line: &str| line.starts_with(failed) && line.contains(reason);
    assert!(text.lines().any(is_early), "{text}");
}

#[test]
#[ignore = "tests/run compat"]
fn membership_errors_and_learner_responses_match_etcd() {
    let mut stories = Vec::new();
    for kind in super::COMPARED {
        let mut targets = of_one(&kind, 2);
        let mut story = run(refusals(&targets));
        story.extend(learns(&mut targets));
        stories.push((kind, story));
    }
    let is_same = |two: &[(Kind, _)]| two[0].1 == two[1].1;
    assert!(stories.windows(2).all(is_same), "{stories:#?}");
}

#[test]
#[ignore = "tests/run compat"]
fn max_learners_is_enforced() {
    for kind in Kind::Stoa(1).and_etcd() {
        let first = Target::start(kind, &["--max-learners", "2"]).unwrap();
        let [one, two, three] = [(); 3].map(|()| {
            let newcomer = Target::newcomer(&first).unwrap();
            run(async { add(&connect(&first).await, &newcomer, true).await })
        });
        assert!(one.is_ok() && two.is_ok(), "{one:?} {two:?}");
        assert_eq!(
            three.unwrap_err().message,
            "etcdserver: too many learner members in cluster"
        );
    }
}
