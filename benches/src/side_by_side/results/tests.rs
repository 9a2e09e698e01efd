//! Tests aggregation on synthetic samples.
#![allow(clippy::unwrap_used)]

use hdrhistogram::Histogram;

use super::*;

/// Side index of the baseline Stoa.
const BEFORE: usize = 2;

fn sample(throughput: f64, server_us: f64) -> Sample {
    let mut histogram = Histogram::new(3).unwrap();
    histogram.record(20_000).unwrap();
    Sample {
        operations: 1,
        seconds: 1.0,
        operations_per_second: throughput,
        latency_us: (&histogram).into(),
        server_cpu_us_per_operation: Some(server_us),
        client_cpu_us_per_operation: 5.0,
        server_rss_bytes: None,
        server_cache_bytes: None,
        wake_ups_per_operation: None,
        system_calls_per_operation: None,
        page_faults_per_operation: None,
    }
}

fn workload(name: &str) -> &'static Workload {
    ALL.iter().find(|w| w.name == name).unwrap()
}

/// Builds `put-64` results from each side's (throughput, server CPU) per round.
fn put_64(disk: Disk, rounds: &[[(f64, f64); 2]]) -> Results {
    let mut results = Results::default();
    for (number, sides) in rounds.iter().enumerate() {
        for (side, (throughput, server_us)) in sides.iter().enumerate() {
            let at = (disk, workload("put-64"));
            results.add(at, number, side, sample(*throughput, *server_us));
        }
    }
    results
}

#[test]
fn median_ignores_outlier_round() {
    let of = |numbers: &[f64]| Spread::of(numbers.iter().copied());
    let spread = of(&[100.0, 9000.0, 101.0]).unwrap();
    assert_eq!(
        (spread.lowest, spread.median, spread.highest),
        (100.0, 101.0, 9000.0)
    );
    assert_eq!(of(&[100.0, 9000.0]).unwrap().median, 4550.0);
    assert_eq!(of(&[f64::NAN, 7.0, f64::INFINITY]).unwrap().highest, 7.0);
    assert_eq!(of(&[]), None);
}

#[test]
fn ratio_is_computed_per_round() {
    // The machine's speed varies between rounds: the ratio of the medians would be 1.
    let rounds = [
        [(400.0, 1.0), (200.0, 1.0)],
        [(200.0, 1.0), (100.0, 1.0)],
        [(200.0, 1.0), (200.0, 1.0)],
    ];
    let results = put_64(Disk::Plain, &rounds);
    let measured = results.on(Disk::Plain).next().unwrap();
    let spread = measured.ratio(Figure::Throughput, (STOA, ETCD)).unwrap();
    assert_eq!(
        (spread.lowest, spread.median, spread.highest),
        (1.0, 2.0, 2.0)
    );
    assert_eq!(measured.side(1, Figure::Throughput).unwrap().median, 200.0);
}

#[test]
fn baseline_build_has_separate_ratio() {
    let mut results = put_64(Disk::Plain, &[[(200.0, 30.0), (100.0, 100.0)]; 2]);
    let at = (Disk::Plain, workload("put-64"));
    results.add(at, 1, BEFORE, sample(400.0, 30.0));
    let measured = results.on(Disk::Plain).next().unwrap();
    let ratio = |to| measured.ratio(Figure::Throughput, (STOA, to)).unwrap();
    assert_eq!((ratio(ETCD).median, ratio(BEFORE).median), (2.0, 0.5));
}

#[test]
fn missing_samples_give_no_ratio() {
    let mut results = Results::default();
    let at = (Disk::Plain, workload("put-64"));
    results.add(at, 0, 0, sample(250.0, 30.0));
    results.add(at, 2, 1, sample(100.0, 100.0));
    let measured = results.on(Disk::Plain).next().unwrap();
    assert_eq!(measured.rounds.len(), 3);
    assert_eq!(measured.ratio(Figure::Throughput, (STOA, ETCD)), None);
    // A missing measurement is not reported as zero.
    assert_eq!(measured.side(0, Figure::Memory), None);
}
