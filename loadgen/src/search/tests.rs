//! Searches against made-up servers.

use super::*;

const PLAN: Plan = Plan {
    first: 100.0,
    least: 1.0,
    most: 100_000.0,
    needed: 51.0,
    near: 0.05,
    is_count: false,
    has_short: true,
};

/// `holds` is given each trial and its number. The trials that it fails get the verdict `failed`.
fn searched(plan: Plan, failed: Verdict, holds: impl Fn(Attempt, usize) -> bool) -> Search<()> {
    let mut search = Search::new(plan);
    while let Some(attempt) = search.next() {
        assert_eq!(search.limit(), Some(Doubt::EarlyEnd));
        assert!(search.steps.len() < 50 && attempt.size <= plan.most);
        assert!(!plan.is_count || attempt.size.fract() == 0.0);
        let is_met = holds(attempt, search.steps.len());
        search.add(attempt, if is_met { Verdict::Met } else { failed }, ());
    }
    search
}

#[test]
fn no_single_disturbed_trial_decides() {
    for (is_count, has_short) in [(false, true), (true, false)] {
        let plan = Plan {
            is_count,
            has_short,
            ..PLAN
        };
        for limit in [0.0, 3.0, 51.0, 99.0, 100.0, 1234.0, 54_321.0, PLAN.most] {
            for disturbed in 0..30 {
                let holds = |it: Attempt, number| it.size <= limit && number != disturbed;
                let size = searched(plan, Verdict::Missed, holds).size();
                assert!((size..=size * 1.051).contains(&limit), "{size} of {limit}");
            }
        }
    }
}

#[test]
fn a_disturbance_of_several_short_trials_does_not_decide() {
    let holds = |it: Attempt, number| it.size <= 1600.0 && number > 3;
    assert!(searched(PLAN, Verdict::Missed, holds).size() > 1500.0);
}

#[test]
fn a_size_that_holds_only_briefly_is_rejected() {
    for (short, long) in [(1e3, 800.0), (1e3, PLAN.needed), (1e9, 9e4)] {
        let holds = |it: Attempt, _| it.size <= if it.is_full { long } else { short };
        let search = searched(PLAN, Verdict::Missed, holds);
        assert!((long / 1.051..=long).contains(&search.size()));
        assert_eq!(search.verdict(PLAN.needed), Verdict::Met);
    }
}

#[test]
fn a_size_is_missed_only_if_the_server_was_the_limit() {
    let open = Verdict::Inconclusive;
    for (limit, failed, verdict) in [
        (1e3, Verdict::Missed, Verdict::Missed),
        (1e3, open(Doubt::Outliers), Verdict::Missed),
        (1e3, open(Doubt::Generator), open(Doubt::Generator)),
        (1e9, Verdict::Missed, open(Doubt::MaxRate)),
    ] {
        let search = searched(PLAN, failed, |it, _| it.size <= limit);
        assert_eq!(search.verdict(1e6), verdict);
    }
}
