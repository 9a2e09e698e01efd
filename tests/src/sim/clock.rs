//! The engine's environment in the simulator: virtual time, seeded randomness and the in-memory
//! disk.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use engine::env::{Clock, Entropy, Env, MemoryDisk};

use crate::sim::executor;
use crate::sim::tasks;

/// The simulated environment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimEnv;

impl Env for SimEnv {
    type Disk = MemoryDisk;

    fn spawn(task: impl Future<Output = ()> + 'static) {
        executor::current().spawn(task);
    }

    fn sleep(duration: Duration) -> impl Future<Output = ()> + 'static {
        // Even the shortest sleep has to let other tasks run.
        tasks::sleep(duration.max(Duration::from_nanos(1)))
    }

    fn now_ns() -> u64 {
        executor::current().now_ns()
    }
}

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
