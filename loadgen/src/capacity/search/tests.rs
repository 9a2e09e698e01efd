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
        let mut held = Trial::new(rate);
        let limit = if span > Duration::from_secs(10) {
            self.long
        } else {
            self.short
        };
        let is_late = self.late.contains(&(self.tried.len() - 1));
        let ms = if rate <= limit && !is_late { 1 } else { 1000 };
        if is_late {
            held.lateness.record(500_000_000).unwrap();
        }
        held.latencies.record(ms * 1_000_000).unwrap();
        Ok(held)
    }
}

const PLAN: Plan = Plan {
    first: 100.0,
    most: 100_000.0,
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
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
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
}

#[test]
fn search_respects_max_rate_and_may_find_none() {
    let (rate, tried) = searched(1e9, 1e9);
    assert_eq!(rate, PLAN.most);
    assert!(tried.iter().all(|rate| *rate <= PLAN.most));
    assert_eq!(searched(0.0, 0.0).0, 0.0);
}

#[test]
fn interrupted_trial_gives_no_result() {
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
        let runtime = tokio::runtime::Builder::new_current_thread()
            .build()
            .unwrap();
        let found = runtime.block_on(search(&mut load, &objective, PLAN, is_over));
        let found = found.unwrap();
        let is_whole = found.steps.len() == load.tried.len();
        assert_eq!(
            found.found.is_some(),
            is_whole,
            "{cut_in}: {:?}",
            load.tried
        );
    }
}

#[test]
fn rate_is_retried_when_generator_lags() {
    let (found, tried) = searched_late(1000.0, 1000.0, 1..2);
    assert_eq!(tried[..4], [100.0, 200.0, 200.0, 400.0]);
    assert!(found.rate() > 900.0 && !found.is_client_bound());
    // If the retry lags too, the result is flagged as limited by the generator.
    let (found, tried) = searched_late(1e9, 1e9, 2..4);
    assert_eq!(tried[..4], [100.0, 200.0, 400.0, 400.0]);
    assert!(found.rate() < 400.0);
    assert!(found.is_client_bound());
}
