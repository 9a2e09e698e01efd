//! The production clock and entropy source, which `node` passes to the engine.

use std::time::Instant;

use engine::env::{Clock, Entropy};
use rand::Rng;

/// The kernel's monotonic clock, relative to this value's creation. Copies share the same origin.
#[derive(Clone, Copy, Debug)]
pub struct MonotonicClock {
    start: Instant,
}

impl MonotonicClock {
    /// Creates a clock that starts at 0. Create one per node and copy it to every core.
    pub fn new() -> Self {
        Self {
            start: Instant::now(),
        }
    }
}

impl Default for MonotonicClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for MonotonicClock {
    fn now_ns(&self) -> u64 {
        // 64 bits of nanoseconds last 584 years.
        self.start.elapsed().as_nanos() as u64
    }
}

/// The thread-local random number generator, seeded by the kernel.
#[derive(Debug)]
pub struct ThreadEntropy;

impl Entropy for ThreadEntropy {
    fn next_u64(&self) -> u64 {
        rand::rng().next_u64()
    }
}

#[cfg(test)]
mod tests;
