//! A member with less memory than the others falls behind alone, unless the quorum needs it.

use testkit::client::{Client, range_op, run};
use testkit::limit::WAIT_TIMEOUT;

use super::cluster::{At, Cluster};
use super::keys::{Keys, LARGE, WIDE};
use super::streams::Watcher;
use super::{ROOMY_MIB, SMALL_MIB, steps};

/// The small member's place in each cluster.
const SMALL: usize = 1;
/// The others' logs grow with their memory, so more would take longer to purge.
const LIMITS_MIB: [u64; 3] = [512, SMALL_MIB, 512];

#[test]
#[ignore = "tests/run system"]
fn full_learner_falls_behind_alone() {
    let mut cluster = Cluster::start(&[ROOMY_MIB]);
    run(async {
        steps::write(&cluster, Keys::new(b'a', 900, 1), 0..30_000).await;
        steps::add_learner(&mut cluster, SMALL_MIB).await;
        steps::until_caught_up(&cluster, SMALL).await;
        let keys = overfill(&cluster).await;
        cluster.members[SMALL].cgroup.set_limit(512).unwrap();
        steps::until_caught_up(&cluster, SMALL).await;
        assert_eq!(steps::count(&cluster, At::Member(SMALL), WIDE).await, keys);
    });
}

#[test]
#[ignore = "tests/run release"]
fn left_behind_follower_catches_up_once_keys_are_deleted() {
    let cluster = Cluster::start(&LIMITS_MIB);
    run(async {
        steps::make_leader(&cluster, 0).await;
        let keys = overfill(&cluster).await;
        steps::outrun(&cluster, SMALL).await;
        steps::until_full(&cluster, SMALL).await;
        steps::free(&cluster, WIDE, 100..keys).await;
        steps::assert_same_hashes(&cluster).await;
        steps::until_healthy(&cluster, SMALL, "").await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn left_behind_follower_catches_up_once_its_limit_is_raised() {
    let cluster = Cluster::start(&LIMITS_MIB);
    run(async {
        steps::make_leader(&cluster, 0).await;
        overfill(&cluster).await;
        steps::outrun(&cluster, SMALL).await;
        cluster.members[SMALL].cgroup.set_limit(512).unwrap();
        steps::assert_same_hashes(&cluster).await;
        steps::until_healthy(&cluster, SMALL, "").await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn full_leader_hands_over_to_a_member_with_room() {
    let cluster = Cluster::start(&LIMITS_MIB);
    run(async {
        steps::make_leader(&cluster, SMALL).await;
        let keys = WIDE.count_in(96);
        for batch in WIDE.batches(0..keys) {
            let (puts, wait) = (WIDE.puts(batch), cluster.wait_for("a leader with room"));
            // The full leader may refuse puts until it has handed over.
            loop {
                let put = async |it: &Client| it.txn(&puts).await;
                if cluster.call(At::Leader, "a put", put).await.is_ok() {
                    break;
                }
                wait.pause().await;
            }
        }
        assert_ne!(cluster.leader().await, SMALL, "{cluster}");
        steps::until_full(&cluster, SMALL).await;
        assert_eq!(steps::count(&cluster, At::Leader, WIDE).await, keys);
    });
}

#[test]
#[ignore = "tests/run release"]
fn full_follower_that_the_quorum_needs_stops_puts() {
    let mut cluster = Cluster::start(&LIMITS_MIB);
    run(async {
        steps::make_leader(&cluster, 0).await;
        cluster.kill(2);
        let keys = steps::fill(&cluster, WIDE).await;
        let wait = cluster.wait_for("a status that names the memory limit");
        while !steps::status(&cluster, SMALL)
            .await
            .errors
            .concat()
            .contains("memory limit")
        {
            wait.pause().await;
        }
        steps::free(&cluster, WIDE, 100..keys).await;
        steps::assert_same_hashes(&cluster).await;
    });
}

/// Writes more keys than the small member's whole memory holds, and returns their number.
async fn overfill(cluster: &Cluster) -> u64 {
    let keys = WIDE.count_in(SMALL_MIB);
    steps::write(cluster, WIDE, 0..keys - 1000).await;
    steps::until_full(cluster, SMALL).await;
    steps::write(cluster, WIDE, keys - 1000..keys).await;
    steps::until_healthy(cluster, 0, "").await;
    let applied = steps::count(cluster, At::Member(SMALL), WIDE).await;
    assert!(applied < keys, "the full member kept up\n{cluster}");
    keys
}

#[test]
#[ignore = "tests/run release"]
fn majority_that_a_burst_has_overfilled_can_be_freed() {
    let cluster = Cluster::start(&[ROOMY_MIB, SMALL_MIB, SMALL_MIB]);
    run(async {
        steps::make_leader(&cluster, 0).await;
        let (first, all) = (WIDE.count_in(56), WIDE.count_in(128));
        steps::write(&cluster, WIDE, 0..first).await;
        let put = async |batch| {
            let puts = WIDE.puts(batch);
            cluster
                .call(At::Member(0), "a put", async |it: &Client| {
                    it.txn(&puts).await
                })
                .await
        };
        futures::future::join_all(WIDE.batches(first..all).map(put)).await;
        steps::until_full(&cluster, 0).await;
        steps::free(&cluster, WIDE, 0..all).await;
        steps::assert_same_hashes(&cluster).await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn leader_survives_a_forwarded_burst_that_only_its_followers_can_hold() {
    let cluster = Cluster::start(&[ROOMY_MIB, SMALL_MIB, ROOMY_MIB]);
    run(async {
        steps::make_leader(&cluster, SMALL).await;
        let puts = LARGE.puts(0..LARGE.count_in(1));
        let put = async |it: &Client| it.txn(&puts).await;
        let followers = [0, 2].repeat(2 * SMALL_MIB as usize).into_iter();
        let burst = followers.map(|at| cluster.members[at].attempt("a put", &put));
        futures::future::join_all(burst).await;
        cluster.must(At::Member(0), "a later put", put).await;
        cluster.assert_alive("the burst");
    });
}

#[test]
#[ignore = "tests/run release"]
fn follower_refuses_a_forwarded_response_that_only_the_leader_can_hold() {
    let cluster = Cluster::start(&[ROOMY_MIB, SMALL_MIB]);
    run(async {
        steps::make_leader(&cluster, 0).await;
        let (few, all) = (LARGE.count_in(8), LARGE.count_in(SMALL_MIB + 32));
        steps::write(&cluster, LARGE, 0..all).await;
        let write_and_list = async |limit: u64| {
            let mut request = LARGE.puts(0..1);
            request.success.push(range_op(LARGE.page(0, limit as i64)));
            let call = async |it: &Client| it.txn(&request).await;
            cluster
                .call(At::Member(SMALL), "a write with a list", call)
                .await
        };
        cluster.assert_refused(write_and_list(all).await, "the call was executed");
        assert_eq!(write_and_list(few).await.unwrap().responses.len(), 2);
    });
}

#[test]
#[ignore = "tests/run release"]
fn left_behind_follower_ends_watches_that_require_a_leader() {
    let cluster = Cluster::start(&LIMITS_MIB);
    run(async {
        steps::make_leader(&cluster, 0).await;
        steps::until_caught_up(&cluster, SMALL).await;
        let client = Client::connect(cluster.members[SMALL].addr).await.unwrap();
        let client = client.with_metadata(&[("hasleader", "true")]);
        let mut watcher = Watcher::open(&client, LARGE.watch()).await.unwrap();
        overfill(&cluster).await;
        cluster.assert_refused(watcher.events(WAIT_TIMEOUT).await, "no leader");
        cluster.members[SMALL].cgroup.set_limit(512).unwrap();
        steps::until_caught_up(&cluster, SMALL).await;
        let open = async |it: &Client| {
            let client = it.clone().with_metadata(&[("hasleader", "true")]);
            Watcher::open(&client, LARGE.watch()).await
        };
        cluster.must(At::Member(SMALL), "a watch", open).await;
    });
}

/// Each of its requests holds that checkpoint for longer.
#[test]
#[ignore = "tests/run release"]
fn follower_left_behind_after_the_leaders_checkpoint_catches_up() {
    let cluster = Cluster::start(&[ROOMY_MIB, SMALL_MIB, ROOMY_MIB]);
    let small = &cluster.members[SMALL];
    run(async {
        steps::make_leader(&cluster, 0).await;
        let (first, all) = (WIDE.count_in(88), WIDE.count_in(152));
        steps::write(&cluster, WIDE, 0..first).await;
        let wait = cluster.wait_for("a request for a checkpoint");
        while !small.log().contains("failed to fetch checkpoint") {
            wait.pause().await;
        }
        small.cgroup.set_limit(192).unwrap();
        steps::write(&cluster, WIDE, first..all).await;
        steps::until_full(&cluster, SMALL).await;
        steps::free(&cluster, WIDE, first..all).await;
        steps::assert_same_hashes(&cluster).await;
    });
}

#[test]
#[ignore = "tests/run release"]
fn go_client_fails_no_call_beside_a_member_that_is_left_behind() {
    let mut client = std::process::Command::new(crate::clients::go_story("spread"));
    let cluster = Cluster::start(&LIMITS_MIB);
    run(async {
        steps::make_leader(&cluster, 0).await;
        overfill(&cluster).await;
    });
    client.args(cluster.members.iter().map(|it| it.addr.to_string()));
    assert!(client.status().unwrap().success(), "{cluster}");
}
