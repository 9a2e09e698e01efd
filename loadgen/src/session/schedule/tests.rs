//! Checks due times against the expected operation counts.

use super::*;

const LENGTH: Duration = Duration::from_secs(10);

/// Number of operations due by `at` in a run of `length`. Zero for a closed loop.
fn due(schedule: &Schedule, at: Duration, length: Duration) -> u64 {
    let (t, all) = (at.as_secs_f64(), length.as_secs_f64());
    let due = match schedule {
        Schedule::Closed => 0.0,
        Schedule::Rate(rate) => rate * t,
        Schedule::Steps(rates) => {
            let step = all / rates.len() as f64;
            let over = |(n, rate): (usize, &f64)| rate * (t - step * n as f64).clamp(0.0, step);
            rates.iter().enumerate().map(over).sum()
        }
        Schedule::Ramp(from, to) => from * t + (to - from) * t * t / (2.0 * all),
    };
    due as u64
}

#[test]
fn operation_count_matches_rate() {
    let steps = Schedule::steps("100,300").expect("steps");
    let ramp = Schedule::ramp("100..300").expect("a ramp");
    for (schedule, half, all) in [
        (Schedule::Rate(200.0), 1000, 2000),
        (steps, 500, 2000),
        (ramp, 750, 2000),
        (Schedule::Ramp(50.0, 50.0), 250, 500),
    ] {
        assert_eq!(due(&schedule, LENGTH / 2, LENGTH), half, "{schedule:?}");
        assert_eq!(due(&schedule, LENGTH, LENGTH), all, "{schedule:?}");
        for number in 0..all {
            let at = schedule.time_of(number, LENGTH);
            let soon = at + Duration::from_micros(10);
            assert!(
                due(&schedule, soon, LENGTH) >= number,
                "{schedule:?} {number}"
            );
            let before = at.saturating_sub(Duration::from_micros(10));
            assert!(
                due(&schedule, before, LENGTH) <= number,
                "{schedule:?} {number}"
            );
        }
    }
}

#[test]
fn invalid_rates_are_rejected() {
    for text in ["", "0", "-1", "x", "1e99", "nan"] {
        assert!(rate(text).is_err(), "{text}");
        assert!(Schedule::steps(&format!("1,{text}")).is_err(), "{text}");
        assert!(Schedule::ramp(&format!("1..{text}")).is_err(), "{text}");
    }
    assert!(Schedule::ramp("5").is_err());
}

#[test]
fn ramp_splits_into_ten_steps() {
    let parts = Schedule::Ramp(100.0, 300.0).parts();
    assert_eq!(parts.len(), 10);
    assert_eq!((parts[0], parts[9]), (110.0, 290.0));
    assert!(Schedule::Rate(5.0).parts().is_empty());
    let many = vec!["5"; 201].join(",");
    assert!(Schedule::steps(&many).is_err());
}
