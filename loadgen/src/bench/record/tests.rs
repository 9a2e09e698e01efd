//! Tests of which operations a record counts.

use super::*;

/// Records with an explicit completion time, so that tests do not depend on the clock.
fn took(record: &Record, name: &'static str, due: Instant, now: Instant) {
    record.took_until(name, due, due, now);
}

#[test]
fn only_operations_due_in_window_count() {
    let record = Record::new();
    let now = Instant::now();
    took(&record, "put", now, now);
    record.failed(&Status::unavailable("gone"), now);
    assert_eq!((record.all().len(), record.errors_total()), (0, 0));
    let from = now - Duration::from_secs(2);
    record.begin(from, Duration::from_secs(1), &Schedule::Closed);
    // Due inside the window but completed after it: the full latency counts.
    took(&record, "put", from + Duration::from_millis(500), now);
    took(&record, "put", from + Duration::from_millis(1500), now);
    took(&record, "get", from - Duration::from_millis(1), now);
    record.failed(&Status::unavailable("gone"), from);
    assert_eq!(record.all().len(), 1);
    assert!(record.all().max() >= 1_490_000_000);
    assert_eq!(
        record.errors.borrow()["UNAVAILABLE"],
        (1, "gone".to_owned())
    );
    record.end(from + Duration::from_millis(400));
    took(&record, "put", from + Duration::from_millis(500), now);
    assert_eq!(record.all().len(), 1);
    assert_eq!(record.measured(), Duration::from_millis(400));
}

#[test]
fn gap_in_responses_is_a_stall() {
    let record = Record::new();
    let now = Instant::now();
    let from = now - Duration::from_millis(900);
    record.begin(from, Duration::from_secs(60), &Schedule::Closed);
    took(&record, "put", now, now);
    took(&record, "put", now, now);
    record.end(now + Duration::from_millis(50));
    record.close();
    let stalls = record.stalls.borrow();
    assert_eq!(stalls.len(), 1);
    assert!(stalls[0].took >= Duration::from_millis(900) && stalls[0].at == Duration::ZERO);
    let (length, pieces) = record.pieces();
    assert_eq!(length, Duration::from_millis(200));
    assert_eq!(pieces.iter().map(|p| p.operations).sum::<u64>(), 2);
    assert!(pieces.len() >= 5 && pieces[0].operations == 0);
}

#[test]
fn trailing_gap_is_a_stall() {
    let record = Record::new();
    let now = Instant::now();
    record.begin(now, Duration::from_secs(60), &Schedule::Closed);
    took(&record, "put", now, now);
    record.close();
    let stalls = record.stalls.borrow();
    assert_eq!(stalls.len(), 1);
    assert!(stalls[0].took > Duration::from_secs(59), "{stalls:?}");
}

#[test]
fn steps_count_by_due_time_and_by_completion() {
    let record = Record::new();
    let length = Duration::from_secs(1);
    let schedule = Schedule::Steps(vec![10.0, 20.0, 30.0]);
    let from = Instant::now();
    // All responses arrive in the second step.
    let now = from + Duration::from_millis(500);
    record.begin(from, length, &schedule);
    for number in 0..20 {
        let due = from + schedule.time_of(number, length);
        took(&record, "put", due, now);
    }
    record.failed(&Status::unavailable("gone"), from);
    let told = record.steps();
    assert_eq!(
        told.iter().map(|s| s.asked).collect::<Vec<_>>(),
        [10.0, 20.0, 30.0]
    );
    assert_eq!(told.iter().map(|s| s.errors).collect::<Vec<_>>(), [1, 0, 0]);
    assert_eq!(
        told.iter().map(|s| s.answers).collect::<Vec<_>>(),
        [0, 20, 0]
    );
    // Each step lasts 1/3 s and holds a third of its rate, in whole operations.
    let due: Vec<u64> = told.iter().map(|s| s.latencies.len()).collect();
    assert_eq!(due, [4, 6, 10]);
    record.end(from + Duration::from_millis(400));
    let cut: Vec<_> = record.steps().iter().map(|step| step.length).collect();
    assert_eq!(cut.len(), 2, "{cut:?}");
    assert!(cut[1] < Duration::from_millis(67));
}
