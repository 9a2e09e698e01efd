//! Tests of blocking and wake-up order.
#![allow(clippy::unwrap_used)]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Wake, Waker};

use super::Meter;

#[derive(Default)]
struct Woken(AtomicUsize);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

fn waiters<const N: usize>() -> [Arc<Woken>; N] {
    std::array::from_fn(|_| Arc::default())
}

fn poll(meter: &Meter, name: u64, woken: &Arc<Woken>) -> bool {
    let waker = Waker::from(woken.clone());
    meter
        .poll_room(name, &mut Context::from_waker(&waker))
        .is_ready()
}

fn count(woken: &Arc<Woken>) -> usize {
    woken.0.load(Ordering::Relaxed)
}

#[test]
fn wakeup_cascades_to_next_waiter() {
    let meter = Meter::new(100, None);
    meter.add(101);
    let all = waiters::<3>();
    for (name, woken) in all.iter().enumerate() {
        assert!(!poll(&meter, name as u64, woken));
    }
    meter.sub(1);
    assert_eq!(all.each_ref().map(count), [1, 0, 0]);
    assert!(poll(&meter, 0, &all[0]));
    assert_eq!(all.each_ref().map(count), [1, 1, 0]);
    // This waiter is dropped after being woken.
    meter.forget(1);
    assert_eq!(all.each_ref().map(count), [1, 1, 1]);
    meter.add(1);
    assert!(!poll(&meter, 2, &all[2]));
    meter.sub(50);
    assert_eq!(count(&all[2]), 2);
}

/// A waiter that is no longer waiting must not consume another's wake-up.
#[test]
fn stale_waiter_does_not_consume_wakeup() {
    let meter = Meter::new(100, None);
    meter.add(101);
    let all = waiters::<2>();
    assert!(!poll(&meter, 0, &all[0]));
    assert!(!poll(&meter, 1, &all[1]));
    meter.sub(101);
    meter.add(101);
    meter.sub(101);
    assert_eq!(all.each_ref().map(count), [1, 1]);
}

/// A stream blocked by its own limit passes the connection's wake-up on.
#[test]
fn stream_at_own_limit_forwards_wakeup() {
    let all = Meter::new(100, None);
    let full = Meter::new(10, Some(all.clone()));
    let free = Meter::new(10, Some(all.clone()));
    let [a, b] = waiters::<2>();
    all.add(101);
    assert!(!poll(&full, 0, &a));
    assert!(!poll(&free, 1, &b));
    full.add(11);
    all.sub(20);
    assert_eq!(count(&a), 1);
    assert!(!poll(&full, 0, &a));
    assert_eq!(count(&b), 1);
    assert!(poll(&free, 1, &b));
}

#[test]
fn released_reservation_is_not_counted_as_read() {
    let meter = Meter::new(100, None);
    meter.add(70);
    meter.add(50);
    meter.release(50);
    assert_eq!((meter.bytes(), meter.taken()), (70, 0));
    meter.sub(70);
    assert_eq!((meter.bytes(), meter.taken()), (0, 70));
}
