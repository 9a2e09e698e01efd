//! Simulated clusters under faults. More seeds: `STOA_CLUSTER_SEEDS=1000..2000`.

use tests::sim::cluster::{ClusterPlan, ClusterSummary, run, summarize};
use tests::sim::coverage::{Coverage, Rare};
use tests::sim::heap::Metered;

#[global_allocator]
static ALLOCATOR: Metered = Metered;

/// The seeds from `STOA_CLUSTER_SEEDS`, or a small default range.
fn seeds() -> std::ops::Range<u64> {
    let asked = std::env::var("STOA_CLUSTER_SEEDS").ok();
    let asked = asked.as_deref().and_then(|text| text.split_once(".."));
    let asked = asked.and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    asked.unwrap_or(0..100)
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
#[ignore = "tests/run system"]
#[allow(clippy::print_stdout)]
fn cluster_invariants_hold_under_faults() {
    let seeds = seeds();
    let count = seeds.end - seeds.start;
    let runs: Vec<ClusterSummary> = seeds
        .map(|seed| must_hold(&ClusterPlan::new(seed)))
        .collect();
    let sum = |of: fn(&ClusterSummary) -> u64| runs.iter().map(of).sum::<u64>();
    println!("{}", summarize(&runs));
    let coverage = Vec::from_iter(runs.iter().map(|run| run.coverage));
    assert_eq!(Coverage::unanswered(&coverage), []);
    let has_reached = |state| coverage.iter().any(|run| run.with_state(state) == *run);
    assert!(has_reached(Rare::WritesQueued), "no write had to wait");
    assert!(has_reached(Rare::ReturnedToCalm), "none was disturbed");
    assert!(has_reached(Rare::SlipRefused), "no slip was refused");
    assert!(has_reached(Rare::WentBack), "no member went back");
    assert!(has_reached(Rare::HolderStopped), "no holder had to stop");
    assert!(sum(|run| run.crashes) > 0, "too few crashes");
    assert!(sum(|run| run.multi_part) > 0, "no multi-part revision");
    assert!(sum(|run| run.compared) > count, "too few hash checks");
    assert!(sum(|run| run.voids) > 0, "no void revision");
    assert!(sum(|run| run.promoted) > 0, "no learner was promoted");
    assert!(sum(|run| run.stalled) > 0, "no change of voters stalled");
    assert!(sum(|run| run.resized) > 0, "never other cores");
    assert!(sum(|run| run.recycled) > 0, "no segment was recycled");
    assert!(sum(|run| run.levels) > 0, "never another release");
    assert!(sum(|run| run.outlasted) > 0, "no hang was outlasted");
    assert!(sum(|run| run.renewed) > 0, "no renewal between transfers");
    assert!(sum(|run| run.backlogs) > 0, "no leader had a backlog");
    assert!(sum(|run| run.forced) > 0, "no survivor was forced");
    assert!(sum(|run| run.leaders) > count, "too few fail-overs");
    for run in &runs {
        assert!(run.requests >= 500 && run.faults() >= 3, "{run:?}");
    }
    assert!(sum(|run| run.answers) > 100 * count, "too few answers");
}

#[test]
fn cluster_run_is_deterministic_per_seed() {
    let plan = ClusterPlan::new(0);
    assert_eq!(must_hold(&plan), must_hold(&plan));
}
