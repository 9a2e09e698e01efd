//! One budget for all of a node's background work: checkpoints, sweeps, garbage collection,
//! snapshots, hash checks, the scrubber, and copies for other members.
//!
//! A step is charged the time that it took, whether on a CPU or waiting for the disk, in proportion
//! to its core's load. Under a full load, steps take turns across all cores and leave most of the
//! time free. Work that somebody waits for, or that has fallen behind, is *urgent* and only yields.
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

/// Under a full load, background work may take 1/N of the time.
const PARTS: u64 = 4;
/// No step is charged more, so that work finishes however slow the disk or busy the core.
const CHARGE_MAX_NS: u64 = 10_000_000;
/// The load is measured over at least this long.
const WINDOW_NS: u64 = 10_000_000;
/// So many reads a second are a core's full load.
const FULL_LOAD: u64 = 5000;
/// A write, which also needs the disk and the other cores, counts as so many reads.
const WRITE_READS: u64 = 4;

/// What the cores share.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct Timetable {
    booked_until_ns: AtomicU64,
}

/// A core's access to the budget.
pub(crate) struct Budget {
    timetable: Arc<Timetable>,
    clock: Rc<dyn Clock>,
    /// When the window began, and the requests until then.
    window: Cell<(u64, u64)>,
    /// Requests a second in the last one.
    load: Cell<u64>,
}

impl Budget {
    pub fn new(timetable: Arc<Timetable>, clock: Rc<dyn Clock>) -> Self {
        Self {
            timetable,
            clock,
            window: Cell::default(),
            load: Cell::new(0),
        }
    }

    /// Books the step after one that began at `began_ns`, and returns the nanoseconds until it may
    /// begin. `reads` counts this core's, and `writes` the node's.
    pub fn book(&self, began_ns: u64, reads: u64, writes: u64) -> u64 {
        let (table, now) = (&self.timetable, self.clock.now_ns());
        let ((since_ns, before), requests) = (self.window.get(), reads + WRITE_READS * writes);
        if now >= since_ns + WINDOW_NS {
            self.window.set((now, requests));
            let count = requests.saturating_sub(before);
            self.load
                .set(count.saturating_mul(1_000_000_000) / (now - since_ns));
        }
        let took = now.saturating_sub(began_ns).min(CHARGE_MAX_NS);
        let took = took * self.load.get().min(FULL_LOAD) / FULL_LOAD;
        // A timer would take longer than such a rest.
        if self.load.get() < FULL_LOAD / 16 {
            return 0;
        }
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
    fn background_work_yields_in_proportion_to_the_load() {
        let (table, clock) = (Arc::<Timetable>::default(), Rc::new(At(Cell::new(1000))));
        let [one, other] = [0; 2].map(|_| Budget::new(table.clone(), clock.clone()));
        assert_eq!(one.book(999 * MS, 125, 0), 0, "125 gets a second");
        clock.0.set(2000);
        assert_eq!(one.book(1998 * MS, 2625, 0), 3 * MS, "half a load");
        assert_eq!(other.book(1998 * MS, 0, 0), 0, "an idle core");
        clock.0.set(3000);
        let waits = [&one, &other].map(|it| it.book(2999 * MS, 2625, 9000));
        assert_eq!(waits, [3 * MS, 7 * MS], "busy cores take turns");
        clock.0.set(60_000);
        assert_eq!(one.book(0, 2625, 900_000), 30 * MS, "a step of a minute");
    }
}
