//! Tests of the clock's monotonicity and of the entropy source.
use super::*;

#[test]
fn clock_is_monotonic_across_clones() {
    let clock = LocalTime::default();
    let copy = clock;
    let mut last = 0;
    for _ in 0..1000 {
        let now = clock.now_ns();
        assert!(now >= last);
        last = copy.now_ns();
        assert!(last >= now);
    }
}

#[test]
fn entropy_does_not_repeat() {
    let entropy = ThreadEntropy;
    assert_ne!(
        [entropy.next_u64(), entropy.next_u64()],
        [entropy.next_u64(), entropy.next_u64()]
    );
}
