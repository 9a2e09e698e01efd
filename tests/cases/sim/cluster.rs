//! Simulated clusters under faults. More seeds: `STOA_CLUSTER_SEEDS=1000..2000`.

use tests::sim::cluster::{ClusterPlan, ClusterSummary, run, summarize};

/// The seeds from `STOA_CLUSTER_SEEDS`, or a small default range.
fn seeds() -> std::ops::Range<u64> {
    let asked = std::env::var("STOA_CLUSTER_SEEDS").ok();
    let asked = asked.as_deref().and_then(|text| text.split_once(".."));
    let asked = asked.and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    asked.unwrap_or(0..24)
}

#[allow(clippy::print_stdout)]
fn must_hold(plan: &ClusterPlan) -> ClusterSummary {
    // Identifies the plan if the run panics.
    println!("{plan:?}");
    match run(plan) {
        Ok(summary) => summary,
        Err(failure) => panic!("{failure}\nshown again by {plan:?}"),
    }
}

#[test]
#[allow(clippy::print_stdout)]
fn a_cluster_loses_and_invents_nothing_whatever_fails() {
    let seeds = seeds();
    let count = seeds.end - seeds.start;
    let runs: Vec<ClusterSummary> = seeds
        .map(|seed| must_hold(&ClusterPlan::new(seed)))
        .collect();
    let sum = |of: fn(&ClusterSummary) -> u64| runs.iter().map(of).sum::<u64>();
    println!("{}", summarize(&runs));
    assert!(sum(|run| run.crashes) > 0, "too few crashes");
    assert!(sum(|run| run.multi_part) > 0, "no multi-part revision");
    assert!(sum(|run| run.levels) > 0, "never another release");
    assert!(sum(|run| run.leaders) > count, "too few fail-overs");
    assert!(sum(|run| run.answers) > 100 * count, "too few answers");
}

/// Seeds that exposed bugs which are now fixed.
#[rustfmt::skip]
const FIXED_SEEDS: [u64; 16] = [
    // A member that had lost its data bootstrapped a new cluster with one that never had any.
    3249,
    // A member that had been alone waited for itself to lead.
    6070,
    // A new member was forgotten before it could vote.
    3388,
    // Log replay waited for staged changes that only later entries could settle.
    1100659,
    // A leader treated a member that had copied a checkpoint as still needing it.
    2000421,
    // A copy mixed files of two checkpoints, as their member wrote one of its own.
    10002483,
    // A read on a deposed leader starved its core.
    40004191,
    // A removed member considered itself alone and did not check whether it was removed.
    50001004,
    // A learner got nothing from a leader that lacked its entry when it was elected.
    60009206, 60009311,
    // A new member whose disk failed before it joined neither joined nor exited.
    70000647,
    // A member kept requesting a checkpoint from one that had left the cluster.
    110006271,
    // A member that started on a full disk never retried its log once there was space.
    25003284,
    // A checkpoint named one epoch and covered the next one's fence in one log.
    25030911,
    // A removal left two voters, one of which had never caught up.
    25019684, 25013854,
];

#[test]
fn what_once_went_wrong_goes_well() {
    for seed in FIXED_SEEDS {
        must_hold(&ClusterPlan::unpaced(seed));
    }
}

#[test]
fn the_same_seed_gives_the_same_cluster() {
    let plan = ClusterPlan::new(0);
    assert_eq!(must_hold(&plan), must_hold(&plan));
}
