//! The engine's environment in the simulator: its tasks, virtual time and seeded randomness.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use engine::env::task::Executor;
use engine::env::{Clock, Entropy};
use runtime::seam::Time;

use crate::sim::executor;
use crate::sim::tasks;

pub(super) static FOR_ENGINE: Executor = Executor {
    spawn: |activity, task| executor::current().spawn(activity, task),
    // Even the shortest sleep has to let other tasks run.
    sleep: |duration| Box::pin(tasks::sleep(duration.max(Duration::from_nanos(1)))),
    now_ns: || executor::current().now_ns(),
};

/// The clock of one host.
#[derive(Clone, Debug, Default)]
pub struct SimClock {
    ahead_ns: Rc<Cell<u64>>,
}

impl SimClock {
    /// Moves this clock forward by `ahead`.
    pub fn jump(&self, ahead: Duration) {
        let ahead_ns = self.ahead_ns.get() + ahead.as_nanos() as u64;
        self.ahead_ns.set(ahead_ns);
    }
}

impl Clock for SimClock {
    fn now_ns(&self) -> u64 {
        executor::current().now_ns() + self.ahead_ns.get()
    }
}

/// Randomness derived from the seed.
#[derive(Clone, Copy, Debug)]
pub struct SimEntropy;

impl Entropy for SimEntropy {
    fn next_u64(&self) -> u64 {
        executor::current().entropy()
    }
}

/// The server's timers.
#[derive(Clone, Copy)]
pub struct SimTime;

impl Time for SimTime {
    type Sleep = tasks::Sleep;

    fn now_ns(&self) -> u64 {
        executor::current().now_ns()
    }

    fn sleep(&self, duration: Duration) -> tasks::Sleep {
        tasks::sleep(duration)
    }
}
