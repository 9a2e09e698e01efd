//! The production clock and entropy source, which `node` passes to the engine.

use engine::env::{Clock, Entropy};
use rand::Rng;

use crate::listen::LocalTime;

impl Clock for LocalTime {
    fn now_ns(&self) -> u64 {
        crate::seam::Time::now_ns(self)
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
