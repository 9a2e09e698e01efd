//! Tests of acquiring and releasing slots, and of the limit.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn slot_is_released_on_drop() {
    let room = ConnectionSlots::new(2);
    let (first, second) = (room.enter().unwrap(), room.enter().unwrap());
    assert!(room.enter().is_none());
    drop(first);
    let third = room.enter().unwrap();
    assert!(room.enter().is_none());
    let beyond = room.acquire_over_limit();
    assert_eq!(room.taken(), 3);
    drop(second);
    assert!(room.enter().is_none(), "two are there still");
    drop((third, beyond));
    assert_eq!(room.taken(), 0);
}

#[test]
fn low_capacity_warning_has_hysteresis() {
    let room = ConnectionSlots::new(10);
    let mut places: Vec<_> = (0..7).map(|_| room.enter().unwrap()).collect();
    assert!(!room.told.load(Relaxed));
    places.push(room.enter().unwrap());
    assert!(room.told.load(Relaxed));
    places.truncate(7);
    assert!(room.told.load(Relaxed), "70% is still much");
    places.truncate(5);
    assert!(!room.told.load(Relaxed));
}
