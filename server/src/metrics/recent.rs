//! Earlier readings of a core's counters, from which the status page computes rates.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use super::activity::WINDOW;
use super::cell::Snapshot;

#[derive(Clone, Debug)]
pub struct Reading {
    pub at: Instant,
    pub requests: u64,
    pub cpu_ns: u64,
    pub wal_syncs: Snapshot,
    pub seals: Snapshot,
}

#[derive(Debug, Default)]
pub struct Recent(Mutex<VecDeque<Reading>>);

impl Recent {
    pub fn push(&self, reading: Reading) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|it| it.at.elapsed() < WINDOW);
        all.push_back(reading);
    }

    pub fn oldest(&self) -> Option<Reading> {
        let all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.front().cloned()
    }
}
