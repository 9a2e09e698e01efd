//! Tests of the search against fake servers.
#![allow(clippy::unwrap_used)]

use super::*;

/// A fake server with 1 ms latency up to a rate limit and 1 s above it. Short and long runs have
/// separate limits.
struct FakeServer {
    short: f64,
    long: f64,
    /// Attempts during which the generator lags.
    late: std::ops::Range<usize>,
    tried: Vec<f64>,
}

impl Load for FakeServer {
    async fn hold(&mut self, rate: f64, span: Duration) -> Result<Trial, String> {
        self.tried.push(rate);
        let mut trial = Trial {
            rate,
            ..Trial::default()
        };
        let results = &mut trial.outcome.results;
        let limit = if span > Duration::from_secs(10) {
            self.long
        } else {
            self.short
        };
        let is_late = self.late.contains(&(self.tried.len() - 1));
        let ms = if rate <= limit && !is_late { 1 } else { 1000 };
        if is_late {
            results.lateness.note(999_000_000);
        }
        let tally = results.by_operation.entry("put".into()).or_default();
        tally.latencies.note(ms * 1_000_000);
        Ok(trial)
    }
}

const PLAN: Plan = Plan {
    first: 100.0,
    most: 100_000.0,
    needed: 51.0,
    near: 0.05,
    trial: Duration::from_secs(5),
    hold: Duration::from_secs(60),
};

fn searched(short: f64, long: f64) -> (f64, Vec<f64>) {
    let (found, tried) = searched_late(short, long, 0..0);
    (found.rate(), tried)
}

fn searched_late(short: f64, long: f64, late: std::ops::Range<usize>) -> (SearchResult, Vec<f64>) {
    let mut load = FakeServer {
        short,
        long,
        late,
        tried: Vec::new(),
    };
    let objective = Objective::parse("p99<10ms").unwrap();
    let runtime = crate::threads::runtime().unwrap();
    let found = runtime.block_on(search(&mut load, &objective, PLAN, || false));
    (found.unwrap(), load.tried)
}

#[test]
fn finds_max_rate_within_tolerance() {
    for limit in [3.0, 99.0, 100.0, 1234.0, 54_321.0] {
        let (rate, tried) = searched(limit, limit);
        assert!(rate <= limit && rate * 1.05 >= limit, "{rate} of {limit}");
        assert!(tried.len() < 24, "{tried:?}");
    }
}

#[test]
fn unsustained_rate_is_rejected() {
    let (rate, _) = searched(1000.0, 800.0);
    assert!((700.0..=800.0).contains(&rate), "{rate}");
    for short in [1000.0, PLAN.needed] {
        assert_eq!(searched(short, PLAN.needed).0, PLAN.needed);
    }
}

#[test]
fn search_respects_max_rate_and_may_find_none() {
    let (rate, tried) = searched(1e9, 1e9);
    assert_eq!(rate, PLAN.most);
    assert!(tried.iter().all(|rate| *rate <= PLAN.most));
    assert_eq!(searched(0.0, 0.0).0, 0.0);
}

#[test]
fn an_interrupted_search_gives_a_lower_bound() {
    let objective = Objective::parse("p99<10ms").unwrap();
    for cut_in in 1..20 {
        let mut load = FakeServer {
            short: 1000.0,
            long: 1000.0,
            late: 0..0,
            tried: Vec::new(),
        };
        // Simulate Ctrl-C during trial `cut_in`.
        let looks = std::cell::Cell::new(0);
        let is_over = || looks.replace(looks.get() + 1) >= 2 * cut_in - 1;
        let runtime = crate::threads::runtime().unwrap();
        let found = runtime.block_on(search(&mut load, &objective, PLAN, is_over));
        let found = found.unwrap();
        let is_whole = found.steps.len() == load.tried.len();
        assert_eq!(found.found.is_some(), is_whole, "{:?}", load.tried);
        assert_eq!(found.limit, (!is_whole).then_some(Limit::EarlyEnd));
        let passed = load.tried.iter().take(cut_in - 1).filter(|it| **it <= 1e3);
        assert_eq!(found.rate(), passed.copied().fold(0.0, f64::max));
    }
}

#[test]
fn a_rate_that_leaves_a_backlog_is_not_met() {
    for (completed, events, is_met) in [(9900, 9900, true), (7000, 9900, false), (9900, 9, false)] {
        let mut trial = Trial::default();
        (trial.events, trial.events_due) = (events, 1e4);
        trial.outcome.is_open_loop = true;
        let tallies = &mut trial.outcome.results.by_operation;
        let tally = tallies.entry("put".into()).or_default();
        (0..10_000).for_each(|_| tally.latencies.note(900_000_000));
        tally.completed = completed;
        assert_eq!(trial.meets(&Objective::parse("p99<1s").unwrap()), is_met);
    }
}

#[test]
fn rate_is_retried_when_generator_lags() {
    let (found, tried) = searched_late(1000.0, 1000.0, 1..2);
    assert_eq!(tried[..4], [100.0, 200.0, 200.0, 400.0]);
    assert!(found.rate() > 900.0 && found.limit.is_none());
    // If the retry lags too, the result is flagged as limited by the generator.
    let (found, tried) = searched_late(1e9, 1e9, 2..4);
    assert_eq!(tried[..4], [100.0, 200.0, 400.0, 400.0]);
    assert!(found.rate() < 400.0);
    assert_eq!(found.limit, Some(Limit::Generator));
}
