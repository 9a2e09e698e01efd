//! The production clock and entropy source, which `node` passes to the engine.

use std::time::{SystemTime, UNIX_EPOCH};

use engine::env::{Clock, Entropy};
use rand::Rng;

use crate::listen::LocalTime;

impl Clock for LocalTime {
    fn now_ns(&self) -> u64 {
        crate::seam::Time::now_ns(self)
    }

    fn unix_us(&self) -> Option<i64> {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        Some(since.map_or(0, |since| since.as_micros() as i64))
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
