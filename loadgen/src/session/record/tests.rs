//! Tests of which operations a record counts, and of adding records up.

use super::*;

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Measures from 1,000 to 2,000 ms. Each operation is due and ends at the given milliseconds.
fn measure(schedule: &Schedule, operations: &[(u64, u64)]) -> Results {
    let (record, zero) = (Record::default(), Instant::now());
    record.begin(zero + ms(1000), ms(1000), schedule);
    for (due, end) in operations {
        record.took("put", zero + ms(*due), zero + ms(*due), zero + ms(*end));
    }
    for due in [999, 1000, 2000] {
        record.failed(&Status::unavailable("gone"), zero + ms(due), 1);
    }
    record.take()
}

#[test]
fn latencies_count_by_due_time_and_rates_by_completion() {
    let operations = [
        (0, 999),
        (0, 1600),
        (1000, 1600),
        (1400, 3000),
        (1999, 3000),
        (2000, 3000),
    ];
    let results = measure(&Schedule::Steps(vec![100.0, 200.0]), &operations);
    assert_eq!((results.operations(), results.per_second()), (3, 2.0));
    assert_eq!(results.latencies().max() / 10_000_000, 160);
    assert_eq!(results.errors["UNAVAILABLE"], (1, "gone".to_owned()));
    let step = |step: &Step| {
        (
            step.tally.latencies.len(),
            step.tally.completed,
            step.errors,
        )
    };
    assert_eq!(
        Vec::from_iter(results.steps.iter().map(step)),
        [(2, 0, 1), (1, 2, 0)]
    );
    let timeline = Vec::from_iter(results.timeline.iter().map(|it| it.completed));
    assert_eq!(timeline, [0, 0, 0, 0, 0, 2, 0, 0, 0, 0]);
}

#[test]
fn a_stall_is_a_gap_on_every_thread() {
    let stall = |(from, to)| Stall {
        from: ms(from),
        to: ms(to),
    };
    let mut results = measure(&Schedule::Closed, &[(1000, 1400), (1000, 1450)]);
    assert_eq!(results.stalls, [(0, 400), (450, 1000)].map(stall));
    results.add(&measure(&Schedule::Closed, &[(1000, 1050), (1000, 1950)]));
    assert_eq!(results.stalls, [(50, 400), (450, 950)].map(stall));
}

#[test]
fn saved_results_add_up_to_the_percentiles_of_the_pooled_samples() {
    let fast: Vec<_> = (0..9000).map(|n| (1000, 1001 + n / 300)).collect();
    let slow: Vec<_> = (0..1000).map(|n| (1000, 1020 + n * 3)).collect();
    let [mut sum, other] = [&fast, &slow].map(|operations| {
        let saved = serde_json::to_string(&measure(&Schedule::Closed, operations)).unwrap();
        serde_json::from_str::<Results>(&saved).unwrap()
    });
    sum.add(&other);
    let mut pooled = Vec::from_iter(fast.iter().chain(&slow).map(|(due, end)| end - due));
    pooled.sort_unstable();
    assert_eq!((sum.operations(), sum.errors_total()), (10_000, 2));
    for rank in [5000, 9000, 9900, 9990, 10_000] {
        let merged = sum.latencies().value_at_quantile(rank as f64 / 1e4) as f64 / 1e6;
        assert!(
            (merged / pooled[rank - 1] as f64 - 1.0).abs() < 0.001,
            "{rank}: {merged}"
        );
    }
}
