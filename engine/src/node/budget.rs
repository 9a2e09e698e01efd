//! One budget for all of a node's background work: checkpoints, sweeps, garbage collection,
//! snapshots, hash checks, the scrubber, and copies for other members.
//!
//! A step is charged the time that it took, whether on a CPU or waiting for the disk. While clients
//! are active, steps take turns across all cores and leave most of the time free. Work that
//! somebody waits for, or that has fallen behind, is *urgent* and only yields.
//!
//! Sealing and repairs are exempt. A shortage of quota or memory makes sweeps, rewrites,
//! checkpoints and snapshots urgent. A checkpoint has fallen behind when the log is at twice its
//! threshold, and a copy when the log held for it exceeds that threshold. Of the checks, only the
//! initial one is urgent.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use crate::env::Clock;

/// Background work may take 1/N of the time.
const PARTS: u64 = 4;
/// No step is charged more, so that work finishes however slow the disk or busy the core.
const CHARGE_MAX_NS: u64 = 10_000_000;
/// Clients count as active for this long after a request.
const ACTIVE_NS: u64 = 20_000_000;

/// What the cores share.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Timetable {
    active_until_ns: AtomicU64,
    booked_until_ns: AtomicU64,
}

/// A core's access to the budget.
pub(crate) struct Budget {
    timetable: Arc<Timetable>,
    clock: Rc<dyn Clock>,
    requests: Cell<u64>,
}

impl Budget {
    pub fn new(timetable: Arc<Timetable>, clock: Rc<dyn Clock>) -> Self {
        Self {
            timetable,
            clock,
            requests: Cell::new(0),
        }
    }

    /// Books the step after one that began at `began_ns`, and returns the nanoseconds until it may
    /// begin. `requests` is any number that changes with each request.
    pub fn book(&self, began_ns: u64, requests: u64) -> u64 {
        let (table, now) = (&self.timetable, self.clock.now_ns());
        if self.requests.replace(requests) != requests {
            table.active_until_ns.fetch_max(now + ACTIVE_NS, Relaxed);
        }
        if table.active_until_ns.load(Relaxed) <= now {
            return 0;
        }
        let took = now.saturating_sub(began_ns).min(CHARGE_MAX_NS);
        table.booked_until_ns.fetch_max(now, Relaxed);
        table.booked_until_ns.fetch_add(PARTS * took, Relaxed) + (PARTS - 1) * took - now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    struct At(Cell<u64>);

    impl Clock for At {
        fn now_ns(&self) -> u64 {
            self.0.get() * MS
        }
    }

    #[test]
    fn cores_take_turns_while_clients_are_active() {
        let (table, clock) = (Arc::<Timetable>::default(), Rc::new(At(Cell::new(1))));
        let [one, other] = [0; 2].map(|_| Budget::new(table.clone(), clock.clone()));
        assert_eq!(one.book(0, 0), 0, "no client");
        assert_eq!([one.book(0, 1), other.book(0, 0)], [3 * MS, 7 * MS]);
        clock.0.set(60_000);
        assert_eq!(one.book(0, 1), 0, "the clients have left");
        assert_eq!(one.book(0, 2), 30 * MS, "a step of a minute");
    }
}
