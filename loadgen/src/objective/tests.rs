//! Tests of parsing and evaluating objectives.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn missed_limits_are_named() {
    for (text, millis, errors, missed) in [
        ("p99<10ms, errors=0", &[1, 2, 9][..], 0, ""),
        ("P99 < 10 ms, errors = 0", &[1, 2, 10], 0, "P99 < 10 ms"),
        ("p99<10ms, errors=0", &[1, 2, 9], 1, "errors=0"),
        ("p50<5ms,errors<50%", &[1, 1, 9], 3, ""),
        ("p50<5ms,errors<50%", &[1, 1, 9], 4, "errors<50%"),
        // A server that fails most calls has not answered half of them in time.
        ("p50<5ms", &[1, 1], 1, ""),
        ("p50<5ms", &[1, 1], 3, "p50<5ms"),
    ] {
        let mut latencies = crate::measured::histogram();
        millis.iter().for_each(|ms| latencies += ms * 1_000_000_u64);
        let objective = Objective::parse(text).unwrap();
        let errors = [("UNAVAILABLE", (errors, String::new()))].into();
        let verdicts = objective.verdicts(Judge::default(), &latencies, &errors);
        let found = verdicts.iter().filter(|it| !it.0.is_within());
        assert_eq!(String::from_iter(found.map(|it| it.1)), missed);
    }
}

#[test]
fn invalid_objective_error_shows_example() {
    for bad in [
        "",
        "p99",
        "p98<1s",
        "p99<10",
        "errors",
        "errors=3",
        "errors<200%",
        "p99>1ms",
    ] {
        let said = Objective::parse(bad).unwrap_err();
        assert!(said.contains("p99<10ms,errors=0"), "{bad}: {said}");
    }
}
