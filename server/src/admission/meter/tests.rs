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
