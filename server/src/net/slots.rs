//! Limits open client connections across all cores and listeners. Each uses a file descriptor, and
//! some must remain for the WAL. `accept` acquires one slot per connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

#[derive(Debug)]
pub struct ConnectionSlots {
    most: usize,
    taken: AtomicUsize,
    /// The warning at 80% usage has been logged. Cleared when usage falls below 60%.
    told: AtomicBool,
}

/// A node's connection slots. Monitoring has its own, so it keeps working when clients exhaust
/// theirs.
#[derive(Clone, Debug)]
pub struct NodeSlots {
    pub clients: Arc<ConnectionSlots>,
    pub pages: Arc<ConnectionSlots>,
}

pub const PAGES_MAX: usize = 64;

impl NodeSlots {
    /// Creates `clients` client slots and `PAGES_MAX` monitoring slots.
    pub fn new(clients: usize) -> Self {
        Self {
            clients: ConnectionSlots::new(clients),
            pages: ConnectionSlots::new(PAGES_MAX),
        }
    }
}

#[derive(Debug)]
pub struct ConnectionSlot(Arc<ConnectionSlots>);

impl ConnectionSlots {
    pub fn new(most: usize) -> Arc<Self> {
        Arc::new(Self {
            most,
            taken: AtomicUsize::new(0),
            told: AtomicBool::new(false),
        })
    }

    pub fn enter(self: &Arc<Self>) -> Option<ConnectionSlot> {
        let more = |taken| (taken < self.most).then_some(taken + 1);
        let before = self.taken.try_update(Relaxed, Relaxed, more).ok()?;
        self.warn_if_nearly_full(before + 1);
        Some(ConnectionSlot(self.clone()))
    }

    /// Acquires a slot beyond the limit, for a connection that replaces an evicted one.
    pub fn acquire_over_limit(self: &Arc<Self>) -> ConnectionSlot {
        self.taken.fetch_add(1, Relaxed);
        ConnectionSlot(self.clone())
    }

    pub fn taken(&self) -> usize {
        self.taken.load(Relaxed)
    }

    fn warn_if_nearly_full(&self, taken: usize) {
        if taken >= part(self.most, 80) && !self.told.swap(true, Relaxed) {
            tracing::warn!(
                connections = taken,
                connections_max = self.most,
                "80% of the connection limit is in use; raise the open file limit (LimitNOFILE=, \
                 ulimit -n)"
            );
        }
    }
}

fn part(of: usize, percent: usize) -> usize {
    of.saturating_mul(percent) / 100
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        let room = &self.0;
        let left = room.taken.fetch_sub(1, Relaxed) - 1;
        if left < part(room.most, 60) && room.told.load(Relaxed) {
            room.told.store(false, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests;
